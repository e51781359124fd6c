//! The links of a network namespace.

use ipnet::IpNet;
use linux::{Linux, Sandbox};
use model::{Kernel, KernelError, Link, Netns};

use super::{Endpoint, LinkState, NetnsState};

/// A network namespace that is not the host's.
#[derive(Debug)]
pub(super) struct Namespace {
    pub(super) path: String,
    /// The id that the host has for it.
    pub(super) id: Option<i32>,
    pub(super) links: Vec<Link>,
    /// Each address with the index of its link.
    pub(super) addresses: Vec<(u32, IpNet)>,
}

impl Namespace {
    pub(super) fn read(path: &str) -> Option<Self> {
        Self::of(path, &mut Linux::open(Some(Sandbox::open(path).ok()?)).ok()?).ok()
    }

    /// The sandbox of `kernel`.
    pub(super) fn of(path: &str, kernel: &mut Linux) -> Result<Self, KernelError> {
        let links = kernel.links(Netns::Sandbox, 0)?;
        let addresses = kernel.all_addresses(Netns::Sandbox)?;
        Ok(Self { path: path.to_owned(), id: kernel.sandbox_id()?, links, addresses })
    }

    /// An endpoint in it.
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
