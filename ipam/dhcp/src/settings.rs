//! The settings of `dhcp daemon`.
//!
//! This module also opens containers' network namespaces, because their paths depend on the option `-hostprefix`. A
//! daemon that runs in a container sees the host's files under that directory. For example, with `-hostprefix /host`,
//! it opens `/run/netns/web` as `/host/run/netns/web`.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

use linux::named_netns::is_namespace;
use linux::netns_paths_of_processes;
use nix::libc::{ESRCH, O_NONBLOCK};

use crate::client::Timeouts;
use crate::lease::Lease;

/// The daemon's settings, from its command line and environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DaemonSettings {
    pub(crate) socket: PathBuf,
    /// Where the host's root file system is mounted, if the daemon runs in a container.
    pub(crate) host_prefix: String,
    pub(crate) timeouts: Timeouts,
    /// The file to which the daemon writes its process id.
    pub(crate) pid_file: Option<PathBuf>,
    /// Whether a plugin has started the daemon. Such a daemon exits when no lease is left.
    pub(crate) started_by_plugin: bool,
}

impl DaemonSettings {
    /// Opens a network namespace by its path on the host. Returns its inode, too.
    pub(crate) fn open_netns(&self, path: &str) -> io::Result<(File, u64)> {
        // Without `O_NONBLOCK`, a wrong path that names a FIFO would block the call.
        let file = File::options().read(true).custom_flags(O_NONBLOCK).open(format!("{}{path}", self.host_prefix))?;
        let inode = file.metadata()?.ino();
        Ok((file, inode))
    }

    /// Whether `path` exists, but is no namespace.
    pub(crate) fn is_plain_file(&self, path: &str) -> bool {
        let path = PathBuf::from(format!("{}{path}", self.host_prefix));
        path.is_file() && !is_namespace(&path)
    }

    /// Opens the network namespace of the container that has `lease`. Fails if the saved path has been reused for
    /// another namespace.
    pub(crate) fn open_netns_of(&self, lease: &Lease) -> io::Result<File> {
        let path = if lease.has_private_mount { find_path_of_process(lease.inode)? } else { lease.netns.clone() };
        let (file, inode) = self.open_netns(&path)?;
        if inode == lease.inode { Ok(file) } else { Err(io::Error::other("the container has ended")) }
    }

    /// Whether a lease's network namespace is deleted. Returns `false` after an error that may be temporary.
    pub(crate) fn has_container_ended(&self, lease: &Lease) -> bool {
        match fs::metadata(format!("{}{}", self.host_prefix, lease.netns)) {
            Ok(file) => !lease.has_private_mount && file.ino() != lease.inode,
            Err(error) => {
                // A path like `/proc/PID/ns/net` can fail with `ESRCH` when the process exits.
                matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                    || error.raw_os_error() == Some(ESRCH)
            }
        }
    }
}

/// Returns `/proc/PID/ns/net` of a process in the network namespace with this `inode`.
fn find_path_of_process(inode: u64) -> io::Result<String> {
    let paths = netns_paths_of_processes().map_err(|error| io::Error::other(error.to_string()))?;
    let path = paths.into_iter().find(|path| fs::metadata(path).is_ok_and(|file| file.ino() == inode));
    path.ok_or_else(|| io::Error::other("the container has no process"))
}
