//! What `overlay-agent` answers to the plugin `vxlan-overlay` and to `cnm overlay` on its socket: a request is one line
//! of JSON, and so is its response.
//!
//! The plugin reads the few keys that it needs of a response itself. A test of the plugin ties them to these types.

#![forbid(unsafe_code)]

mod shared_network;
pub mod status;
pub mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use crate::shared_network::{CreateFlags, Creator, OverlayDefinition};
use crate::status::Status;

/// The agent's configuration, unless `--config` names another file.
pub const CONFIG_FILE: &str = "/etc/overlay-agent.toml";
/// The default UDP port of the agents. 7946 is that of Docker's control plane.
pub const AGENT_PORT: u16 = 4794;
/// The UDP port that IANA has assigned to VXLAN.
pub const VXLAN_PORT: u16 = 4789;

/// VXLAN network identifier.
pub type Vni = u32;

/// What all hosts must have in common for a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkSettings {
    /// The network's name.
    pub name: String,
    /// UDP port of the VXLAN packets.
    pub port: u16,
    /// MTU of the containers' interfaces, in bytes.
    pub mtu: u32,
    /// The subnets. Empty if the network has no addresses on this host yet.
    pub subnets: BTreeSet<IpNet>,
    /// Whether WireGuard encrypts the packets between the hosts. 1d1cf5d cannot do that.
    #[serde(default)]
    pub encrypted: bool,
}

/// An endpoint: the interface of a container, or the gateway of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Its IP addresses in the network.
    pub addresses: BTreeSet<IpAddr>,
    /// The container's id, then its names. Empty for a gateway.
    pub names: Vec<String>,
    /// The ports that all hosts of the network publish for the container.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ports: BTreeSet<IngressPort>,
    /// Whether `cnm drain` has taken the container out, so that its ports get no new connections.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
}

impl Endpoint {
    /// Whether it is the gateway of a host, and no container.
    #[must_use]
    pub const fn is_gateway(&self) -> bool {
        self.names.is_empty()
    }

    /// How messages call the endpoint: by the container's name, by the beginning of its id, or `the gateway`.
    #[must_use]
    pub fn short_name(&self) -> &str {
        match self.names.as_slice() {
            [] => "the gateway",
            [id] => id.get(..12).unwrap_or(id),
            [_, name, ..] => name,
        }
    }
}

/// A port that all hosts of a network publish for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IngressPort {
    /// The number of the transport protocol (`IPPROTO_*`).
    pub protocol: u8,
    /// The port of the hosts.
    pub port: u16,
    /// Address and port of the container.
    pub target: SocketAddr,
    /// Whether the container refuses connections to the port.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
}

/// Something that an administrator should correct.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// The network that has the problem.
    pub vni: Option<Vni>,
    /// Name or address of the other host.
    pub host: Option<String>,
    /// What is wrong.
    pub msg: String,
    /// How to correct it.
    pub details: String,
    /// Whether it affects no container. Versions before 0.3.0 do not send it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub warning: bool,
}

/// What another program asks the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Whether this host can take part in a network. ADD asks before it reserves an address.
    Check(Check),
    /// How the cluster defines a network. `cnm network create` asks before it chooses subnets.
    Find {
        /// The network's name.
        name: String,
    },
    /// Advertises a network that was created on this host, so that the others can create the same.
    Define(OverlayDefinition),
    /// Says that `cnm network rm` was run on this host. The network ends with the last host that has it, and may be
    /// created in another way.
    Forget {
        /// The network's name.
        name: String,
    },
    /// Sends no new ingress connections to a container of this host. The response comes when the other hosts know it.
    Drain {
        /// The names of the host's links to the container.
        links: Vec<String>,
    },
    /// Everything that `cnm overlay` shows.
    Status {},
    /// Like [`Request::Status`], after a test of the VXLAN ports of all other hosts. It takes up to four seconds.
    Examine {},
    /// The networks of the other hosts.
    Networks {},
    /// The tunnel address for a network whose configuration names none. ADD asks before it creates the VXLAN device.
    Tunnel {
        /// VXLAN network identifier.
        vni: Vni,
    },
    /// Makes all hosts forget one whose agent does not run. Its host subnets are free then.
    Remove {
        /// Its name or address.
        host: String,
    },
    /// Makes all hosts forget this one. The agent must be ended afterwards.
    Leave {},
}

