//! Publishes the ports of containers on every host of their overlay, if the network has `ingress`.
//!
//! [`Ingress::add_local`] reads the ports of this host's containers, which the plugin `portmap` has published. The other hosts learn them
//! with the containers. [`Ingress::write`] makes this host send connections to the containers of all hosts: rules that choose one, and an
//! ingress address with a route for each container on another host.

mod addresses;
mod notifications;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use agent_protocol::Problem;
use ipnet::{IpNet, Ipv4Net};
use linux::Linux;
use model::errno::{EEXIST, ESRCH};
use model::{Change, Kernel as _, KernelError, LinkName, Mac, Netns, Route, is_ingress_address};
use netfilter::{HeldPort, HostFirewall, IngressPorts};

use crate::networks::{IngressPort, LocalNetwork, RemoteEndpoint, RemoteNetwork, Vni};
use crate::notifications::Notifications;
use addresses::{Target, assign};
use notifications::watch_ports;
use plan::Network;

/// How long after the start of the agent routes stay whose containers are not known: their hosts may not have answered yet.
const STALE_TIME: Duration = Duration::from_secs(60);

/// The networks with `ingress`, and the IPv4 ingress addresses of this host in each.
pub type IngressNetworks = BTreeMap<Vni, Option<Ipv4Net>>;

