//! The routing mesh: publishes the ports of containers on every host of their overlay, if the network has `ingress`.
//!
//! [`Ingress::add_local`] reads the ports of this host's containers, which the plugin `portmap` has published. The
//! other hosts learn them with the containers. [`Ingress::write`] makes this host send connections to the containers of
//! all hosts: rules that choose one, and an ingress address with a route for each container on another host.

mod addresses;
mod notifications;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Instant;

use agent_protocol::Problem;
use ipnet::IpNet;
use linux::Linux;
use model::errno::{EEXIST, ESRCH};
use model::{Change, Kernel as _, KernelError, LinkName, Netns, Route, is_ingress_address};
use netfilter::{HeldPort, HostFirewall, IngressPorts};

use crate::clock::STALE_TIME;
use crate::kernel::OverlayTables;
use crate::networks::{EndpointChanges, IngressNetworks, IngressPort, LocalNetworks, RemoteNetworks};
use crate::notifications::Notifications;
use addresses::{Target, assign};
use notifications::watch_ports;
use plan::IngressNetwork;

/// What this host does with connections to the ports of overlays.
pub(crate) struct Ingress {
    linux: Linux,
    firewall: HostFirewall,
    started: Instant,
    /// Opened with the first network that has `ingress`, because the kernel reports each change of any rule.
    notifications: Option<Notifications>,
    /// The published ports of this host's containers.
    held: Vec<HeldPort>,
    /// The ports as they were last written. Empty if they are unknown.
    written: IngressPorts,
    /// Whether the kernel is known to have no ports and no hosts.
    is_cleared: bool,
    problems: Vec<Problem>,
}

impl Ingress {
    /// Opens the kernel of the current network namespace.
    pub(crate) fn open() -> Result<Self, KernelError> {
        Ok(Self {
            linux: Linux::open(None)?,
            firewall: HostFirewall::new(linux::is_own_address),
            started: Instant::now(),
            notifications: None,
            held: Vec::new(),
            written: IngressPorts::new(),
            is_cleared: false,
            problems: Vec::new(),
        })
    }

    /// Begins to receive changes of published ports.
    pub(crate) fn watch(&mut self) -> Result<(), KernelError> {
        if self.notifications.is_none() {
            let notifications =
                watch_ports().map_err(|error| KernelError::io("receive changes of published ports", &error));
            self.notifications = Some(notifications?);
        }
        Ok(())
    }

    /// Waits until a published port of this host has changed. Without a network that has `ingress`, it waits forever.
    /// Can be cancelled.
    pub(crate) async fn changed(&mut self) -> io::Result<()> {
        match &mut self.notifications {
            Some(notifications) => notifications.changed().await.map(drop),
            None => std::future::pending().await,
        }
    }

    /// What an administrator should correct.
    pub(crate) fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// Writes the published ports of this host's containers to `networks`.
    pub(crate) fn add_local(
        &mut self,
        ingress: &IngressNetworks,
        networks: &mut LocalNetworks,
        kernel: &OverlayTables,
    ) -> Result<(), KernelError> {
        if !networks.keys().any(|vni| ingress.contains_key(vni)) {
            return Ok(());
        }
        self.watch()?;
        self.held = self.firewall.held_ports()?;

        for (vni, network) in networks.iter_mut().filter(|(vni, _)| ingress.contains_key(vni)) {
            let device = self.device(kernel.bridge(*vni))?;
            let ports: Vec<&HeldPort> =
                self.held.iter().filter(|port| port.ingress && device.as_ref() == Some(&port.device)).collect();
            for endpoint in network.endpoints.values_mut() {
                let published = ports.iter().filter(|port| endpoint.addresses.contains(&port.target.ip()));
                endpoint.ports = published
                    .map(|port| IngressPort { protocol: port.protocol.number(), port: port.port, target: port.target })
                    .collect();
            }
        }
        Ok(())
    }

    /// The name of a link.
    fn device(&mut self, link: Option<u32>) -> Result<Option<String>, KernelError> {
        let Some(link) = link else { return Ok(None) };
        Ok(self.linux.link(Netns::Host, &LinkName::Index(link))?.map(|link| link.name))
    }

