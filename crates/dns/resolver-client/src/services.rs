//! The files in `/run/cnm-dns/services`. Each lists the virtual addresses that one attachment's container has asked
//! for, so that a restarted resolver and a repair can restore them. A line is `NAME IPV4_ADDRESS`, followed by
//! `any-network` if the service has no network yet.
//!
//! Only the resolver writes these files, so it needs no lock for them.

use std::path::PathBuf;

use model::{KernelError, VirtualAddress};

use crate::directory::{Directory, list, read, remove, replace};

/// The maximum number of virtual addresses in one container.
pub const MAX_SERVICES: usize = 1024;

const ANY_NETWORK: &str = " any-network";

/// A service whose virtual address a container has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedService {
    /// The name that the replicas share, without the network's name and `vip.internal`.
    pub name: String,
    /// The address in this container. It differs from [`VirtualAddress::of`] after a collision, and if the container
    /// had the address before the service had this network.
    pub address: VirtualAddress,
    /// Whether the service is known to be in the attachment's network. If not, the first of the container's networks
    /// that gets a replica becomes the service's network.
    pub has_network: bool,
}

impl Directory {
    fn services(&self) -> PathBuf {
        self.path().join("services")
    }

    fn services_path(&self, tag: &str) -> PathBuf {
        self.services().join(tag)
    }

    /// Whether any container has a virtual address.
    pub(crate) fn has_services(&self) -> Result<bool, KernelError> {
        Ok(!list(&self.services())?.is_empty())
    }

    /// Reads the services of the attachment `tag`. Skips invalid lines.
    pub fn read_services(&self, tag: &str) -> Result<Vec<SavedService>, KernelError> {
        let parse = |line: &str| {
            let (name, address) = line.trim_end_matches(ANY_NETWORK).split_once(' ')?;
            let address = VirtualAddress(address.parse().ok()?);
            Some(SavedService { name: name.to_owned(), address, has_network: !line.ends_with(ANY_NETWORK) })
        };
        Ok(read(&self.services_path(tag))?.unwrap_or_default().lines().filter_map(parse).collect())
    }

    /// Replaces the services of the attachment `tag`. Deletes the file if there are none.
    pub fn write_services(&self, tag: &str, services: &[SavedService]) -> Result<(), KernelError> {
        if services.is_empty() {
            return remove(&self.services_path(tag));
        }
        let line = |SavedService { name, address, has_network }: &SavedService| {
            format!("{name} {}{}\n", address.0, if *has_network { "" } else { ANY_NETWORK })
        };
        let text: String = services.iter().map(line).collect();
        replace(&self.services_path(tag), &self.path().join("new-services"), &text)
    }
}
