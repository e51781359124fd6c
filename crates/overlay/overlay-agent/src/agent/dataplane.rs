//! Synchronises this host with the cluster, in both directions:
//!
//! - It reads this host's containers, with their DNS names and published ports, and advertises them to the other hosts.
//! - It makes the containers of other hosts reachable from this host: it writes their FDB and neighbour entries to the
//!   kernel, and their names to the container DNS.
//!
//! It also updates the routing mesh.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use model::KernelError;
use system::log;

use crate::cluster::Cluster;
use crate::ingress::{self, MeshContext, RoutingMesh};
use crate::kernel::{OverlayTables, Update};
use crate::names::{self, NameFiles, RoundTrips};
use crate::networks::{EndpointChanges, EndpointDetails, LocalNetworks};
use crate::notifications::Received;

/// Selects whether [`Dataplane::update`] processes only recent changes, or all containers.
pub(super) enum UpdateScope<'a> {
    /// Process only the changes in these netlink notifications. If anything other than this host's containers has
    /// changed, fall back to a full update.
    Notified(&'a Received),
    /// Read all local containers from the kernel, and update the FDB entries, neighbour entries and DNS names of all
    /// remote containers.
    Full,
}

/// The state on this host that makes the overlays work: their FDB and neighbour entries (`kernel`), the containers' DNS
/// names (`names`), and the rules of the routing mesh (`ingress`).
pub(super) struct Dataplane {
    pub(super) kernel: OverlayTables,
    names: Box<dyn NameFiles>,
    pub(super) ingress: Box<dyn RoutingMesh>,
    /// This host's networks, as they were last advertised to the cluster.
    pub(super) local: LocalNetworks,
    /// The round-trip times to the other hosts. They are used to list the nearest containers first in DNS responses.
    pub(super) round_trips: RoundTrips,
    /// One error message for each change that has failed since the last full update.
    pub(super) failures: BTreeSet<String>,
    /// Whether writing the rules of the routing mesh is postponed, because the agent has just started and has not yet
    /// learned the containers of all other hosts.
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

    /// Reads this host's containers with their DNS names and published ports, and advertises any change to the cluster.
    pub(super) async fn update(&mut self, scope: UpdateScope<'_>, cluster: &mut Cluster) -> anyhow::Result<()> {
        let after_local_change = match scope {
            UpdateScope::Notified(received) => self.kernel.update_local(received, cluster.remote())?,
            UpdateScope::Full => None,
        };
        let mut networks = match after_local_change {
            Some(networks) => networks,
            None => self.write_all_remote(cluster)?,
        };

        let names_result = names::add_local(&*self.names, &mut networks, &self.local);
        if names_result.is_err() {
            keep_advertised(&self.local, &mut networks, |old, new| {
                new.names.clone_from(&old.names);
                new.set_readiness(old.readiness());
            });
        }
        self.note_failure(names_result);

        let ports_result = self.ingress.add_local(&mut networks, &mesh_context(cluster, &self.kernel));
        if ports_result.is_err() {
            keep_advertised(&self.local, &mut networks, |old, new| {
                new.ports.clone_from(&old.ports);
                new.set_readiness(new.readiness().max(old.readiness()));
            });
        }
        self.note_failure(ports_result);

        self.advertise(networks, cluster).await
    }

    /// Reads the published ports of this host's containers, and advertises any change to the other hosts. Then updates
    /// the rules of the routing mesh.
    pub(super) async fn update_ports(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let mut networks = self.local.clone();
        if let Err(error) = self.ingress.add_local(&mut networks, &mesh_context(cluster, &self.kernel)) {
            log::warn(format!("{error}; the agent tries again within ten seconds"));
            networks.clone_from(&self.local);
        }

        self.advertise(networks, cluster).await?;
        self.write_ingress(cluster);
        Ok(())
    }

