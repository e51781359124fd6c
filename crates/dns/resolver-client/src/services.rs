//! The files in `/run/cnm-dns/services`. Each lists the virtual addresses that one attachment's container has asked
//! for, so that a restarted resolver and a repair can restore them. A service has a line `NAME IPV4_ADDRESS`, and may
//! have a line like `default=IPV4_ADDRESS` for its [`ServiceRole`].
//!
//! Only the resolver writes the file of a connected attachment, so it needs no lock for it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use model::{KernelError, OwnerTag, VirtualAddress};

use crate::directory::{Directory, list, read, remove, replace};

/// The maximum number of virtual addresses in one container.
pub const MAX_SERVICES: usize = 1024;

/// What a service is to `NAME.vip.internal`, which names no network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceRole {
    /// That name stands for the service, which has never had a replica. The first of the container's networks that gets
    /// one becomes the service's network.
    AnyNetwork,
    /// The container has asked for the service only by other names.
    Named,
    /// That name stands for the service, whatever the container's other networks have.
    Default,
}

const ROLE_KEYS: [(ServiceRole, &str); 2] =
    [(ServiceRole::AnyNetwork, "any-network"), (ServiceRole::Default, "default")];

/// A service whose virtual address a container has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedService {
    /// The name that the replicas share, without the network's name and `vip.internal`.
    pub name: String,
    /// The address in this container. It differs from [`VirtualAddress::of`] after a collision, and if the container
    /// had the address before the service had this network.
    pub address: VirtualAddress,
    /// Whether the service has its network for good, and whether it is the default for its name.
    pub role: ServiceRole,
}

impl Directory {
    fn services(&self) -> PathBuf {
        self.path().join("services")
    }

    /// Whether a container has a virtual address of `network`.
    pub(crate) fn has_services(&self, network: &str) -> Result<bool, KernelError> {
        let hash = OwnerTag::network_hash(network);
        Ok(list(&self.services())?.iter().any(|tag| tag.starts_with(&hash)))
    }

    /// Reads the services of the attachment `tag`. Skips invalid lines.
    pub fn read_services(&self, tag: &str) -> Result<Vec<SavedService>, KernelError> {
        let text = read(&self.services().join(tag))?.unwrap_or_default();
        let keys = HashMap::<_, _>::from_iter(
            text.lines().filter_map(|line| line.split_once('=')).map(|(key, address)| (address, key)),
        );
        let parse = |line: &str| {
            let (name, address) = line.split_once(' ')?;
            let role = ROLE_KEYS.iter().find(|(_, key)| keys.get(address) == Some(key));
            let role = role.map_or(ServiceRole::Named, |(role, _)| *role);
            Some(SavedService { name: name.to_owned(), address: VirtualAddress(address.parse().ok()?), role })
        };
        Ok(text.lines().filter_map(parse).collect())
    }

    /// Replaces the services of the attachment `tag`. Deletes the file if there are none.
    pub fn write_services(&self, tag: &str, services: &[SavedService]) -> Result<(), KernelError> {
        self.replace_services(tag, services, &self.path().join("new-services"))
    }

    /// Saves the services of an attachment that is about to be connected again. The resolver restores them at its ADD.
    pub fn prepare_services(tag: &str, services: &[SavedService]) -> Result<(), KernelError> {
        let directory = Self::lock()?;
        directory.replace_services(tag, services, &directory.temporary())
    }

    fn replace_services(&self, tag: &str, services: &[SavedService], temporary: &Path) -> Result<(), KernelError> {
        if services.is_empty() {
            return remove(&self.services().join(tag));
        }
        let mut text = String::new();
        for SavedService { name, address: VirtualAddress(address), role } in services {
            text += &format!("{name} {address}\n");
            if let Some((_, key)) = ROLE_KEYS.iter().find(|(other, _)| other == role) {
                text += &format!("{key}={address}\n");
            }
        }
        replace(&self.services().join(tag), temporary, &text)
    }
}
