//! Remembers which of this host's containers are drained.
//!
//! A container is identified by the link index of its host-side veth. A restarted container may have the same id and
//! address, but it gets a new veth, so it is not drained any more. The indexes are saved in a file in `/run`, so that
//! they survive a restart of the agent.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::PathBuf;

use linux::Linux;
use model::{Kernel as _, KernelError, Link, LinkName, Netns, OwnerTag};
use system::file::{self, Access, Durability};

/// The containers on this host that get no new connections from the routing mesh, because of `cnm drain`.
pub(super) struct Drained {
    path: PathBuf,
    /// The link index of each drained container's host-side veth.
    links: BTreeSet<u32>,
}

impl Drained {
    /// Reads the link indexes that the previous agent process has saved.
    pub(super) fn open(path: PathBuf) -> Result<Self, KernelError> {
        let links = match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeSet::new(),
            Err(error) => return Err(KernelError::io(format!("read {}", path.display()), &error)),
        };
        Ok(Self { path, links })
    }

    /// Marks the containers with these host-side veths as drained.
    pub(super) fn add(&mut self, links: &[Link]) -> Result<(), KernelError> {
        self.links.extend(links.iter().map(|link| link.index));
        self.save()
    }

    /// Returns the addresses of the drained containers, each with its bridge's link index. Forgets containers
    /// whose link is deleted.
    pub(super) fn addresses(&mut self, linux: &mut Linux) -> Result<BTreeSet<(u32, IpAddr)>, KernelError> {
        let mut links = Vec::new();
        for index in &self.links {
            links.extend(linux.link(Netns::Host, &LinkName::Index(*index))?);
        }
        if links.len() < self.links.len() {
            self.links = links.iter().map(|link| link.index).collect();
            self.save()?;
        }
        Ok(links.iter().flat_map(container_addresses).collect())
    }

    fn save(&self) -> Result<(), KernelError> {
        let Self { path, links } = self;
        let text = serde_json::to_vec(links).unwrap_or_default();
        let saved = if links.is_empty() {
            file::remove(path)
        } else {
            file::replace(path, &path.with_extension("drained.new"), &text, Access::Private, Durability::Volatile)
        };
        saved.map_err(|error| KernelError::io(format!("write {}", path.display()), &error))
    }
}

/// Returns a container's addresses, each with its bridge's link index. ADD stores the addresses in the alias of
/// the host-side veth `link`.
pub(super) fn container_addresses(link: &Link) -> impl Iterator<Item = (u32, IpAddr)> {
    OwnerTag::addresses(&link.alias).into_iter().map(|net| (link.master, net.addr()))
}
