//! Root file systems of other distributions, for tests with programs that the machine does not have.

use std::path::{Path, PathBuf};
use std::{env, fs};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::unistd::{chdir, pivot_root};

use crate::Plugins;
use crate::calls::plugins::target_directory;
use crate::topology::mounts::{DIRECTORIES, mount_new};

/// Directories of the machine that are visible under the same path in the new root file system. [`Host`](crate::Host)
/// mounts what must not be shared.
const SHARED: [&str; 3] = ["/dev", "/proc", "/sys"];

/// A directory that becomes the root file system of test hosts. It stays unchanged: a host's writes are discarded with
/// the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    directory: PathBuf,
}

impl Root {
    /// Returns the root file system of Debian 12.
    ///
    /// # Panics
    /// If `scripts/debian-root` has not created the root file system.
    #[must_use]
    #[track_caller]
    pub fn debian_12() -> Self {
        Self::debian("12")
    }

    /// Returns the root file system of Debian 13 with podman 5.
    ///
    /// # Panics
    /// If `scripts/debian-root` has not created the root file system.
    #[must_use]
    #[track_caller]
    pub fn debian_13() -> Self {
        Self::debian("13")
    }

    /// Returns the root file system of Debian sid with containerd 2 and Apptainer.
    ///
    /// # Panics
    /// If `scripts/debian-root` has not created the root file system.
    #[must_use]
    #[track_caller]
    pub fn debian_sid() -> Self {
        Self::debian("sid")
    }

    /// Returns the root file system of the Debian release that the variable `CNM_PODMAN_DEBIAN` names, for tests with
    /// podman 5 or newer. By default, it is Debian 13.
    ///
    /// # Panics
    /// If `scripts/debian-root` has not created the root file system.
    #[must_use]
    #[track_caller]
    pub fn with_podman() -> Self {
        Self::debian(&env::var("CNM_PODMAN_DEBIAN").unwrap_or_else(|_| "13".to_owned()))
    }

    /// Returns the root file system of the Debian release that the variable `CNM_DOCKER_DEBIAN` names, for tests with
    /// Docker. By default, it is Debian 13.
    ///
    /// # Panics
    /// If `scripts/debian-root` has not created the root file system.
    #[must_use]
    #[track_caller]
    pub fn with_docker() -> Self {
        Self::debian(&env::var("CNM_DOCKER_DEBIAN").unwrap_or_else(|_| "13".to_owned()))
    }

    #[track_caller]
    fn debian(release: &str) -> Self {
        let directory = target_directory().join(format!("debian-{release}"));
        assert!(
            directory.is_dir(),
            "{} is missing; create it with: scripts/debian-root {release}",
            directory.display()
        );
        Self { directory }
    }

    /// Returns the directory on the machine.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Makes this directory the root file system of the calling thread's new mount namespace.
    ///
    /// # Errors
    /// If a mount fails.
    pub(crate) fn enter(&self) -> Result<(), String> {
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
            .map_err(|error| format!("make mounts private: {error}"))?;
        mount_new("tmpfs", Path::new("/run"))?;
        let [changes, work, root] = ["/run/changes", "/run/work", "/run/root"].map(Path::new);
        for directory in [changes, work, root] {
            create(directory)?;
        }
        let options =
            format!("lowerdir={},upperdir={},workdir={}", self.directory.display(), changes.display(), work.display());
        mount(Some("overlay"), root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
            .map_err(|error| format!("mount {} as overlay: {error}", self.directory.display()))?;
        let plugins = Plugins::under_test();
        let shared = SHARED.map(PathBuf::from).into_iter().chain([env::temp_dir(), plugins.directory().into()]);
        for directory in shared {
            let inside =
                root.join(directory.strip_prefix("/").map_err(|error| format!("{}: {error}", directory.display()))?);
            create(&inside)?;
            mount(Some(&directory), &inside, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)
                .map_err(|error| format!("mount {} in the new root directory: {error}", directory.display()))?;
        }
        for (parent, names) in DIRECTORIES {
            for name in *names {
                create(&root.join(parent.trim_start_matches('/')).join(name))?;
            }
        }
        chdir(root)
            .and_then(|()| pivot_root(".", "."))
            .map_err(|error| format!("change the root directory: {error}"))?;
        // The old root file system is mounted over the new one.
        umount2(".", MntFlags::MNT_DETACH).map_err(|error| format!("unmount the old root directory: {error}"))
    }
}

fn create(directory: &Path) -> Result<(), String> {
    fs::create_dir_all(directory).map_err(|error| format!("create {}: {error}", directory.display()))
}
