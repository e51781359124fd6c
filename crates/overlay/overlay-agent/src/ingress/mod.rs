//! The routing mesh of the overlays with the option `ingress`. The module `addresses` explains how the replies return.
//!
//! [`RoutingMesh::add_local`] reads the ports that the plugin `portmap` has published for this host's containers. The
//! agent advertises these ports to the other hosts. [`RoutingMesh::write`] then writes the load-balancing rules and
//! routes for the containers of all hosts.

mod addresses;
mod notifications;
mod outages;
mod plan;
mod probes;
mod servers;
mod unready;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use async_trait::async_trait;
use ipnet::IpNet;
use linux::Linux;
use model::errno::{EEXIST, ESRCH};
use model::{
    Change, Kernel as _, KernelError, LinkName, Netns, Problem, Protocol, ReadinessCauses, Route, is_ingress_address,
};
use netfilter::{HeldPort, HostFirewall, IngressPorts};
use tokio::time::Instant;

use self::servers::Servers;
use crate::clock::RESTART_GRACE_PERIOD;
use crate::kernel::OverlayTables;
use crate::networks::{
    EndpointChanges, IngressNetworks, IngressPort, LocalNetworks, RemoteNetwork, RemoteNetworks, Vni,
};
use addresses::{ContainerAddress, assign};
use notifications::PortChanges;
use outages::Outages;
use plan::IngressNetwork;
use probes::Probes;
use unready::{UnreadyLinks, container_addresses};

/// What the routing mesh needs to know besides this host's containers. Each field is looked up by an overlay's VNI.
pub(crate) struct MeshContext<'a> {
    /// The overlays with the option `ingress`, each with this host's range of ingress addresses.
    pub(crate) ingress: IngressNetworks,
    /// The other hosts' containers.
    pub(crate) remote: &'a RemoteNetworks,
    /// Finds an overlay's bridge on this host.
    pub(crate) kernel: &'a OverlayTables,
}

/// The routing mesh of a host. Tests that simulate a cluster use an implementation that does nothing.
#[async_trait(?Send)]
pub(crate) trait RoutingMesh {
    /// Subscribes to the kernel's nftables notifications, so that [`RoutingMesh::changed`] notices when a port is
    /// published or unpublished on this host.
    fn watch(&mut self) -> Result<(), KernelError>;

    /// Waits until a published port of this host has changed. Without a network that has `ingress`, it waits forever.
    /// Cancel safe.
    async fn changed(&mut self) -> io::Result<()>;

    /// Returns the current problems: port conflicts, and health checks that the host's firewall blocks.
    fn problems(&self) -> Vec<Problem>;

    /// Runs the health checks of the published TCP ports of this host's containers. Returns whether any port has opened
    /// or closed.
    fn probe(&mut self) -> bool;

    /// Lets `change` set why the load balancing should avoid a container. `names` are the container's host-side veths.
    ///
    /// Returns the networks in which the container publishes ports through the routing mesh.
    fn change_readiness(
        &mut self,
        names: &[String],
        change: &dyn Fn(&mut ReadinessCauses),
        local: &LocalNetworks,
        kernel: &OverlayTables,
    ) -> Result<BTreeSet<String>, KernelError>;

