//! Keeps the container DNS files of a simulated host in memory.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use model::{KernelError, Readiness};
use resolver_client::{Container, RemoteEntry};
use tokio::sync::Notify;

use crate::names::NameFiles;

/// The lines of a network's DNS files. Each has a remote host's tunnel address, a container id, and that container's
/// address.
type Lines = HashSet<(IpAddr, String, IpAddr)>;

/// The DNS files of one host. Clones share the same files.
#[derive(Clone, Default)]
pub(in crate::agent) struct Names {
    /// The remote containers, by network name.
    remote: Rc<RefCell<BTreeMap<String, Lines>>>,
    /// What `dnsname` would write for the local containers.
    pub(in crate::agent) local: Rc<RefCell<BTreeMap<IpAddr, Vec<String>>>>,
    /// What the watcher would add to the lines of the local containers.
    pub(in crate::agent) readiness: Rc<RefCell<BTreeMap<IpAddr, Readiness>>>,
    pub(in crate::agent) is_unreadable: Rc<Cell<bool>>,
    /// Tells the agent that the local containers have changed, as inotify does.
    pub(in crate::agent) changed: Arc<Notify>,
    /// How often the agent has written changes of single remote containers.
    pub(in crate::agent) writes: Rc<Cell<usize>>,
}

impl Names {
    pub(super) fn of(&self, network: &str) -> Lines {
        self.remote.borrow().get(network).cloned().unwrap_or_default()
    }
}

fn lines_of(entries: &[RemoteEntry]) -> impl Iterator<Item = (IpAddr, String, IpAddr)> {
    entries.iter().flat_map(|entry| entry.addresses.iter().map(|address| (entry.host, entry.id.clone(), *address)))
}

impl NameFiles for Names {
    fn local_containers(&self, _: &str) -> Result<BTreeMap<IpAddr, Container>, KernelError> {
        if self.is_unreadable.get() {
            return Err(KernelError::io("read the names", &io::Error::other("failed by the test")));
        }
        let container = |(address, names): (&IpAddr, &Vec<String>)| {
            let readiness = self.readiness.borrow().get(address).copied().unwrap_or_default();
            (*address, Container { names: names.clone(), readiness, ..Container::parse("") })
        };
        Ok(self.local.borrow().iter().map(container).collect())
    }

    fn set_remote(
        &self,
        network: &str,
        entries: &[RemoteEntry],
        keeps: &dyn Fn(IpAddr) -> bool,
    ) -> Result<(), KernelError> {
        let mut networks = self.remote.borrow_mut();
        let lines = networks.entry(network.to_owned()).or_default();
        lines.retain(|(host, ..)| keeps(*host));
        lines.extend(lines_of(entries));
        Ok(())
    }

    fn change_remote(&self, network: &str, old: &[RemoteEntry], new: &[RemoteEntry]) -> Result<(), KernelError> {
        let mut networks = self.remote.borrow_mut();
        let lines = networks.entry(network.to_owned()).or_default();
        for line in lines_of(old) {
            lines.remove(&line);
        }
        lines.extend(lines_of(new));
        self.writes.set(self.writes.get() + 1);
        Ok(())
    }

    fn remove_remote_except(&self, networks: &[&str]) -> Result<(), KernelError> {
        self.remote.borrow_mut().retain(|network, _| networks.contains(&network.as_str()));
        Ok(())
    }
}
