//! Reads which DNS servers podman has given a container.
//!
//! podman 4 lists the host's servers after cnm's. Later versions do so if the container has started without container
//! DNS, and was connected to a network of cnm afterwards.

use std::cell::OnceCell;
use std::fs::{self, File};
use std::io::Read;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

use engine_client::podman::internals::{Conmon, Conmons, is_build_netns};
use nix::libc::O_NONBLOCK;
use resolver_client::{ResolvConf, SandboxFile};

/// The most bytes that are read. The container can write to the file.
const MAX_LENGTH: u64 = 16 << 10;

/// The `resolv.conf` of a podman container.
#[derive(Debug)]
pub(crate) struct ContainerResolvConf {
    /// The inode of the container's network namespace.
    netns: u64,
    is_build_step: bool,
    /// The file on the host. The search for it reads all processes, so it runs only once.
    path: OnceCell<Option<PathBuf>>,
}

impl ContainerResolvConf {
    pub(crate) fn new(sandbox: &SandboxFile) -> Self {
        Self { netns: sandbox.inode, is_build_step: is_build_netns(&sandbox.path), path: OnceCell::new() }
    }

    /// Returns the servers in the file, or `None` if they are unknown.
    pub(crate) fn read_servers(&self) -> Option<Vec<IpAddr>> {
        // A build step has no conmon, and gets only the servers of its networks.
        if self.is_build_step {
            return Some(Vec::new());
        }
        let path = self.path.get_or_init(|| self.find_path()).as_ref()?;
        let file = File::options().read(true).custom_flags(O_NONBLOCK).open(path).ok()?;
        let mut text = String::new();
        file.take(MAX_LENGTH).read_to_string(&mut text).ok()?;
        // A server with a zone, like `fe80::1%eth0`, makes the servers unknown.
        ResolvConf::parse(&text).nameservers.iter().map(|server| server.parse().ok()).collect()
    }

    fn find_path(&self) -> Option<PathBuf> {
        let is_in_netns = |conmon: &&Conmon| {
            let Ok(Some(pid)) = conmon.container_pid() else { return false };
            fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|netns| netns.ino() == self.netns)
        };
        Conmons::list().iter().filter(is_in_netns).find_map(Conmon::resolv_conf)
    }
}
