//! Records the host's links, routes and sockets.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use ipnet::IpNet;
use linux::outside_address;
use linux::routing_table::RoutingTable;
use model::{Family, Link, Route};
use packet_trace::{Listener, Namespace, Protocol};

/// The sockets that wait for connections in one network namespace.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sockets(pub(crate) BTreeMap<Protocol, Vec<Listener>>);

impl Sockets {
    pub(super) fn read(namespace: &Namespace) -> Self {
        Self([Protocol::Tcp, Protocol::Udp].map(|protocol| (protocol, namespace.listeners(protocol))).into())
    }

    pub(crate) fn on_port(&self, port: u16, protocol: Protocol) -> impl Iterator<Item = &Listener> {
        self.of(protocol).iter().filter(move |listener| listener.address.port() == port)
    }

    pub(crate) fn of(&self, protocol: Protocol) -> &[Listener] {
        self.0.get(&protocol).map_or(&[], Vec::as_slice)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct HostRoute {
    pub(crate) dst: IpNet,
    /// The link index of each next hop. Never empty.
    pub(crate) links: Vec<u32>,
    /// The host's own address on that way.
    pub(crate) source: Option<IpAddr>,
    /// Whether the route delivers to the host itself.
    pub(crate) is_local: bool,
}

impl HostRoute {
    pub(crate) fn read(host: &Namespace, address: IpAddr) -> Result<Option<Self>, Error> {
        Ok(host.route_to(address)?.map(|route| Self {
            dst: route.dst,
            links: route.links,
            source: host.address_for(address),
            is_local: linux::is_own_address(address) == Ok(true),
        }))
    }
}

/// The network namespace in which the trace runs.
#[derive(Debug, Default)]
pub(crate) struct HostFacts {
    pub(crate) links: BTreeMap<u32, Link>,
    /// Each address with the index of its link.
    pub(crate) addresses: Vec<(u32, IpNet)>,
    /// Each resolved neighbour with the index of its link.
    pub(crate) neighbours: Vec<(u32, IpAddr)>,
    pub(crate) main_routes: Vec<Route>,
    /// The routes to the outside, to the containers, and to the addresses on the command line.
    pub(crate) routes: BTreeMap<IpAddr, HostRoute>,
    pub(crate) sockets: Sockets,
    /// Whether this is rootless podman's namespace instead of the real host's.
    pub(crate) is_rootless: bool,
}

impl HostFacts {
    pub(super) fn read(host: &Namespace, destinations: impl Iterator<Item = IpAddr>) -> Result<Self, Error> {
        let mut routes = BTreeMap::new();
        for address in destinations.chain(Family::BOTH.map(outside_address)) {
            // The lookup fails for an address family that the kernel lacks.
            if let Ok(Some(route)) = HostRoute::read(host, address) {
                routes.insert(address, route);
            }
        }
        Ok(Self {
            links: host.links.clone(),
            addresses: host.addresses.clone(),
            neighbours: host.neighbours()?,
            main_routes: RoutingTable::open()?.main_routes()?,
            routes,
            sockets: Sockets::read(host),
            is_rootless: is_rootless_podman(),
        })
    }

    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        address.is_loopback()
            || self.addresses.iter().any(|(_, own)| own.addr() == address)
            || self.routes.get(&address).is_some_and(|route| route.is_local)
    }

    /// Returns the address at which a container or the client should reach the host.
    pub(crate) fn address_for(&self, client: IpAddr) -> Option<IpAddr> {
        self.routes.get(&client)?.source
    }

    pub(crate) fn default_route(&self, family: Family) -> Option<&HostRoute> {
        self.routes.get(&outside_address(family))
    }
}
