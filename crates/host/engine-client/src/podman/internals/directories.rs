//! Finds the directories in which rootful and rootless podman save their networks.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use system::lock::lock_foreign_file;
use system::process::is_root;

use super::caller::flag;
use super::settings::{Settings, expand_path, storage_paths};
use super::settings_files::{rootless_user, variable};

/// Where podman with root privileges saves its networks by default.
pub const ROOTFUL_DIRECTORY: &str = "/etc/containers/networks";
/// The file that rootless podman creates in the directory of its networks.
const LOCK_FILE: &str = "netavark.lock";

/// Returns the directories to search for podman's networks. They depend on who runs this process:
///
/// - Root: only rootful podman's directory.
/// - A process in the namespaces of rootless podman: only the user's directory.
/// - Any other process: the user's directory, and rootful podman's default one.
///
/// # Errors
/// If podman's configuration cannot be read.
pub fn networks_directories() -> Result<Vec<PathBuf>, Error> {
    let mut directories = Vec::from_iter(own_directory()?.cloned());
    if !is_rootless_podman() && !is_root() {
        directories.push(ROOTFUL_DIRECTORY.into());
    }
    Ok(directories)
}

/// Takes the lock that podman holds while it changes a network, or connects a container.
pub fn lock_networks() -> Result<File, Error> {
    let path = rootless_directory().map_or(Path::new("/run/lock"), PathBuf::as_path).join(LOCK_FILE);
    lock_foreign_file(&path).map_err(|error| Error::io("lock", &path, error))
}

/// Where the podman of this process's user saves its networks. `None` for a user without a home directory.
pub fn own_directory() -> Result<Option<&'static PathBuf>, Error> {
    static DIRECTORY: OnceLock<Option<PathBuf>> = OnceLock::new();
    if let Some(directory) = DIRECTORY.get() {
        return Ok(directory.as_ref());
    }
    let directory = find_own_directory(rootless_user().as_deref())?;
    Ok(DIRECTORY.get_or_init(|| directory).as_ref())
}

fn find_own_directory(user: Option<&str>) -> Result<Option<PathBuf>, Error> {
    let mut candidates = Vec::from_iter(flag("--network-config-dir"));
    let configured = Settings::look_up(|settings| settings.string("network", "network_config_dir"))?;
    candidates.extend(configured.as_deref().map(expand_path));
    if user.is_none() {
        let absolute = candidates.into_iter().find(|directory| directory.is_absolute());
        return Ok(absolute.or_else(|| Some(ROOTFUL_DIRECTORY.into())));
    }

    let mut storages = Vec::from_iter(flag("--root"));
    storages.extend(storage_paths(&["graphroot", "rootless_storage_path"])?);
    candidates.extend(storages.iter().map(|storage| storage.join("networks")));
    // podman's versions differ in which of the system's settings apply to a user. The lock shows what podman has used.
    let used = candidates.into_iter().find(|directory| directory.join(LOCK_FILE).exists());
    let data = variable("XDG_DATA_HOME").or_else(|| variable("HOME").map(|home| home.join(".local/share")));
    Ok(used.or(data.map(|data| data.join("containers/storage/networks"))))
}

/// Where rootless podman saves the user's networks. `None` for root, and after a failed read, which
/// [`networks_directories`] reports.
#[must_use]
pub fn rootless_directory() -> Option<&'static PathBuf> {
    rootless_user().and_then(|_| own_directory().ok()?)
}

/// Whether the user has used rootless podman.
pub fn has_rootless_storage() -> bool {
    rootless_directory().is_some_and(|networks| networks.parent().is_some_and(std::path::Path::exists))
}