    /// Adds the published ports of this host's containers to `networks`. Also sets `closed` on each port that fails its
    /// health check, and applies [`RoutingMesh::change_readiness`].
    fn add_local(&mut self, networks: &mut LocalNetworks, context: &MeshContext<'_>) -> Result<(), KernelError>;

    /// Writes the rules and routes that load-balance connections between the containers in `local` and on other hosts.
    fn write(&mut self, local: &LocalNetworks, context: &MeshContext<'_>) -> Result<(), KernelError>;

    /// Keeps the open connections to the containers of a failed host for a while, in case the host returns. `vtep` is
    /// the host's tunnel address.
    ///
    /// This method saves a copy of the host's containers, which it takes from `remote`. So call it while `remote` still
    /// lists them.
    fn begin_outage(&mut self, vni: Vni, vtep: IpAddr, remote: &RemoteNetwork);
}

/// The routing mesh in the kernel.
pub(crate) struct Ingress {
    linux: Linux,
    firewall: HostFirewall,
    started: Instant,
    /// The subscription to nftables changes. It is `None` until this host has a network with the option `ingress`,
    /// because subscribing is costly: the kernel then reports every change of every rule.
    notifications: Option<PortChanges>,
    /// The published ports of this host's containers.
    local_ports: Vec<HeldPort>,
    /// The nftables generation id at the time when `local_ports` was read. Every nftables transaction changes this id.
    /// So while the kernel reports the same id, the agent need not list thousands of ports again.
    local_ports_generation: Option<u32>,
    /// The nftables generation id at the start of the last update of `balanced_ports`.
    balanced_ports_generation: Option<u32>,
    probes: Probes,
    servers: Servers,
    unready: UnreadyLinks,
    outages: Outages,
    /// The load-balanced ports and their target containers, as last written to nftables. Empty before the first write,
    /// and after a write has failed.
    balanced_ports: IngressPorts,
    /// Whether all of the routing mesh's nftables entries are known to be deleted, so that the clean-up can be skipped.
    is_cleared: bool,
    /// The port conflicts that were found when the load-balancing rules were last written.
    problems: Vec<Problem>,
}

#[async_trait(?Send)]
impl RoutingMesh for Ingress {
    fn watch(&mut self) -> Result<(), KernelError> {
        if self.notifications.is_none() {
            let failed = |error| KernelError::io("receive changes of published ports", &error);
            self.notifications = Some(PortChanges::subscribe().map_err(failed)?);
        }
        Ok(())
    }

    async fn changed(&mut self) -> io::Result<()> {
        match &mut self.notifications {
            Some(notifications) => notifications.next().await.inspect(|()| self.local_ports_generation = None),
            None => std::future::pending().await,
        }
    }

    fn problems(&self) -> Vec<Problem> {
        self.problems.iter().cloned().chain(self.probes.problems()).chain(self.servers.problems()).collect()
    }

    fn probe(&mut self) -> bool {
        self.probes.probe_all()
    }

    fn change_readiness(
        &mut self,
        names: &[String],
        change: &dyn Fn(&mut ReadinessCauses),
        local: &LocalNetworks,
        kernel: &OverlayTables,
    ) -> Result<BTreeSet<String>, KernelError> {
        let mut links = Vec::new();
        let mut networks = BTreeSet::new();
        for name in names {
            let Some(link) = self.linux.link(Netns::Host, &LinkName::Name(name.clone()))? else { continue };
            let Some((_, network)) = local.iter().find(|(vni, _)| kernel.bridge(**vni) == Some(link.master)) else {
                continue;
            };

            let addresses = BTreeSet::from_iter(container_addresses(&link));
            let device = self.link_name(Some(link.master))?;
            // Refresh `local_ports`, which may lack ports that `portmap` has only just published for this container.
            self.read_local_ports()?;
            if self.ingress_ports(device.as_deref()).any(|port| addresses.contains(&(link.master, port.target.ip()))) {
                networks.insert(network.definition.name.clone());
            }
            links.push(link.index);
        }
        self.unready.change(&links, change)?;
        Ok(networks)
    }

    fn add_local(&mut self, networks: &mut LocalNetworks, context: &MeshContext<'_>) -> Result<(), KernelError> {
        let MeshContext { ingress, kernel, .. } = context;
        if !networks.keys().any(|vni| ingress.contains_key(vni)) {
            return self.add_readiness(networks, kernel);
        }
        self.watch()?;
        self.read_local_ports()?;

        for (vni, network) in networks.iter_mut().filter(|(vni, _)| ingress.contains_key(vni)) {
            let device = self.link_name(kernel.bridge(*vni))?;
            let mut by_address: BTreeMap<IpAddr, Vec<IngressPort>> = BTreeMap::new();
            for &HeldPort { protocol, port, target, .. } in self.ingress_ports(device.as_deref()) {
                let port = IngressPort { protocol: protocol.number(), port, target, closed: false };
                by_address.entry(target.ip()).or_default().push(port);
            }
            for endpoint in network.endpoints.values_mut() {
                let ports = endpoint.addresses.iter().filter_map(|address| by_address.get(address));
                endpoint.ports = ports.flatten().copied().collect();
            }
        }

        let selected = self.select_networks(networks, context)?;
        self.probes.set_targets(plan::probe_targets(&selected));
        self.add_readiness(networks, kernel)
    }

    fn write(&mut self, local: &LocalNetworks, context: &MeshContext<'_>) -> Result<(), KernelError> {
        let networks = self.select_networks(local, context)?;
        self.probes.set_targets(plan::probe_targets(&networks));
        if networks.is_empty() && self.is_cleared {
            return Ok(());
        }
        self.is_cleared = false;

        // Assign an ingress address to each remote container with published ports. The routes in the kernel show the
        // existing assignments, which are kept if possible.
        let routes = self.read_routes(&networks)?;
        let existing = routes.iter().map(|(target, route)| (*target, route.dst.addr())).collect();
        let targets: BTreeSet<ContainerAddress> = networks.iter().flat_map(IngressNetwork::remote_targets).collect();
        let addresses = assign(&existing, &targets, &context.ingress);

        // The load-balancing rules DNAT connections to ingress addresses, and each of these addresses needs its route.
        // So first add the new routes, then write the rules, and delete the stale routes last.
        let new = addresses.iter().filter(|(target, address)| existing.get(*target) != Some(*address));
        let new = new.filter_map(|((vni, gateway), address)| {
            let link = context.kernel.bridge(*vni)?;
            Some(Change::AddRoute(Route { link, ..Route::new(IpNet::from(*address), Some(*gateway)) }))
        });
        self.apply(&new.collect::<Vec<_>>(), EEXIST)?;

        self.write_rules(&networks, &addresses)?;

        // Delete the route to a container's ingress address in two cases:
        // - The container has got a different ingress address.
        // - No host advertises the container. An agent that has only just started keeps such a route, because the
        //   gossip from the container's host may not have arrived yet.
        let is_starting = self.started.elapsed() < RESTART_GRACE_PERIOD;
        let stale = routes.into_iter().filter(|(target, route)| match addresses.get(target) {
            Some(address) => *address != route.dst.addr(),
            None => !is_starting,
        });
        self.apply(&stale.map(|(_, route)| Change::DeleteRoute(route)).collect::<Vec<_>>(), ESRCH)
    }

    fn begin_outage(&mut self, vni: Vni, vtep: IpAddr, remote: &RemoteNetwork) {
        self.outages.begin(vni, vtep, remote);
    }
}

impl Ingress {
    /// Opens the netlink sockets in the current network namespace. `drained_path` is the file in which
    /// [`RoutingMesh::change_readiness`] saves the drained containers, and `servers_path` the file of [`Servers`].
    pub(crate) fn open(drained_path: PathBuf, servers_path: PathBuf) -> Result<Self, KernelError> {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        // If the ports cannot be listed, all count as new, so that no server loses its address.
        let servers = Servers::open(servers_path, firewall.ingress_ports().unwrap_or_default());
        Ok(Self {
            linux: Linux::open(None)?,
            firewall,
            servers,
            started: Instant::now(),
            notifications: None,
            local_ports: Vec::new(),
            local_ports_generation: None,
            balanced_ports_generation: None,
            probes: Probes::default(),
            unready: UnreadyLinks::open(drained_path)?,
            outages: Outages::default(),
            balanced_ports: IngressPorts::new(),
            is_cleared: false,
            problems: Vec::new(),
        })
    }

    /// Marks the ports and containers that the load balancing should avoid.
    fn add_readiness(&mut self, networks: &mut LocalNetworks, kernel: &OverlayTables) -> Result<(), KernelError> {
        let unready = self.unready.by_address(&mut self.linux)?;
        for (vni, network) in networks {
            let Some(link) = kernel.bridge(*vni) else { continue };
            for endpoint in network.endpoints.values_mut() {
                if let Some(readiness) = endpoint.addresses.iter().find_map(|address| unready.get(&(link, *address))) {
                    endpoint.set_readiness(endpoint.readiness().max(*readiness));
                }
                let ports = endpoint.ports.iter().map(|port| {
                    let closed = port.protocol == Protocol::Tcp.number() && self.probes.is_closed(link, port.target);
                    IngressPort { closed, ..*port }
                });
                endpoint.ports = ports.collect();
            }
        }
        Ok(())
    }

    fn read_local_ports(&mut self) -> Result<(), KernelError> {
        let generation = self.firewall.generation().ok();
        if generation.is_none() || generation != self.local_ports_generation {
            self.local_ports = self.firewall.held_ports()?;
            self.local_ports_generation = generation;
        }
        Ok(())
    }

    /// Returns the ports that the containers on the bridge `device` publish on all hosts.
    fn ingress_ports(&self, device: Option<&str>) -> impl Iterator<Item = &HeldPort> {
        self.local_ports.iter().filter(move |port| port.ingress && device == Some(&port.device))
    }

    /// Returns the networks for which this host can run the routing mesh: those that have the option `ingress`, a
    /// bridge on this host, and an entry in `context.remote`.
    fn select_networks<'a>(
        &mut self,
        local: &'a LocalNetworks,
        context: &MeshContext<'a>,
    ) -> Result<Vec<IngressNetwork<'a>>, KernelError> {
        let mut networks = Vec::new();
        for (&vni, local) in local.iter().filter(|(vni, _)| context.ingress.contains_key(vni)) {
            let (Some(link), Some(remote)) = (context.kernel.bridge(vni), context.remote.get(&vni)) else { continue };
            if let Some(device) = self.link_name(Some(link))? {
                let unreachable = self.outages.unreachable(vni, remote);
                networks.push(IngressNetwork { vni, device, link, local, remote, unreachable });
            }
        }
        Ok(networks)
    }

