//! The networks that the steps use.

use std::net::Ipv4Addr;

/// The other machines of the hosts' LAN. The router is also the DNS server, and has the servers that containers reach.
pub(crate) const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 1, 2, 1);
pub(crate) const STATION: Ipv4Addr = Ipv4Addr::new(10, 1, 2, 20);
/// The router's TCP ports.
pub(crate) const ROUTER_PORTS: [u16; 2] = [7001, 7002];
/// The only name that the router's DNS server knows. It has the router's address.
pub(crate) const EXTERNAL_NAME: &str = "www.example";

/// The directory of the reference plugins on the hosts.
pub(crate) const REFERENCE_PLUGINS: &str = "/srv/reference";

/// Returns the address of the host with this index.
pub(crate) const fn host_address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 1, 2, 11 + host as u8)
}

/// What connects a network's containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Driver {
    Bridge,
    Overlay,
    Macvlan,
    /// podman's own driver, with aardvark-dns and `isolate=true`, like a network of Compose.
    Podman,
    /// podman's default network, which has no container DNS.
    PodmanDefault,
    /// cnitool with cnm's plugins.
    Cnitool,
    /// cnitool with the reference plugins.
    Reference,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Network {
    pub(crate) name: &'static str,
    pub(crate) driver: Driver,
    pub(crate) is_internal: bool,
}

/// This network has IPv6, too, and `isolate=strict`.
pub(crate) const DUAL_STACK: Network = Network::new("br2", Driver::Bridge);
/// This network has `allowTo` and `allowFrom`, which the step `update` changes.
pub(crate) const LISTED: Network = Network::new("list", Driver::Bridge);
/// This internal network has `allowFrom`.
pub(crate) const INTERNAL_LISTED: Network = Network::internal("intlist", Driver::Bridge);

pub(crate) const NETWORKS: [Network; 14] = [
    Network::new("br1", Driver::Bridge),
    DUAL_STACK,
    LISTED,
    Network::internal("int", Driver::Bridge),
    INTERNAL_LISTED,
    Network::new("ov", Driver::Overlay),
    Network::internal("ovint", Driver::Overlay),
    Network::new("lan", Driver::Macvlan),
    Network::new("own", Driver::Podman),
    Network::new("podman", Driver::PodmanDefault),
    Network::new("cni1", Driver::Cnitool),
    Network::new("cni2", Driver::Cnitool),
    Network::new("ref1", Driver::Reference),
    Network::new("ref2", Driver::Reference),
];

impl Network {
    const fn new(name: &'static str, driver: Driver) -> Self {
        Self { name, driver, is_internal: false }
    }

    const fn internal(name: &'static str, driver: Driver) -> Self {
        Self { name, driver, is_internal: true }
    }

    /// Whether each host has the network from its start, and keeps it.
    pub(crate) const fn is_permanent(self) -> bool {
        matches!(self.driver, Driver::PodmanDefault | Driver::Cnitool | Driver::Reference)
    }

    pub(crate) const fn is_of_cnitool(self) -> bool {
        matches!(self.driver, Driver::Cnitool | Driver::Reference)
    }

    /// Whether one container can be in both networks.
    pub(crate) fn has_runtime_of(self, other: Self) -> bool {
        self.driver == other.driver || !self.is_of_cnitool() && !other.is_of_cnitool()
    }

    /// Whether the network's firewall rules are not cnm's, so that nothing restores them.
    pub(crate) const fn is_foreign(self) -> bool {
        matches!(self.driver, Driver::Podman | Driver::PodmanDefault | Driver::Reference)
    }

    /// Whether one of cnm's drivers for podman assigns the addresses.
    pub(crate) const fn remembers_addresses(self) -> bool {
        matches!(self.driver, Driver::Bridge | Driver::Overlay | Driver::Macvlan)
    }

    /// Whether packets that leave through this network cannot reach `other`, a network of podman's own driver.
    pub(crate) fn is_isolated_from(self, other: Self) -> bool {
        match other.driver {
            Driver::Podman => matches!(self.driver, Driver::Bridge | Driver::Overlay),
            Driver::PodmanDefault => self == DUAL_STACK,
            _ => false,
        }
    }

    pub(crate) const fn has_names(self) -> bool {
        matches!(self.driver, Driver::Bridge | Driver::Overlay | Driver::Macvlan | Driver::Podman)
    }

    /// Whether the containers of both hosts are in one subnet.
    pub(crate) const fn spans_hosts(self) -> bool {
        matches!(self.driver, Driver::Overlay | Driver::Macvlan)
    }
}
