//! Reads the figures for the metrics that other parts of cnm keep on this host, for networks of all drivers.

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, io};

use linux::Linux;
use model::{ALL_LINKS, Kernel, KernelError, Netns, REPAIR_COUNT_FILE, Readiness, group_by_service, network_of_alias};
use netfilter::RefusalCount;
use resolver_client::Directory;

/// The figures of this host.
#[derive(Default)]
pub(super) struct HostCounts {
    /// The number of ready replicas and of all replicas, by network and service.
    pub(super) services: BTreeMap<(String, String), (usize, usize)>,
    pub(super) refusals: Vec<RefusalCount>,
    /// The number of connections that the watcher has repaired.
    pub(super) repairs: u64,
}

impl HostCounts {
    /// Reads the figures. It skips the services of the `overlays`, which the agent counts itself.
    pub(super) fn read(overlays: &[String]) -> Result<Self, KernelError> {
        let directory = Directory::unlocked();
        let with_dns = directory.list_networks()?;
        let mut services = BTreeMap::new();
        for network in with_dns.iter().filter(|network| !overlays.contains(network)) {
            let containers = directory.containers(network)?;
            for (name, replicas) in group_by_service(&containers, |container| (&container.id, &container.names)) {
                let ready = replicas.iter().filter(|replica| replica.readiness == Readiness::Ready).count();
                services.insert((network.clone(), name), (ready, replicas.len()));
            }
        }

        let links = Linux::open(None)?.links(Netns::Host, ALL_LINKS)?;
        let with_links = links.iter().filter_map(|link| network_of_alias(&link.alias));
        let mut refusals = Vec::new();
        for network in BTreeSet::from_iter(with_links.chain(with_dns.iter().map(String::as_str))) {
            refusals.extend(netfilter::count_refusals(network)?);
        }

        let repairs = match fs::read(REPAIR_COUNT_FILE).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            read => read.map_err(|error| KernelError::io(format!("read {REPAIR_COUNT_FILE}"), &error))?,
        };
        Ok(Self { services, refusals, repairs })
    }
}
