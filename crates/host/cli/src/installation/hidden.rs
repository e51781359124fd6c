//! Finds files that hide the files of this cnm installation, because they come earlier in a search path.
//!
//! For example, if cnm is installed as `/usr/bin/cnm`, the shell still runs a leftover `/usr/local/bin/cnm`. The same
//! can happen to systemd units and to podman's network drivers.

use std::path::{Path, PathBuf};

use system::file::{copy_identity, is_same_file};

/// The directories in which root's shell looks for commands (its usual `PATH`).
pub(crate) const COMMAND_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";
/// systemd's search path for units.
pub(crate) const UNIT_PATH: &str = "/etc/systemd/system:/usr/local/lib/systemd/system:/usr/lib/systemd/system";

/// Looks for each of the file `names` in the directories that precede `directory` in `search_path`. Returns the files
/// found there, which hide their namesakes in `directory`.
///
/// Only regular files and symlinks to them count. So the symlink to `/dev/null` that masks a systemd unit is ignored.
pub(crate) fn hiding_files(search_path: &str, directory: &Path, names: &[&str]) -> Vec<PathBuf> {
    let earlier = search_path.split(':').map(Path::new).take_while(|other| !is_same_file(other, directory));
    let mut files: Vec<PathBuf> = earlier.flat_map(|other| names.iter().map(|name| other.join(name))).collect();
    files.retain(|file| file.is_file() && !is_copy(file, &directory.join(file.file_name().unwrap_or_default())));
    files
}

/// Whether a search of `directories` for the name of an installed `file` finds that file or its copy.
pub(crate) fn is_found_first(file: &Path, directories: impl IntoIterator<Item = impl AsRef<Path>>) -> bool {
    let name = file.file_name().unwrap_or_default();
    let mut candidates = directories.into_iter().map(|directory| directory.as_ref().join(name));
    candidates.find(|candidate| candidate.exists()).is_some_and(|first| is_copy(&first, file))
}

/// Whether one run of `cnm install` has written both files from the same source.
fn is_copy(first: &Path, second: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|metadata| copy_identity(&metadata));
    identity(first).is_some_and(|first| Some(first) == identity(second))
}
