//! The files of the DNS server on a simulated host. The containers have only the names in the aliases of their links.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::rc::Rc;

use dns::RemoteEntry;
use model::KernelError;

use crate::names::NameFiles;

/// The host, the id and the address of each container on another host.
type Lines = HashSet<(IpAddr, String, IpAddr)>;

/// The lines of each network. Clones share the same files.
#[derive(Clone, Default)]
pub(super) struct Names(Rc<RefCell<BTreeMap<String, Lines>>>);

impl Names {
    pub(super) fn of(&self, network: &str) -> Lines {
        self.0.borrow().get(network).cloned().unwrap_or_default()
    }
}

fn lines_of(entries: &[RemoteEntry]) -> impl Iterator<Item = (IpAddr, String, IpAddr)> {
    entries.iter().flat_map(|entry| entry.addresses.iter().map(|address| (entry.host, entry.id.clone(), *address)))
}

impl NameFiles for Names {
    fn local_names(&self, _: &str) -> Result<BTreeMap<IpAddr, Vec<String>>, KernelError> {
        Ok(BTreeMap::new())
    }

    fn set_remote(
        &self,
        network: &str,
        entries: &[RemoteEntry],
        keeps: &dyn Fn(IpAddr) -> bool,
    ) -> Result<(), KernelError> {
        self.0.borrow_mut().entry(network.to_owned()).or_default().retain(|(host, ..)| keeps(*host));
        self.change_remote(network, &[], entries)
    }

    fn change_remote(&self, network: &str, old: &[RemoteEntry], new: &[RemoteEntry]) -> Result<(), KernelError> {
        let mut networks = self.0.borrow_mut();
        let lines = networks.entry(network.to_owned()).or_default();
        for line in lines_of(old) {
            lines.remove(&line);
        }
        lines.extend(lines_of(new));
        Ok(())
    }

    fn remove_remote_except(&self, networks: &[&str]) -> Result<(), KernelError> {
        self.0.borrow_mut().retain(|network, _| networks.contains(&network.as_str()));
        Ok(())
    }
}
