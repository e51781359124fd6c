//! Remembers the containers of this host that requests to the agent have reported as not ready. A container without DNS
//! names has no other place for that state.
//!
//! A container is identified by the link index of its host-side veth. A restarted container may have the same id and
//! address, but it gets a new veth, so it is ready again. The state is saved in `/run`, so that it survives a restart
//! of the agent: one file lists the drained links, and another has the health of each link.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use linux::Linux;
use model::{Kernel as _, KernelError, Link, LinkName, Netns, OwnerTag, Readiness, ReadinessCauses};
use serde::Serialize;
use serde::de::DeserializeOwned;
use system::file::{self, Access, Durability};

/// The containers on this host that the routing mesh avoids.
pub(super) struct UnreadyLinks {
    drained_path: PathBuf,
    health_path: PathBuf,
    /// Why each container is not ready, by the link index of its host-side veth.
    links: BTreeMap<u32, ReadinessCauses>,
}

impl UnreadyLinks {
    /// Reads what the previous agent process has saved.
    pub(super) fn open(drained_path: PathBuf) -> Result<Self, KernelError> {
        let health_path = drained_path.with_extension("health");
        let mut links: BTreeMap<u32, ReadinessCauses> = BTreeMap::new();
        for index in read_list(&drained_path)? {
            links.entry(index).or_default().is_drained = true;
        }
        for (index, health) in read_list::<(u32, String)>(&health_path)? {
            links.entry(index).or_default().health = Readiness::parse(&health).unwrap_or_default();
        }
        Ok(Self { drained_path, health_path, links })
    }

    /// Lets `change` set the causes of the containers whose host-side veths have these indexes.
    pub(super) fn change(&mut self, links: &[u32], change: &dyn Fn(&mut ReadinessCauses)) -> Result<(), KernelError> {
        for index in links {
            change(self.links.entry(*index).or_default());
        }
        self.links.retain(|_, causes| causes.readiness() != Readiness::Ready);
        self.save()
    }

    /// Returns the readiness of the containers, by their bridge's link index and their address. Forgets containers
    /// whose link is deleted.
    pub(super) fn by_address(&mut self, linux: &mut Linux) -> Result<BTreeMap<(u32, IpAddr), Readiness>, KernelError> {
        let mut by_address = BTreeMap::new();
        let mut deleted = Vec::new();
        for (index, causes) in &self.links {
            match linux.link(Netns::Host, &LinkName::Index(*index))? {
                Some(link) => by_address.extend(container_addresses(&link).map(|key| (key, causes.readiness()))),
                None => deleted.push(*index),
            }
        }
        if !deleted.is_empty() {
            self.change(&deleted, &|causes| *causes = ReadinessCauses::default())?;
        }
        Ok(by_address)
    }

    fn save(&self) -> Result<(), KernelError> {
        let drained = self.links.iter().filter(|(_, causes)| causes.is_drained).map(|(index, _)| index);
        write_list(&self.drained_path, &Vec::from_iter(drained))?;

        let unhealthy = self.links.iter().filter(|(_, causes)| causes.health != Readiness::Ready);
        write_list(&self.health_path, &Vec::from_iter(unhealthy.map(|(index, causes)| (index, causes.health.name()))))
    }
}

/// Reads a JSON array. A missing or damaged file counts as empty.
fn read_list<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>, KernelError> {
    match std::fs::read(path) {
        Ok(text) => Ok(serde_json::from_slice(&text).unwrap_or_default()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(KernelError::io(format!("read {}", path.display()), &error)),
    }
}

/// Writes a JSON array, or deletes the file if `items` is empty.
fn write_list(path: &Path, items: &[impl Serialize]) -> Result<(), KernelError> {
    let saved = if items.is_empty() {
        file::remove(path)
    } else {
        let text = serde_json::to_vec(items).unwrap_or_default();
        file::replace(path, &path.with_extension("drained.new"), &text, Access::Private, Durability::Volatile)
    };
    saved.map_err(|error| KernelError::io(format!("write {}", path.display()), &error))
}

/// Returns a container's addresses, each with its bridge's link index. ADD stores the addresses in the alias of
/// the host-side veth `link`.
pub(super) fn container_addresses(link: &Link) -> impl Iterator<Item = (u32, IpAddr)> {
    OwnerTag::addresses(&link.alias).into_iter().map(|net| (link.master, net.addr()))
}
