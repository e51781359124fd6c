//! Root file systems of other distributions, for tests with programs that the machine does not have.

use std::path::{Path, PathBuf};
use std::{env, fs};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::unistd::{chdir, pivot_root};

use crate::Plugins;
use crate::mounts::{FOLDERS, mount_new};
use crate::plugins::target_folder;

/// Directories of the machine that are visible under the same path in the new root file system. [`Host`](crate::Host)
/// mounts what must not be shared.
const SHARED: [&str; 3] = ["/dev", "/proc", "/sys"];

/// A directory that becomes the root file system of hosts. They cannot change it: what they write is deleted with them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    folder: PathBuf,
}

impl Root {
    /// The root file system of Debian 12.
    ///
    /// # Panics
    /// If it was not created.
    #[must_use]
    #[track_caller]
    pub fn debian_12() -> Self {
        Self::debian("12")
    }

    /// The root file system of Debian 13 with podman 5.
    ///
    /// # Panics
    /// If it was not created.
    #[must_use]
    #[track_caller]
    pub fn debian_13() -> Self {
        Self::debian("13")
    }

    /// The root file system of the Debian release that the variable `CNM_PODMAN_DEBIAN` names, for tests with podman 5
    /// or newer. By default, it is Debian 13.
    ///
    /// # Panics
    /// If it was not created.
    #[must_use]
    #[track_caller]
    pub fn with_podman() -> Self {
        Self::debian(&env::var("CNM_PODMAN_DEBIAN").unwrap_or_else(|_| "13".to_owned()))
    }

    /// The root file system of the Debian release that the variable `CNM_DOCKER_DEBIAN` names, for tests with Docker.
    /// By default, it is Debian 13.
    ///
    /// # Panics
    /// If it was not created.
    #[must_use]
    #[track_caller]
    pub fn with_docker() -> Self {
        Self::debian(&env::var("CNM_DOCKER_DEBIAN").unwrap_or_else(|_| "13".to_owned()))
    }

    #[track_caller]
    fn debian(release: &str) -> Self {
        let folder = target_folder().join(format!("debian-{release}"));
        assert!(folder.is_dir(), "{} is missing; create it with: scripts/debian-root {release}", folder.display());
        Self { folder }
    }

    /// Makes it the root file system of the calling thread's new mount namespace.
    ///
    /// # Errors
    /// If a mount fails.
    pub(crate) fn enter(&self) -> Result<(), String> {
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
            .map_err(|error| format!("make mounts private: {error}"))?;
        mount_new("tmpfs", Path::new("/run"))?;
        let [changes, work, root] = ["/run/changes", "/run/work", "/run/root"].map(Path::new);
        for folder in [changes, work, root] {
            create(folder)?;
        }
        let options =
            format!("lowerdir={},upperdir={},workdir={}", self.folder.display(), changes.display(), work.display());
        mount(Some("overlay"), root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
            .map_err(|error| format!("mount {} as overlay: {error}", self.folder.display()))?;
        let plugins = Plugins::under_test();
        let shared = SHARED.map(PathBuf::from).into_iter().chain([env::temp_dir(), plugins.folder().into()]);
        for folder in shared {
            let inside = root.join(folder.strip_prefix("/").map_err(|error| format!("{}: {error}", folder.display()))?);
            create(&inside)?;
            mount(Some(&folder), &inside, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)
                .map_err(|error| format!("mount {} in the new root folder: {error}", folder.display()))?;
        }
        for (parent, names) in FOLDERS {
            for name in *names {
                create(&root.join(parent.trim_start_matches('/')).join(name))?;
            }
        }
        chdir(root).and_then(|()| pivot_root(".", ".")).map_err(|error| format!("change the root folder: {error}"))?;
        // The old root file system is mounted over the new one.
        umount2(".", MntFlags::MNT_DETACH).map_err(|error| format!("unmount the old root folder: {error}"))
    }
}

fn create(folder: &Path) -> Result<(), String> {
    fs::create_dir_all(folder).map_err(|error| format!("create {}: {error}", folder.display()))
}
