//! Routes (`ip route`) and the IP addresses of links (`ip address`), with their netlink attributes.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::network_group;

/// The metric that the kernel gives to an IPv6 route that is added without one.
const IP6_RT_PRIO_USER: u32 = 1024;

/// An address of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Address {
    /// The IP address, with its subnet's prefix length, for example `10.1.2.3/24`.
    pub net: IpNet,
    /// `IFA_F_NODAD`: skip duplicate address detection of IPv6.
    pub nodad: bool,
    /// `IFA_F_NOPREFIXROUTE`: the kernel creates no route to the subnet.
    pub noprefixroute: bool,
}

/// Whether the kernel runs IPv6 duplicate address detection (DAD) for new addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dad {
    /// An address is usable only after the kernel has checked that no neighbour has it.
    Enabled,
    /// An address is usable at once (`IFA_F_NODAD`).
    Disabled,
}

impl Address {
    /// Returns an address for which the kernel creates a route to the subnet.
    #[must_use]
    pub const fn new(net: IpNet, dad: Dad) -> Self {
        Self { net, nodad: matches!(dad, Dad::Disabled), noprefixroute: false }
    }

    /// Returns an address with the kernel's default flags. IPv6 then runs duplicate address detection.
    #[must_use]
    pub const fn with_dad(net: IpNet) -> Self {
        Self::new(net, Dad::Enabled)
    }

    /// Returns an address that is usable at once, because it skips IPv6 duplicate address detection.
    #[must_use]
    pub const fn without_dad(net: IpNet) -> Self {
        Self::new(net, Dad::Disabled)
    }
}

/// A route in one of the kernel's routing tables (`ip route`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Route {
    /// Destination; host bits are ignored.
    pub dst: IpNet,
    /// Next hop; `None` if the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// The gateway is on the link, even if no route says so (`onlink`).
    pub onlink: bool,
    /// Preferred source address (`src`); `None` leaves it to the kernel.
    pub source: Option<IpAddr>,
    /// Index of the outgoing link. 0 means a route of type `unreachable`.
    pub link: u32,
    /// Metric; 0 leaves it to the kernel.
    pub priority: u32,
    /// Routing table; `None` is `main` (254).
    pub table: Option<u32>,
    /// `RT_SCOPE_*`; `None` is global (0), as in the reference plugins.
    pub scope: Option<u8>,
    /// Path MTU in bytes; 0 if not set.
    pub mtu: u32,
    /// Advertised MSS in bytes; 0 if not set.
    pub advmss: u32,
}

impl Route {
    /// `RT_SCOPE_LINK`: the scope of a route whose destinations are reached directly, without a gateway.
    pub const SCOPE_LINK: u8 = 253;

    /// Returns a route to `dst` via `gateway`. All other fields are unset.
    #[must_use]
    pub fn new(dst: IpNet, gateway: Option<IpAddr>) -> Self {
        Self { dst, gateway, ..Self::default() }
    }

    /// Returns whether the route has the metric that the kernel gives to a route without one: 0, or 1024 for IPv6.
    #[must_use]
    pub const fn has_default_metric(&self) -> bool {
        matches!((self.dst, self.priority), (_, 0) | (IpNet::V6(_), IP6_RT_PRIO_USER))
    }

    /// Returns a route of last resort: an `unreachable` route to `subnet` with a very high metric. If the real route to
    /// the subnet is missing, the `unreachable` route keeps the subnet's packets from leaking through the default
    /// route.
    #[must_use]
    pub fn unreachable(network: &str, subnet: IpNet) -> Self {
        Self { priority: last_resort_metric(network), ..Self::new(subnet.trunc(), None) }
    }

    /// Returns whether this is one of the network's routes of last resort, as created by `Route::unreachable`.
    #[must_use]
    pub fn is_last_resort_of(&self, network: &str) -> bool {
        self.link == 0 && self.priority == last_resort_metric(network)
    }
}

/// Returns the metric of a network's `unreachable` routes ([`Route::unreachable`]). The metric also shows to which
/// network such a route belongs. It is at least 2^31, so routes of the kernel and of administrators take precedence.
fn last_resort_metric(network: &str) -> u32 {
    // `network_group` serves as a hash of the network's name.
    network_group(network) | 1 << 31
}
