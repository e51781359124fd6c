//! Keeps this host and the cluster in step: reads this host's containers with their names and ports, and writes those
//! of the other hosts.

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

/// The forwarding tables, the container DNS and the ingress rules of this host.
pub(super) struct Dataplane {
    pub(super) kernel: OverlayTables,
    names: Box<dyn NameFiles>,
    pub(super) ingress: Box<dyn RoutingMesh>,
    /// This host's networks, as the cluster knows them.
    pub(super) local: LocalNetworks,
    pub(super) round_trips: RoundTrips,
    /// The changes that failed since everything was last compared, one sentence each.
    pub(super) failures: BTreeSet<String>,
    /// Whether the ingress rules are not written yet, because not all hosts have answered after the start.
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

    /// Advertises what is new on this host. Also writes the containers of the other hosts, unless the notifications in
    /// `received` say that only containers of this host have changed.
    pub(super) async fn update(&mut self, received: Option<&Received>, cluster: &mut Cluster) -> anyhow::Result<()> {
        let updated = match received {
            Some(received) => self.kernel.update_local(received, cluster.remote())?,
            None => None,
        };
        let mut networks = match updated {
            Some(networks) => networks,
            None => self.write_all_remote(cluster)?,
        };

        let named = names::add_local(&*self.names, &mut networks);
        self.note_failure(named);
        let ported = self.ingress.add_local(&cluster.ingress_networks(), &mut networks, cluster.remote(), &self.kernel);
        self.note_failure(ported);

        self.publish(networks, cluster).await
    }

    /// Advertises the ports that this host's containers have published.
    pub(super) async fn update_ports(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let mut networks = self.local.clone();
        if let Err(error) =
            self.ingress.add_local(&cluster.ingress_networks(), &mut networks, cluster.remote(), &self.kernel)
        {
            warn!("{error}; the agent tries it again within ten seconds");
        }

        self.publish(networks, cluster).await?;
        self.write_ingress(cluster);
        Ok(())
    }

    /// Takes out the container behind some links. Returns the networks in which it has ingress ports.
    pub(super) fn drain(&mut self, links: &[String]) -> Result<BTreeSet<String>, KernelError> {
        self.ingress.drain(links, &self.local, &self.kernel)
    }

    /// Lets the ingress connections to a host wait for it. Call it before the cluster forgets the host.
    pub(super) fn keep_connections(&mut self, agent: SocketAddr, cluster: &Cluster) {
        let Some(host) = cluster.members().others().find(|host| host.address == agent) else { return };
        for vni in cluster.ingress_networks().into_keys() {
            if let Some((record, remote)) = host.networks.get(&vni).zip(cluster.remote().get(&vni)) {
                self.ingress.begin_outage(vni, record.vtep, remote);
            }
        }
    }

    async fn publish(&mut self, networks: LocalNetworks, cluster: &mut Cluster) -> anyhow::Result<()> {
        if networks != self.local {
            self.local = networks;
            cluster.publish(&self.local).await?;
        }
        Ok(())
    }

    /// Records the hosts whose containers are all known. Call it before each write: otherwise, the entries of a host
    /// that then leaves would count as those of a previous process, and stay.
    fn note_complete_hosts(&mut self, cluster: &Cluster) {
        if self.kernel.is_starting() {
            self.kernel.add_complete_hosts(cluster.complete_hosts());
        }
    }

    /// Compares the kernel and the names with the containers of the other hosts. Returns the networks of this host.
    fn write_all_remote(&mut self, cluster: &mut Cluster) -> Result<LocalNetworks, KernelError> {
        cluster.take_changes();
        self.note_complete_hosts(cluster);
        let Update { networks, problems } = self.kernel.update(cluster.remote())?;
        self.failures = problems.into_iter().collect();

        let keeps = |vtep| self.kernel.keeps_stale_entries(vtep);
        let named = names::write_remote(&*self.names, &networks, cluster.remote(), &self.round_trips, keeps);
        self.note_failure(named);
        Ok(networks)
    }

    /// Writes changed containers of other hosts. With thousands of containers, a full update takes a hundred times as
    /// long.
    pub(super) fn write_changed(&mut self, changes: &EndpointChanges, cluster: &Cluster) -> Result<(), KernelError> {
        self.note_complete_hosts(cluster);
        let mut failures = self.kernel.update_endpoints(changes, cluster.remote())?;
        let named = names::change_remote(&*self.names, &self.local, changes, cluster.remote(), &self.round_trips);
        if let Err(error) = named {
            failures.push(error.to_string());
        }
        for failure in failures {
            warn!("{failure}; the agent tries it again within ten seconds");
        }

        if ingress::is_concerned(&cluster.ingress_networks(), changes, cluster.remote()) {
            self.write_ingress(cluster);
        }
        Ok(())
    }

    /// Load-balances the ingress ports between the containers of all hosts. Until all are known, the old rules stay.
    pub(super) fn write_ingress(&mut self, cluster: &Cluster) {
        self.is_ingress_deferred = !cluster.knows_all_hosts();
        if !self.is_ingress_deferred {
            let written = self.ingress.write(&cluster.ingress_networks(), &self.local, cluster.remote(), &self.kernel);
            self.note_failure(written);
        }
    }

    /// Writes the firewall rules that are lost or deferred.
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