    fn link_name(&mut self, link: Option<u32>) -> Result<Option<String>, KernelError> {
        let Some(link) = link else { return Ok(None) };
        Ok(self.linux.link(Netns::Host, &LinkName::Index(link))?.map(|link| link.name))
    }

    /// Reads the routing mesh's routes from the kernel. Each has the form `<ingress address> via <real address>`.
    ///
    /// The result's keys are the containers' VNIs and real addresses.
    fn read_routes(
        &mut self,
        networks: &[IngressNetwork<'_>],
    ) -> Result<BTreeMap<ContainerAddress, Route>, KernelError> {
        let mut routes = BTreeMap::new();
        for network in networks {
            for route in self.linux.routes(Netns::Host, network.link)? {
                if let Some(gateway) = route.gateway
                    && is_ingress_address(route.dst.addr())
                {
                    routes.insert((network.vni, gateway), route);
                }
            }
        }
        Ok(routes)
    }

    /// Writes the nftables rules that choose a container for each connection.
    fn write_rules(
        &mut self,
        networks: &[IngressNetwork<'_>],
        addresses: &BTreeMap<ContainerAddress, IpAddr>,
    ) -> Result<(), KernelError> {
        let (mut ports, problems) = plan::ports(networks, addresses, &self.local_ports);
        self.servers.exempt(&mut ports, &self.local_ports.iter().map(|held| (held.protocol, held.port)).collect())?;
        self.firewall.set_ingress_hosts(&plan::hosts(networks))?;

        let generation = self.firewall.generation().ok();
        // The write is skipped if the ports and the nftables generation are the same as in the last call. `take` clears
        // the saved generation until the write has succeeded, so that the next call retries a failed write.
        let previous_generation = self.balanced_ports_generation.take();
        if ports != self.balanced_ports || previous_generation != generation {
            let previous = std::mem::take(&mut self.balanced_ports);
            self.firewall.set_ingress_ports(&previous, &ports)?;
        }
        self.balanced_ports_generation = generation;

        for device in ports.values().map(|port| port.device.as_str()).collect::<BTreeSet<_>>() {
            // Enable `route_localnet` on the bridge, as `portmap` does. Without it, a client on this host could not
            // connect through 127.0.0.1, because the kernel would drop the replies that arrive at the bridge.
            let key = format!("net/ipv4/conf/{device}/route_localnet");
            if self.linux.sysctl(Netns::Host, &key)?.as_deref() == Some("0") {
                self.linux.set_sysctl(Netns::Host, &key, "1")?;
            }
        }

        self.balanced_ports = ports;
        self.problems = problems;
        self.is_cleared = networks.is_empty();
        Ok(())
    }

    /// Applies changes in the host's namespace. `ignored_errno` counts as success: it means that the change was
    /// made already.
    fn apply(&mut self, changes: &[Change], ignored_errno: i32) -> Result<(), KernelError> {
        let answers = self.linux.apply(Netns::Host, changes).into_iter();
        answers.filter(|answer| !matches!(answer, Err(error) if error.errno == ignored_errno)).collect()
    }
}

/// Whether `changes` require rewriting the routing mesh. That is the case if one of these endpoints has changed in a
/// network with `ingress`:
///
/// - a container with published ports;
/// - another host's gateway interface, because replies to load-balanced connections are sent to its MAC address.
pub(crate) fn is_affected_by(ingress: &IngressNetworks, changes: &EndpointChanges, remote: &RemoteNetworks) -> bool {
    changes.iter().filter(|((vni, _), _)| ingress.contains_key(vni)).any(|((vni, mac), previous)| {
        let new = remote.get(vni).and_then(|network| network.endpoints.get(mac));
        previous.iter().chain(new).any(|remote| !remote.endpoint.ports.is_empty() || remote.endpoint.is_gateway())
    })
}