/// A network, as the plugin's configuration on this host defines it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Check {
    /// VXLAN network identifier.
    pub vni: Vni,
    /// What must be the same on all hosts.
    #[serde(flatten, serialize_with = "DefinitionInCheck::serialize")]
    pub definition: LinkSettings,
    /// Tunnel address of this host.
    pub local: IpAddr,
    /// What selects `local`. Version 0.1.0 does not send it.
    #[serde(default)]
    pub local_source: Option<LocalSource>,
    /// The subnets from which this host assigns addresses. Those in `host_prefixes` are only a wish.
    #[serde(rename = "parts")]
    pub host_subnets: Vec<IpNet>,
    /// The subnets that are divided between the hosts, with the prefix length of the host subnets. Empty in requests of
    /// 1d1cf5d, which assigns addresses from `host_subnets` in any case.
    #[serde(default)]
    pub host_prefixes: BTreeMap<IpNet, u8>,
    /// The addresses that the container requests.
    #[serde(default)]
    pub requested: BTreeSet<IpAddr>,
    /// Whether a container will be connected, so that this host needs its host subnets.
    #[serde(default)]
    pub claim: bool,
    /// Whether ports of containers are published on every host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ingress: bool,
    /// Whether containers are cut off from other networks. Versions before 0.3.0 do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
}

/// The keys of a [`LinkSettings`] in a [`Check`], which has `encrypted` only if it is true.
#[derive(Serialize)]
#[serde(remote = "LinkSettings")]
struct DefinitionInCheck {
    name: String,
    port: u16,
    mtu: u32,
    subnets: BTreeSet<IpNet>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    encrypted: bool,
}

/// What selects the tunnel address of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LocalSource {
    /// Nothing in the configuration: the address of the agent, or that of the default route.
    Default,
    /// The interface to which the VXLAN device is bound.
    Interface,
    /// The configuration. No other address may replace it.
    Fixed,
}

impl Check {
    /// The host subnets that the configuration fixes, so that the agent cannot choose others.
    #[must_use]
    pub fn fixed_subnets(&self) -> Vec<IpNet> {
        let host_subnets = self.host_subnets.iter().copied();
        host_subnets
            .filter(|host_subnet| !self.host_prefixes.keys().any(|subnet| subnet.contains(host_subnet)))
            .collect()
    }
}

/// The host subnets of this host in a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSubnets {
    /// The subnets from which this host assigns addresses.
    #[serde(rename = "parts")]
    pub subnets: BTreeSet<IpNet>,
    /// The address of this host in each subnet.
    pub gateways: BTreeSet<IpAddr>,
    /// The MAC address of the gateways.
    #[serde(default, rename = "gatewayMac")]
    pub gateway_mac: Option<String>,
    /// The addresses in the host subnets that containers on other hosts have.
    pub used: BTreeSet<IpAddr>,
}

/// The agent's response to a [`Request`].
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
pub enum Response {
    /// This host can take part in the network.
    #[serde(rename_all = "camelCase")]
    Accepted {
        /// The layout of the firewall tables to which the agent writes the hosts.
        firewall_layout: u32,
        /// This host's subnets, if the request asks for them.
        #[serde(rename = "hostParts", skip_serializing_if = "Option::is_none")]
        host_subnets: Option<HostSubnets>,
    },
    /// What is wrong, and how to correct it.
    Refused {
        /// The reason.
        error: Problem,
    },
    /// The response to [`Request::Find`], [`Request::Define`] and [`Request::Forget`].
    Network {
        /// The network. `None` if no host has it.
        network: Option<OverlayDefinition>,
        /// Whether no host has removed the network since it was created, so that it must not be created in another way.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        binding: bool,
    },
    /// The response to [`Request::Drain`].
    Drained {
        /// The networks in which the container has ingress ports.
        drained: BTreeSet<String>,
    },
    /// The response to [`Request::Networks`].
    Networks {
        /// One definition for each name.
        networks: Vec<OverlayDefinition>,
    },
    /// The response to [`Request::Tunnel`].
    Tunnel {
        /// `None`: that of the default route, because other hosts use theirs.
        address: Option<IpAddr>,
    },
    /// The response to [`Request::Remove`] and [`Request::Leave`].
    Removed {
        /// The name of the host.
        host: String,
        /// The host subnets that it had.
        subnets: BTreeSet<IpNet>,
    },
    /// The response to [`Request::Status`] and [`Request::Examine`].
    Status(Status),
}