    /// Sends connections to the containers of `local` and `remote`.
    pub(crate) fn write(
        &mut self,
        ingress: &IngressNetworks,
        local: &LocalNetworks,
        remote: &RemoteNetworks,
        kernel: &OverlayTables,
    ) -> Result<(), KernelError> {
        let mut networks = Vec::new();
        for (&vni, local) in local.iter().filter(|(vni, _)| ingress.contains_key(vni)) {
            let (Some(link), Some(remote)) = (kernel.bridge(vni), remote.get(&vni)) else { continue };
            if let Some(device) = self.device(Some(link))? {
                networks.push(IngressNetwork { vni, device, link, local, remote });
            }
        }
        if networks.is_empty() && self.is_cleared {
            return Ok(());
        }
        self.is_cleared = false;

        let routes = self.read_routes(&networks)?;
        let existing = routes.iter().map(|(target, route)| (*target, route.dst.addr())).collect();
        let targets: BTreeSet<Target> = networks.iter().flat_map(IngressNetwork::remote_targets).collect();
        let addresses = assign(&existing, &targets, ingress);

        // Routes come before the rules that need them, and go after them.
        let new = addresses.iter().filter(|(target, address)| existing.get(*target) != Some(*address));
        let new = new.filter_map(|((vni, gateway), address)| {
            let link = kernel.bridge(*vni)?;
            Some(Change::AddRoute(Route { link, ..Route::new(IpNet::from(*address), Some(*gateway)) }))
        });
        self.apply(&new.collect::<Vec<_>>(), EEXIST)?;

        self.write_rules(&networks, &addresses)?;

        // After a start, routes to unknown containers stay: their hosts may not have answered yet.
        let is_starting = self.started.elapsed() < STALE_TIME;
        let stale = routes.into_iter().filter(|(target, route)| match addresses.get(target) {
            Some(address) => *address != route.dst.addr(),
            None => !is_starting,
        });
        self.apply(&stale.map(|(_, route)| Change::DeleteRoute(route)).collect::<Vec<_>>(), ESRCH)
    }

    /// The routes from ingress addresses to containers on other hosts.
    fn read_routes(&mut self, networks: &[IngressNetwork<'_>]) -> Result<BTreeMap<Target, Route>, KernelError> {
        let mut routes = BTreeMap::new();
        for network in networks {
            for route in self.linux.routes(Netns::Host, network.link)? {
                if let Some(gateway) = route.gateway.filter(|_| is_ingress_address(route.dst.addr())) {
                    routes.insert((network.vni, gateway), route);
                }
            }
        }
        Ok(routes)
    }

    /// Writes the rules that choose a container for each connection.
    fn write_rules(
        &mut self,
        networks: &[IngressNetwork<'_>],
        addresses: &BTreeMap<Target, IpAddr>,
    ) -> Result<(), KernelError> {
        let (ports, problems) = plan::ports(networks, addresses, &self.held);
        let previous = std::mem::take(&mut self.written);
        self.firewall.set_ingress_hosts(&plan::hosts(networks))?;
        self.firewall.set_ingress_ports(&previous, &ports)?;

        for device in ports.values().map(|port| port.device.as_str()).collect::<BTreeSet<_>>() {
            // Answers to 127.0.0.1 arrive at the bridge, and the kernel drops them otherwise. `portmap` does the same.
            let key = format!("net/ipv4/conf/{device}/route_localnet");
            if self.linux.sysctl(Netns::Host, &key)?.as_deref() == Some("0") {
                self.linux.set_sysctl(Netns::Host, &key, "1")?;
            }
        }

        (self.written, self.problems, self.is_cleared) = (ports, problems, networks.is_empty());
        Ok(())
    }

    /// Makes changes of the host. The error `ignored` means that one was made already.
    fn apply(&mut self, changes: &[Change], ignored: i32) -> Result<(), KernelError> {
        let answers = self.linux.apply(Netns::Host, changes).into_iter();
        answers.filter(|answer| !matches!(answer, Err(error) if error.errno == ignored)).collect()
    }
}

/// Whether changed endpoints of other hosts can change what [`Ingress::write`] writes.
pub(crate) fn is_concerned(ingress: &IngressNetworks, changes: &EndpointChanges, remote: &RemoteNetworks) -> bool {
    changes.iter().filter(|((vni, _), _)| ingress.contains_key(vni)).any(|((vni, mac), previous)| {
        let new = remote.get(vni).and_then(|network| network.endpoints.get(mac));
        previous.iter().chain(new).any(|remote| !remote.endpoint.ports.is_empty() || remote.endpoint.is_gateway())
    })
}