    /// Preserves the routing mesh's open connections to containers on an unreachable host, so that they can resume if
    /// the host returns soon. `agent` is the address of that host's agent.
    ///
    /// Call this before the unreachable host is removed from `cluster`, while the host's containers are still known.
    pub(super) fn keep_connections(&mut self, agent: SocketAddr, cluster: &Cluster) {
        let Some(host) = cluster.members().others().find(|host| host.address == agent) else { return };
        for vni in cluster.ingress_networks().into_keys() {
            if let Some((announcement, remote)) = host.networks.get(&vni).zip(cluster.remote().get(&vni)) {
                self.ingress.begin_outage(vni, announcement.vtep, remote);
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

    /// Notes in `self.kernel` which other hosts have sent their complete list of containers since the agent started.
    ///
    /// A restarted agent finds FDB and neighbour entries in the kernel, and cannot yet tell which are stale. So it
    /// keeps the entries for each host until that host's complete list has arrived, or until a short grace period ends.
    ///
    /// Call this before each write to the kernel. A host that has left the cluster cannot be noted any more, so its
    /// entries would stay for the whole grace period.
    fn note_complete_hosts(&mut self, cluster: &Cluster) {
        if self.kernel.is_starting() {
            self.kernel.add_complete_hosts(cluster.complete_hosts());
        }
    }

    /// Updates the FDB entries, neighbour entries and DNS names of all remote containers. Returns this host's networks,
    /// as read from the kernel.
    fn write_all_remote(&mut self, cluster: &mut Cluster) -> Result<LocalNetworks, KernelError> {
        // Discard the pending changes of single endpoints, because this full update includes them.
        cluster.take_changes();
        self.note_complete_hosts(cluster);
        // After a firewall flush, the agent restores the rules that filter VXLAN packets by sender. It must skip the
        // overlays of other control planes, such as FRR. So list the agent's own overlays: the ones that ADD or
        // `cnm network create` has reported to it. Each has an entry in `cluster.claims()`.
        self.kernel.claimed_networks = cluster.claims().keys().copied().collect();
        let Update { networks, problems } = self.kernel.update(cluster.remote())?;
        self.failures = problems.into_iter().collect();
        cluster.agent_overlays = self.kernel.agent_overlays();

        let keeps = |vtep| self.kernel.keeps_stale_entries(vtep);
        let names_result = names::write_remote(&*self.names, &networks, cluster.remote(), &self.round_trips, keeps);
        self.note_failure(names_result);
        Ok(networks)
    }

    /// Updates the FDB entries, neighbour entries and DNS names of the remote containers in `changes`. With thousands
    /// of containers, this is a hundred times as fast as a full update.
    pub(super) fn write_changed(&mut self, changes: &EndpointChanges, cluster: &Cluster) -> Result<(), KernelError> {
        self.note_complete_hosts(cluster);
        let mut failures = self.kernel.update_endpoints(changes, cluster.remote())?;
        let names_result =
            names::change_remote(&*self.names, &self.local, changes, cluster.remote(), &self.round_trips);
        if let Err(error) = names_result {
            failures.push(error.to_string());
        }
        for failure in failures {
            log::warn(format!("{failure}; the agent tries again within ten seconds"));
        }

        if ingress::is_affected_by(&cluster.ingress_networks(), changes, cluster.remote()) {
            self.write_ingress(cluster);
        }
        Ok(())
    }

    /// Writes the rules of the routing mesh.
    pub(super) fn write_ingress(&mut self, cluster: &Cluster) {
        self.is_ingress_deferred = !cluster.knows_all_hosts();
        if !self.is_ingress_deferred {
            let written = self.ingress.write(&self.local, &mesh_context(cluster, &self.kernel));
            self.note_failure(written);
        }
    }

    /// Restores the firewall rules that accept VXLAN packets only from the overlay's hosts, if the ruleset has changed.
    /// Also writes the rules of the routing mesh, if that was postponed at the agent's start.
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

fn mesh_context<'a>(cluster: &'a Cluster, kernel: &'a OverlayTables) -> MeshContext<'a> {
    MeshContext { ingress: cluster.ingress_networks(), remote: cluster.remote(), kernel }
}

/// Calls `copy` with the `advertised` and the new endpoint of each container that is still connected. After a failed
/// read, this keeps the container's names or ports from disappearing on the other hosts.
fn keep_advertised(
    advertised: &LocalNetworks,
    networks: &mut LocalNetworks,
    copy: impl Fn(&EndpointDetails, &mut EndpointDetails),
) {
    for (vni, network) in networks {
        for (mac, new) in &mut network.endpoints {
            // The first name is the container's id. Another container may have got the same address and MAC.
            if let Some(old) = advertised.get(vni).and_then(|network| network.endpoints.get(mac))
                && old.names.first() == new.names.first()
            {
                copy(old, new);
            }
        }
    }
}
