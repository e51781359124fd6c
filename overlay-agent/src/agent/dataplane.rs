//! Synchronises this host with the cluster: advertises the local containers with their names and ports, and writes the
//! remote containers to the kernel and the container DNS.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use model::KernelError;
use tracing::warn;

use crate::cluster::Cluster;
use crate::ingress::{self, RoutingMesh};
use crate::kernel::{OverlayTables, Update};
use crate::names::{self, NameFiles, RoundTrips};
use crate::networks::{EndpointChanges, LocalNetworks};
use crate::notifications::Received;

/// How much [`Dataplane::update`] reads and writes.
pub(super) enum UpdateScope<'a> {
    /// Only what these netlink notifications report. If they concern more than local containers, the update is full.
    Notified(&'a Received),
    /// The entries of all local and remote containers.
    Full,
}

/// The forwarding tables, the container DNS and the ingress rules of this host.
pub(super) struct Dataplane {
    pub(super) kernel: OverlayTables,
    names: Box<dyn NameFiles>,
    pub(super) ingress: Box<dyn RoutingMesh>,
    /// This host's networks, as they were last advertised to the cluster.
    pub(super) local: LocalNetworks,
    /// The round-trip times to the other hosts, by which the container DNS lists the nearest containers first.
    pub(super) round_trips: RoundTrips,
    /// One error message for each change that has failed since the last full update.
    pub(super) failures: BTreeSet<String>,
    /// Whether writing the ingress rules is postponed, because the agent has just started and is still waiting for
    /// other hosts' containers.
    is_ingress_deferred: bool,
}

impl Dataplane {
    pub(super) fn new(kernel: OverlayTables, names: Box<dyn NameFiles>, ingress: Box<dyn RoutingMesh>) -> Self {
        Self {
            kernel,
            names,
            ingress,
            local: LocalNetworks::new(),
            round_trips: RoundTrips::default(),
            failures: BTreeSet::new(),
            is_ingress_deferred: false,
        }
    }

    /// Advertises the changes of this host's containers. Also rewrites the entries for remote containers, if `scope`
    /// requires it.
    pub(super) async fn update(&mut self, scope: UpdateScope<'_>, cluster: &mut Cluster) -> anyhow::Result<()> {
        let after_local_change = match scope {
            UpdateScope::Notified(received) => self.kernel.update_local(received, cluster.remote())?,
            UpdateScope::Full => None,
        };
        let mut networks = match after_local_change {
            Some(networks) => networks,
            None => self.write_all_remote(cluster)?,
        };

        let names_result = names::add_local(&*self.names, &mut networks);
        self.note_failure(names_result);
        let ports_result =
            self.ingress.add_local(&cluster.ingress_networks(), &mut networks, cluster.remote(), &self.kernel);
        self.note_failure(ports_result);

        self.advertise(networks, cluster).await
    }

    /// Advertises the ports that this host's containers have published.
    pub(super) async fn update_ports(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let mut networks = self.local.clone();
        if let Err(error) =
            self.ingress.add_local(&cluster.ingress_networks(), &mut networks, cluster.remote(), &self.kernel)
        {
            warn!("{error}; the agent tries again within ten seconds");
        }

        self.advertise(networks, cluster).await?;
        self.write_ingress(cluster);
        Ok(())
    }

    /// Stops new ingress connections to the container whose host-side veths are `links`. Returns the networks in which
    /// the container has ingress ports.
    pub(super) fn drain(&mut self, links: &[String]) -> Result<BTreeSet<String>, KernelError> {
        self.ingress.drain(links, &self.local, &self.kernel)
    }

    /// Keeps the open ingress connections to the unreachable host whose agent has the address `agent`, so that they
    /// continue if the host returns soon. Call this before the cluster forgets the host.
    pub(super) fn keep_connections(&mut self, agent: SocketAddr, cluster: &Cluster) {
        let Some(host) = cluster.members().others().find(|host| host.address == agent) else { return };
        for vni in cluster.ingress_networks().into_keys() {
            if let Some((record, remote)) = host.networks.get(&vni).zip(cluster.remote().get(&vni)) {
                self.ingress.begin_outage(vni, record.vtep, remote);
            }
        }
    }

    async fn advertise(&mut self, networks: LocalNetworks, cluster: &mut Cluster) -> anyhow::Result<()> {
        if networks != self.local {
            self.local = networks;
            cluster.publish(&self.local).await?;
        }
        Ok(())
    }

    /// Records the hosts whose full list of containers has arrived. Shortly after a restart, the agent deletes stale
    /// kernel entries only for these hosts, because it cannot yet tell which entries of other hosts are stale.
    ///
    /// Call this before each write to the kernel. Otherwise a host could send its list and leave without being
    /// recorded, and its entries would stay for the rest of the start-up period.
    fn note_complete_hosts(&mut self, cluster: &Cluster) {
        if self.kernel.is_starting() {
            self.kernel.add_complete_hosts(cluster.complete_hosts());
        }
    }

    /// Updates the kernel's entries and the DNS names for all remote containers. Returns the networks of this host.
    fn write_all_remote(&mut self, cluster: &mut Cluster) -> Result<LocalNetworks, KernelError> {
        // Discard the pending changes of single endpoints, because this full update includes them.
        cluster.take_changes();
        self.note_complete_hosts(cluster);
        // Tell `kernel` which networks this agent certainly manages, so that it may restore their firewall rules.
        self.kernel.claimed_networks = cluster.claims().keys().copied().collect();
        let Update { networks, problems } = self.kernel.update(cluster.remote())?;
        self.failures = problems.into_iter().collect();

        let keeps = |vtep| self.kernel.keeps_stale_entries(vtep);
        let names_result = names::write_remote(&*self.names, &networks, cluster.remote(), &self.round_trips, keeps);
        self.note_failure(names_result);
        Ok(networks)
    }

    /// Writes the entries and names of only the changed remote containers. With thousands of containers, a full update
    /// takes a hundred times as long.
    pub(super) fn write_changed(&mut self, changes: &EndpointChanges, cluster: &Cluster) -> Result<(), KernelError> {
        self.note_complete_hosts(cluster);
        let mut failures = self.kernel.update_endpoints(changes, cluster.remote())?;
        let names_result =
            names::change_remote(&*self.names, &self.local, changes, cluster.remote(), &self.round_trips);
        if let Err(error) = names_result {
            failures.push(error.to_string());
        }
        for failure in failures {
            warn!("{failure}; the agent tries again within ten seconds");
        }

        if ingress::is_affected_by(&cluster.ingress_networks(), changes, cluster.remote()) {
            self.write_ingress(cluster);
        }
        Ok(())
    }

    /// Load-balances the ingress ports between all hosts' containers. Until all hosts are known, the old rules stay.
    pub(super) fn write_ingress(&mut self, cluster: &Cluster) {
        self.is_ingress_deferred = !cluster.knows_all_hosts();
        if !self.is_ingress_deferred {
            let written = self.ingress.write(&cluster.ingress_networks(), &self.local, cluster.remote(), &self.kernel);
            self.note_failure(written);
        }
    }

    /// Restores the firewall's check of VXLAN senders if the ruleset has changed. Also writes the ingress rules
    /// if they were deferred at the agent's start.
    pub(super) fn restore_firewall(&mut self, cluster: &Cluster) {
        self.failures.extend(self.kernel.restore_senders());
        if self.is_ingress_deferred {
            self.write_ingress(cluster);
        }
    }

    fn note_failure(&mut self, result: Result<(), KernelError>) {
        if let Err(error) = result {
            self.failures.insert(error.to_string());
        }
    }
}
