//! The file `/run/cnm-dns/podman-directories`, which lists the directories in which podman saves its networks.
//!
//! The resolver cannot find them, because they depend on podman's flags and environment. The file exists only if podman
//! uses another directory than root's default.

use std::path::{Path, PathBuf};

use model::KernelError;
use system::user_namespace::is_in_user_namespace;

use crate::directory::{Directory, read, replace};
use crate::resolver::ask;

/// Returns the directories. `rootful` is the default of root's podman, which a rootless resolver must not use.
pub fn read_podman_directories(rootful: &str) -> Result<Vec<PathBuf>, KernelError> {
    Ok(match read(&Directory::unlocked().podman_directories_path())? {
        Some(text) => text.lines().map(PathBuf::from).collect(),
        None if is_in_user_namespace() => Vec::new(),
        None => vec![rootful.into()],
    })
}

/// Adds a directory, and lets the resolver examine podman's containers again. Does nothing while no container has DNS,
/// because only the last container's DEL deletes the file.
pub fn add_podman_directory(path: &Path, rootful: &str) -> Result<(), KernelError> {
    if read_podman_directories(rootful)?.iter().any(|listed| listed == path) {
        return Ok(());
    }
    let directory = Directory::lock()?;
    if directory.list_networks()?.is_empty() {
        return Ok(());
    }

    let mut text = String::new();
    for listed in read_podman_directories(rootful)?.iter().map(PathBuf::as_path).chain([path]) {
        text += &format!("{}\n", listed.display());
    }
    replace(&directory.podman_directories_path(), &directory.temporary(), &text)?;
    // The response does not matter: the resolver repeats a failed update.
    ask(&directory, "podman").map(drop)
}
