//! Keeps the container DNS files of a simulated host in memory. Only remote containers are stored: the simulation does
//! not run the plugin `dnsname`, which writes the names of local containers.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::rc::Rc;

use dns::RemoteEntry;
use model::KernelError;

use crate::names::NameFiles;

/// The lines of a network's DNS files. Each has a remote host's tunnel address, a container id, and that container's
/// address.
type Lines = HashSet<(IpAddr, String, IpAddr)>;

/// The DNS files of one host, by network name. Clones share the same files.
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
