//! The files in `/run/cnm-dns/services`. Each lists the virtual addresses that one attachment's container has asked
//! for, so that a restarted resolver and a repair can restore them. A line is `NAME IPV4_ADDRESS`.
//!
//! Only the resolver writes these files, so it needs no lock for them.

use std::path::PathBuf;

use model::{KernelError, VirtualAddress};

use crate::directory::{Directory, read, remove, replace};

/// The maximum number of virtual addresses in one container.
pub const MAX_SERVICES: usize = 1024;

/// A service whose virtual address a container has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedService {
    /// The name that the replicas share, without `vip.` and the network's name.
    pub name: String,
    /// The address in this container. It differs from [`VirtualAddress::of`] only after a collision.
    pub address: VirtualAddress,
}

impl Directory {
    fn services_path(&self, tag: &str) -> PathBuf {
        self.path().join("services").join(tag)
    }

    /// Reads the services of the attachment `tag`. Skips invalid lines.
    pub fn read_services(&self, tag: &str) -> Result<Vec<SavedService>, KernelError> {
        let parse = |line: &str| {
            let (name, address) = line.split_once(' ')?;
            Some(SavedService { name: name.to_owned(), address: VirtualAddress(address.parse().ok()?) })
        };
        Ok(read(&self.services_path(tag))?.unwrap_or_default().lines().filter_map(parse).collect())
    }

    /// Replaces the services of the attachment `tag`. Deletes the file if there are none.
    pub fn write_services(&self, tag: &str, services: &[SavedService]) -> Result<(), KernelError> {
        if services.is_empty() {
            return remove(&self.services_path(tag));
        }
        let text: String = services.iter().map(|service| format!("{} {}\n", service.name, service.address.0)).collect();
        replace(&self.services_path(tag), &self.path().join("new-services"), &text)
    }
}