/// What this host does with connections to the ports of overlays.
pub struct Ingress {
    linux: Linux,
    firewall: HostFirewall,
    started: Instant,
    /// Opened with the first network that has `ingress`, because the kernel tells about each change of any rule.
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
    ///
    /// # Errors
    /// If no netlink socket can be opened.
    pub fn open() -> Result<Self, KernelError> {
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
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn watch(&mut self) -> io::Result<()> {
        if self.notifications.is_none() {
            self.notifications = Some(watch_ports()?);
        }
        Ok(())
    }

    /// Waits until a published port of this host has changed. Without a network that has `ingress`, it waits forever. Can be cancelled.
    ///
    /// # Errors
    /// If the socket cannot be read.
    pub async fn changed(&mut self) -> io::Result<()> {
        match &mut self.notifications {
            Some(notifications) => notifications.changed().await.map(drop),
            None => std::future::pending().await,
        }
    }

    /// What an administrator should correct.
    #[must_use]
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// Writes the published ports of this host's containers to `networks`. `bridge` returns the index of a network's bridge.
    ///
    /// # Errors
    /// If the kernel does not list them.
    pub fn add_local(
        &mut self,
        ingress: &IngressNetworks,
        networks: &mut BTreeMap<Vni, LocalNetwork>,
        bridge: impl Fn(Vni) -> Option<u32>,
    ) -> Result<(), KernelError> {
        if !networks.keys().any(|vni| ingress.contains_key(vni)) {
            return Ok(());
        }
        self.watch().map_err(|error| KernelError::io("receive changes of published ports", &error))?;
        self.held = self.firewall.held_ports()?;
        for (vni, network) in networks.iter_mut().filter(|(vni, _)| ingress.contains_key(vni)) {
            let device = self.device(bridge(*vni))?;
            let is_own = |port: &&HeldPort| port.ingress && device.as_ref() == Some(&port.device);
            let ports: Vec<&HeldPort> = self.held.iter().filter(is_own).collect();
            for endpoint in network.endpoints.values_mut() {
                let own = ports.iter().filter(|port| endpoint.addresses.contains(&port.target.ip()));
                endpoint.ports = own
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
    ///
    /// # Errors
    /// If the kernel refuses a change. The next call tries it again.
    pub fn write(
        &mut self,
        ingress: &IngressNetworks,
        local: &BTreeMap<Vni, LocalNetwork>,
        remote: &BTreeMap<Vni, RemoteNetwork>,
        bridge: impl Fn(Vni) -> Option<u32>,
    ) -> Result<(), KernelError> {
        let mut networks = Vec::new();
        for (&vni, local) in local.iter().filter(|(vni, _)| ingress.contains_key(vni)) {
            let (Some(link), Some(remote)) = (bridge(vni), remote.get(&vni)) else { continue };
            if let Some(device) = self.device(Some(link))? {
                networks.push(Network { vni, device, link, local, remote });
            }
        }
        if networks.is_empty() && self.is_cleared {
            return Ok(());
        }
        self.is_cleared = false;
        let mut existing: BTreeMap<Target, (IpAddr, Route)> = BTreeMap::new();
        for network in &networks {
            for route in self.linux.routes(Netns::Host, network.link)? {
                if let Some(gateway) = route.gateway.filter(|_| is_ingress_address(route.dst.addr())) {
                    existing.insert((network.vni, gateway), (route.dst.addr(), route));
                }
            }
        }
        let wanted: BTreeSet<Target> = networks.iter().flat_map(Network::remote_targets).collect();
        let subnets = ingress.iter().filter_map(|(vni, subnet)| Some((*vni, (*subnet)?))).collect();
        let known = existing.iter().map(|(target, (address, _))| (*target, *address)).collect();
        let addresses = assign(&known, &wanted, &subnets);
        // Routes come before the rules that need them, and go after them.
        let link_of = |vni: Vni| networks.iter().find(|network| network.vni == vni).map(|network| network.link);
        let new = addresses.iter().filter(|(target, address)| known.get(*target) != Some(*address));
        let new = new.filter_map(|((vni, gateway), address)| {
            Some(Change::AddRoute(Route { link: link_of(*vni)?, ..Route::new(IpNet::from(*address), Some(*gateway)) }))
        });
        self.apply(&new.collect::<Vec<_>>(), EEXIST)?;
        let (ports, problems) = plan::ports(&networks, &addresses, &self.held);
        let devices: BTreeSet<&str> = ports.values().map(|port| port.device.as_str()).collect();
        let earlier = std::mem::take(&mut self.written);
        self.firewall.set_ingress_hosts(&plan::hosts(&networks))?;
        self.firewall.set_ingress_ports(&earlier, &ports)?;
        for device in devices {
            // Answers to 127.0.0.1 arrive at the bridge, and the kernel drops them otherwise. `portmap` does the same.
            let key = format!("net/ipv4/conf/{device}/route_localnet");
            if self.linux.sysctl(Netns::Host, &key)?.as_deref() == Some("0") {
                self.linux.set_sysctl(Netns::Host, &key, "1")?;
            }
        }
        self.problems = problems;
        self.written = ports;
        self.is_cleared = networks.is_empty();
        let is_starting = self.started.elapsed() < STALE_TIME;
        let stale = existing.into_iter().filter(|(target, (address, _))| match addresses.get(target) {
            Some(new) => new != address,
            None => !is_starting,
        });
        self.apply(&stale.map(|(_, (_, route))| Change::DeleteRoute(route)).collect::<Vec<_>>(), ESRCH)
    }

    /// Makes changes of the host. The error `ignored` means that one was made already.
    fn apply(&mut self, changes: &[Change], ignored: i32) -> Result<(), KernelError> {
        let answers = self.linux.apply(Netns::Host, changes).into_iter();
        answers.filter(|answer| !matches!(answer, Err(error) if error.errno == ignored)).collect()
    }
}

/// Whether changed endpoints of other hosts can change what [`Ingress::write`] writes. `earlier` are their values before.
pub(crate) fn is_concerned(
    ingress: &IngressNetworks,
    earlier: &BTreeMap<(Vni, Mac), Option<RemoteEndpoint>>,
    remote: &BTreeMap<Vni, RemoteNetwork>,
) -> bool {
    // Gateways have no names.
    let matters = |endpoint: &RemoteEndpoint| !endpoint.ports.is_empty() || endpoint.names.is_empty();
    earlier.iter().filter(|((vni, _), _)| ingress.contains_key(vni)).any(|((vni, mac), earlier)| {
        let new = remote.get(vni).and_then(|network| network.endpoints.get(mac));
        earlier.iter().chain(new).any(matters)
    })
}
