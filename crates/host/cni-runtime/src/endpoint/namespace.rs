//! Reads a snapshot of the links and addresses in a network namespace.

use ipnet::IpNet;
use linux::{Linux, netns_paths_of_processes};
use model::{Kernel, KernelError, Link, Netns};

use super::{EndpointState, LinkState, NetnsState};

/// A snapshot of the links and addresses in a network namespace other than the host's.
#[derive(Debug)]
pub(super) struct NetnsSnapshot {
    pub(super) path: String,
    /// The namespace's id (nsid) as seen from the host, if one is assigned.
    pub(super) id: Option<i32>,
    pub(super) links: Vec<Link>,
    /// Each address with the index of its link.
    pub(super) addresses: Vec<(u32, IpNet)>,
}

impl NetnsSnapshot {
    /// Reads the network namespace at `path`. `None` if it is gone, or if this user may not enter it.
    pub(super) fn read(path: &str) -> Result<Option<Self>, KernelError> {
        Linux::read_netns(path, |kernel| Self::read_sandbox(path, kernel))
    }

    pub(super) fn read_all() -> Result<Vec<Self>, KernelError> {
        netns_paths_of_processes()?.iter().filter_map(|path| Self::read(path).transpose()).collect()
    }

    /// Reads a container's network namespace through `kernel`, which must have been opened for the namespace at `path`.
    pub(super) fn read_sandbox(path: &str, kernel: &mut Linux) -> Result<Self, KernelError> {
        // The second argument would limit the list to the ports of one bridge. With 0, all links are listed.
        let links = kernel.links(Netns::Sandbox, 0)?;
        let addresses = kernel.all_addresses(Netns::Sandbox)?;
        Ok(Self { path: path.to_owned(), id: kernel.sandbox_id()?, links, addresses })
    }

    /// Builds the [`EndpointState`] for the container that this network namespace belongs to. `link` is the container's
    /// interface, or `None` if the interface was not found.
    ///
    /// The endpoint is marked as in use even without an interface: the namespace exists, so the container may still be
    /// running.
    pub(super) fn endpoint_state(&self, link_state: LinkState, link: Option<&Link>) -> EndpointState {
        EndpointState {
            netns_state: NetnsState::Exists,
            netns: self.path.clone(),
            netns_id: self.id,
            link_state,
            link: link.map(|link| (Netns::Sandbox, link.clone())),
            is_in_use: true,
        }
    }
}
