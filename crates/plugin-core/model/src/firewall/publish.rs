//! Describes published ports, as in `docker run -p`. The plugin `portmap` fills in these types, and the crate
//! `netfilter` turns them into NAT rules.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr};

use crate::{Backend, Family};

const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;
const IPPROTO_SCTP: u8 = 132;

/// The published ports of one address of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The endpoint's address, to which connections are forwarded, with the prefix length of its subnet.
    ///
    /// Only the `ports` of the same address family are forwarded to it. For example, an IPv6 target ignores a port
    /// whose `hostIP` is an IPv4 address.
    pub target: IpNet,
    /// Name of the host's interface by which the endpoint's packets enter the host; `None` if it is not known.
    pub device: Option<String>,
    /// The ports to publish. Ports with a specific `hostIP` come first, because iptables uses the first rule that
    /// matches.
    #[serde(with = "super::port_runs")]
    pub ports: Vec<PublishedPort>,
    /// The *confined* ports among `ports`: those that have their host address from the key `defaultHostIP`. The host
    /// forwards them at no other address, even if another of the container's networks publishes them at all addresses.
    #[serde(with = "super::port_runs")]
    pub confined_ports: Vec<PublishedPort>,
    /// Whether the container has a default route through this network.
    ///
    /// This matters if a container is in several networks, and publishes the same port in each. Replies to outside
    /// clients leave through the network that has the container's default route. So the host forwards these clients'
    /// connections through that network, too. If several networks have a default route, the one that was connected
    /// first is used.
    pub has_default_route: bool,
    /// Which packets to the published ports are masqueraded (hairpin NAT).
    pub masquerade: Hairpin,
    /// The firewall backend in which the rules are created.
    pub backend: Backend,
    /// Additional conditions that a packet must meet to be forwarded to the endpoint, in the syntax of `nft` or
    /// `iptables`. They come from the configuration key `conditionsV4` or `conditionsV6`.
    pub conditions: Vec<String>,
    /// How iptables rules mark the packets to be masqueraded. nftables needs no mark.
    pub mark: SetMark,
    /// Whether the ports are published on all hosts of the overlay (routing mesh). Several containers of the network
    /// may then publish the same port.
    pub ingress: bool,
    /// What happens if another container already uses a host port. With `false`, ADD fails. With `true`, ADD succeeds,
    /// and this endpoint takes over the port when the other container is deleted. Does not apply with `ingress`.
    pub may_wait: bool,
    /// Whether a program like pasta listens on the host ports, and sends the connections to `target`. Then a port with
    /// a loopback host address is open at `target` like any other port.
    pub has_forwarder: bool,
    /// Whether the ports go behind the same ports in the container's other networks, even if they are published
    /// already ([`cni_protocol::GIVE_WAY`]).
    #[serde(skip)]
    pub gives_way: bool,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The transport protocol of the host port and the container port.
    pub protocol: Protocol,
    /// The host's address to which clients connect (`hostIP`). `None` is every address, `0.0.0.0` every IPv4 address,
    /// `::` every IPv6 address.
    pub host: Option<IpAddr>,
    /// The host's port, to which clients connect.
    pub port: u16,
    /// The endpoint's port.
    pub target_port: u16,
}

impl PublishedPort {
    /// Returns whether the port is published for the address family `family`.
    #[must_use]
    pub fn is_of(&self, family: Family) -> bool {
        self.host.is_none_or(|host| Family::of(host) == family)
    }

    /// Returns the host's address, if the port is published for a single one.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host.filter(|host| !host.is_unspecified())
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address() {
            Some(IpAddr::V6(host)) => write!(f, "[{host}]:")?,
            Some(host) => write!(f, "{host}:")?,
            None => {}
        }
        write!(f, "{}/{}", self.port, self.protocol)
    }
}

/// A transport protocol that has ports.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, EnumString, IntoStaticStr,
)]
#[strum(serialize_all = "lowercase")]
pub enum Protocol {
    /// Stream Control Transmission Protocol.
    Sctp,
    /// Transmission Control Protocol.
    Tcp,
    /// User Datagram Protocol.
    Udp,
}

impl Protocol {
    /// Returns the IP protocol number (`IPPROTO_*`).
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => IPPROTO_TCP,
            Self::Udp => IPPROTO_UDP,
            Self::Sctp => IPPROTO_SCTP,
        }
    }

    /// Returns the protocol that has the IP protocol number `number`, such as TCP for 6.
    #[must_use]
    pub const fn of_number(number: u8) -> Option<Self> {
        match number {
            IPPROTO_TCP => Some(Self::Tcp),
            IPPROTO_UDP => Some(Self::Udp),
            IPPROTO_SCTP => Some(Self::Sctp),
            _ => None,
        }
    }

    /// Returns the protocol's name in configurations and firewall rules.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Which packets to a published port are masqueraded (hairpin NAT).
///
/// Without this masquerading, an endpoint replies directly to a client in its own network. The client drops the reply,
/// because it expects the reply from the host's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Hairpin {
    /// No packets are masqueraded. The port cannot be reached from the endpoint's own network or at the host's loopback
    /// address.
    Off,
    /// Masquerades packets whose source is the host's loopback address or is in the endpoint's own network. That
    /// includes the endpoint's own packets.
    SameNetwork,
    /// Masquerades all packets to the published port. The configuration key `masqAll` selects this.
    All,
}

/// How iptables rules mark the packets to be masqueraded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetMark {
    /// Sets this bit (0 to 31) of the packet mark. The rule is in the chain `CNI-HOSTPORT-SETMARK`, as with the
    /// reference plugin.
    Bit(u8),
    /// Leaves the marking and masquerading to another program, by jumping to that program's chain. The string is the
    /// chain's name from the configuration key `externalSetMarkChain`, such as kube-proxy's `KUBE-MARK-MASQ`.
    Chain(String),
}
