//! The result of ADD, with the fields of CNI 1.1.0. The module `convert` parses and prints the formats of all versions.

use std::net::IpAddr;

use ipnet::IpNet;

/// The result of ADD. The result of an IPAM plugin has no interfaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddResult {
    /// Interfaces that the plugin created. Callers rely on their order. For example, the plugin `bridge` lists the
    /// bridge first, then the host's end of the veth pair, and then the container's end.
    pub interfaces: Vec<Interface>,
    /// IP addresses of the container.
    pub ips: Vec<Ip>,
    /// Routes in the container's network namespace.
    pub routes: Vec<Route>,
    /// DNS settings. The container runtime applies them.
    pub dns: Dns,
}

impl AddResult {
    /// Returns the interface that has the address `ip`, or `None` if the result names no interface for it.
    #[must_use]
    pub fn interface_of(&self, ip: &Ip) -> Option<&Interface> {
        self.interfaces.get(ip.interface?)
    }

    /// Returns the interfaces that are on the host.
    pub fn host_interfaces(&self) -> impl Iterator<Item = &Interface> + Clone {
        self.interfaces.iter().filter(|interface| interface.sandbox.is_empty())
    }
}

/// A network interface on the host or in a container's network namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interface {
    /// Name, at most 15 bytes.
    pub name: String,
    /// MAC address as text (`aa:bb:…`). Empty if unknown.
    pub mac: String,
    /// MTU in bytes, or 0 if unknown. Since CNI 1.1.0.
    pub mtu: u32,
    /// The value of `CNI_NETNS`. Empty for interfaces on the host.
    pub sandbox: String,
    /// Path of a vhost-user socket. Only other projects' plugins set this field. Since CNI 1.1.0.
    pub socket_path: String,
    /// PCI address of the device. Only other projects' plugins set this field. Since CNI 1.1.0.
    pub pci_id: String,
}

impl Interface {
    /// Creates the entry for an interface on the host.
    #[must_use]
    pub fn on_host(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Creates the entry for a container's interface. `sandbox` is `CNI_NETNS`.
    #[must_use]
    pub fn in_sandbox(name: &str, sandbox: &str) -> Self {
        Self { name: name.to_owned(), sandbox: sandbox.to_owned(), ..Self::default() }
    }
}

/// An IP address of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ip {
    /// Address with prefix length, for example `10.1.2.3/24`.
    pub address: IpNet,
    /// The gateway of the subnet.
    pub gateway: Option<IpAddr>,
    /// Index into [`AddResult::interfaces`].
    pub interface: Option<usize>,
}

/// A route in the container's network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// Destination subnet of the route.
    pub dst: IpNet,
    /// The next hop.
    ///
    /// If this is `None`, the route uses the first gateway in [`AddResult::ips`] that has the same address family as
    /// `dst`. The route has no next hop if there is no such gateway, or if `scope` is link or host.
    pub gw: Option<IpAddr>,
    /// Path MTU in bytes, or 0 if not set.
    pub mtu: u32,
    /// Maximum segment size that TCP advertises, in bytes, or 0 if not set.
    pub advmss: u32,
    /// Metric, or 0 if not set.
    pub priority: u32,
    /// Number of the routing table. `None` is the main table.
    pub table: Option<u32>,
    /// Scope: 0 is global, 253 link, 254 host.
    pub scope: Option<u8>,
}

impl Route {
    /// Creates a route that has only a destination and a next hop.
    #[must_use]
    pub const fn new(dst: IpNet, gw: Option<IpAddr>) -> Self {
        Self { dst, gw, mtu: 0, advmss: 0, priority: 0, table: None, scope: None }
    }
}

/// DNS settings of the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dns {
    /// Addresses of name servers, in order of preference.
    pub nameservers: Vec<String>,
    /// Local domain for short host names.
    pub domain: String,
    /// DNS search domains.
    pub search: Vec<String>,
    /// Resolver options.
    pub options: Vec<String>,
}

impl Dns {
    /// Returns whether no setting has a value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nameservers.is_empty() && self.domain.is_empty() && self.search.is_empty() && self.options.is_empty()
    }
}
