//! Finds files that hide the files of this cnm installation, because they come earlier in a search path.
//!
//! For example, if cnm is installed as `/usr/bin/cnm`, the shell still runs a leftover `/usr/local/bin/cnm`. The same
//! can happen to systemd units and to podman's network drivers.

use std::path::{Path, PathBuf};

use system::file::is_same_file;

/// The directories in which root's shell looks for commands (its usual `PATH`).
pub(crate) const COMMAND_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";
/// systemd's search path for units.
pub(crate) const UNIT_PATH: &str = "/etc/systemd/system:/usr/local/lib/systemd/system:/usr/lib/systemd/system";
/// podman's search path for network drivers.
pub(crate) const DRIVER_PATH: &str =
    "/usr/local/libexec/netavark:/usr/libexec/netavark:/usr/local/lib/netavark:/usr/lib/netavark";

/// Looks for each of the file `names` in the directories that precede `directory` in `search_path`. Returns the files
/// found there, which hide their namesakes in `directory`.
///
/// Only regular files and symlinks to them count. So the symlink to `/dev/null` that masks a systemd unit is ignored.
pub(crate) fn hiding_files(search_path: &str, directory: &Path, names: &[&str]) -> Vec<PathBuf> {
    let earlier = search_path.split(':').map(Path::new).take_while(|other| !is_same_file(other, directory));
    let mut files: Vec<PathBuf> = earlier.flat_map(|other| names.iter().map(|name| other.join(name))).collect();
    files.retain(|file| file.is_file() && !is_same_file(file, &directory.join(file.file_name().unwrap_or_default())));
    files
}
