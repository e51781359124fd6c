//! Follows podman's containers into and out of the networks of podman's own driver.
//!
//! No driver of cnm is called for that. But the container gets an address, which the kernel reports. During a start,
//! netavark then still has to write its firewall rules, and podman has to create the container's process.

use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::rc::Rc;
use std::time::Duration;

use engine_client::podman::internals::{is_build_netns, is_container_netns};
use resolver_client::{SandboxFile, attachment_address};
use tokio::net::UnixDatagram;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::redirection::{Redirection, in_sandbox};
use super::{Failure, Sandboxes};
use crate::listener::AbortOnDrop;
use crate::network::NetworkIndex;
use crate::networks::foreign_addresses;
use crate::podman::PodmanNetworks;
use crate::services::ServiceAttachment;

/// The pause after a report, so that a container which keeps changing its addresses cannot occupy the resolver.
const REPORT_INTERVAL: Duration = Duration::from_millis(10);

/// The most netlink notifications that are merged into one report.
const MAX_NOTIFICATIONS: usize = 1000;

/// Whether the sandbox belongs to a container, a pod or a build step of podman.
pub(super) fn is_podmans(file: &SandboxFile) -> bool {
    is_container_netns(&file.path) || is_build_netns(&file.path)
}

/// Finds the networks of podman's own driver that the sandbox at `path` is in. `networks` are its networks of cnm.
pub(super) fn find_networks(
    file: &SandboxFile,
    path: &str,
    networks: &[Rc<NetworkIndex>],
) -> Result<PodmanNetworks, Failure> {
    if !is_podmans(file) {
        return Ok(PodmanNetworks::default());
    }
    let addresses = in_sandbox(path, || foreign_addresses::list(networks))??;
    Ok(PodmanNetworks::find(&addresses)?)
}

/// Returns the addresses that cnm's drivers have given podman for the networks without a gateway on the host.
pub(super) fn attachment_addresses(
    file: &SandboxFile,
    attachments: &[ServiceAttachment],
    networks: &[Rc<NetworkIndex>],
) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    if is_container_netns(&file.path) {
        for ServiceAttachment { tag, network: name } in attachments {
            if networks.iter().any(|network| network.file_name == *name && network.gateways.is_empty()) {
                addresses.push(attachment_address(tag).into());
            }
        }
    }
    addresses
}

impl Sandboxes {
    /// Starts to monitor the addresses of a podman sandbox, unless the resolver already listens in it.
    pub(super) fn follow_addresses(&self, file: &SandboxFile, path: &str) -> Result<Option<AbortOnDrop>, Failure> {
        let is_served = self.served.get(&file.inode).is_some_and(|sandbox| !sandbox.listeners.is_empty());
        if is_served || !is_podmans(file) {
            return Ok(None);
        }
        let monitor = in_sandbox(path, linux::open_address_monitor)?;
        // tokio has no type for netlink, but any datagram socket can receive.
        let monitor = monitor.and_then(|monitor| UnixDatagram::from_std(monitor.into()));
        let monitor = monitor.map_err(|error| format!("cannot watch the addresses in {path}: {error}"))?;
        let task = report_changes(monitor, file.inode, self.address_changes.clone());
        Ok(Some(AbortOnDrop(spawn_local(task))))
    }

    pub(crate) fn follow_podman_everywhere(&mut self) {
        let followed = self.served.iter().filter(|(_, sandbox)| sandbox.address_follower.is_some());
        for inode in Vec::from_iter(followed.map(|(inode, _)| *inode)) {
            self.follow_podman(inode);
        }
    }

    /// Redirects the gateways of podman's networks, if the sandbox with this `inode` is in them.
    pub(crate) fn follow_podman(&mut self, inode: u64) {
        if let Err(error) = self.update_podman_networks(inode) {
            let attachments = self.attachments.iter().filter(|(_, file)| file.inode == inode);
            self.outdated.extend(attachments.map(|(tag, _)| tag.clone()));
            self.retry_later(&error);
        }
    }

    fn update_podman_networks(&mut self, inode: u64) -> Result<(), Failure> {
        let Some(sandbox) = self.served.get_mut(&inode) else { return Ok(()) };
        let Some(socket) = sandbox.listeners.values().find_map(|listener| listener.socket().upgrade()) else {
            return Ok(());
        };
        // Before a rootless container has a process, only a socket leads to its network namespace.
        let netns = linux::netns_of_socket(socket.as_fd());
        let netns = netns.map_err(|error| format!("cannot open {}: {error}", sandbox.file.path))?;
        let path = format!("/proc/self/fd/{}", netns.as_raw_fd());

        let networks = self.networks.get_all(&sandbox.handler.network_names())?;
        let podman_networks = find_networks(&sandbox.file, &path, &networks)?;
        if podman_networks == sandbox.redirection.podman_networks {
            return Ok(());
        }
        sandbox.redirect(&path, Redirection { podman_networks, ..sandbox.redirection.clone() }, &mut self.inherited)
    }
}

async fn report_changes(monitor: UnixDatagram, inode: u64, changes: UnboundedSender<u64>) {
    loop {
        // The content does not matter, and an error means that the kernel has dropped notifications.
        let _ = monitor.recv(&mut [0]).await;
        for _ in 0..MAX_NOTIFICATIONS {
            if monitor.try_recv(&mut [0]).is_err() {
                break;
            }
        }
        if changes.send(inode).is_err() {
            return;
        }
        sleep(REPORT_INTERVAL).await;
    }
}
