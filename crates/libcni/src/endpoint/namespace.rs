//! Reads a snapshot of a network namespace's links and addresses.

use ipnet::IpNet;
use linux::{Linux, Sandbox};
use model::{Kernel, KernelError, Link, Netns};

use super::{Endpoint, LinkState, NetnsState};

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
    pub(super) fn read(path: &str) -> Option<Self> {
        Self::read_sandbox(path, &mut Linux::open(Some(Sandbox::open(path).ok()?)).ok()?).ok()
    }

    /// Reads the sandbox that `kernel` has opened. `path` is that sandbox's path.
    pub(super) fn read_sandbox(path: &str, kernel: &mut Linux) -> Result<Self, KernelError> {
        // The bridge index 0 selects all links.
        let links = kernel.links(Netns::Sandbox, 0)?;
        let addresses = kernel.all_addresses(Netns::Sandbox)?;
        Ok(Self { path: path.to_owned(), id: kernel.sandbox_id()?, links, addresses })
    }

    /// Returns an [`Endpoint`] in this namespace, with `link` as the container's interface. Sets `is_in_use` even
    /// without a link, so that `cnm prune` does not release the container's addresses.
    pub(super) fn endpoint(&self, link_state: LinkState, link: Option<&Link>) -> Endpoint {
        Endpoint {
            netns_state: NetnsState::Exists,
            netns: self.path.clone(),
            netns_id: self.id,
            link_state,
            link: link.map(|link| (Netns::Sandbox, link.clone())),
            is_in_use: true,
        }
    }
}
