//! The protocol on the Unix socket of `overlay-agent`.
//!
//! The agent's clients are the plugin `vxlan-overlay` and the command `cnm`. A request is one line of JSON, and so is
//! its response.
//!
//! The plugin builds its requests with these types. From a response, it parses only the few keys that it needs.

#![forbid(unsafe_code)]

mod definition;
mod difference;
pub mod lists;
mod problem_json;
pub mod status;
pub mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use model::{Problem, Readiness};
use serde::{Deserialize, Serialize};

pub use crate::definition::{CreateFlags, Creator, OverlayDefinition, sort_entries};
pub use crate::difference::Difference;
pub use crate::problem_json::ProblemJson;
use crate::status::Status;

/// The agent's configuration, unless `--config` names another file.
pub const CONFIG_FILE: &str = "/etc/overlay-agent.toml";
/// The advice for a host that has no [`CONFIG_FILE`] and no running agent.
pub const NO_CLUSTER_ADVICE: &str = "this host is not in a cluster: run `cnm cluster init` on the first host, or `cnm cluster join TOKEN` on the others";
/// The beginning of the container id with which cnm calls ADD to set up an overlay that has no container on this host.
pub const EMPTY_SANDBOX_PREFIX: &str = "cnm-ingress-";
/// The default UDP port of the agents. It is not 7946, because Docker Swarm's gossip uses that port.
pub const AGENT_PORT: u16 = 4794;
/// The UDP port that IANA has assigned to VXLAN.
pub const VXLAN_PORT: u16 = model::keys::vxlan_overlay::PORT.default();

/// VXLAN network identifier.
pub type Vni = u32;

/// The settings of an overlay that can be read from its links in the kernel. They must be the same on all hosts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkSettings {
    /// The network's name.
    pub name: String,
    /// UDP port of the VXLAN packets.
    pub port: u16,
    /// MTU of the containers' interfaces, in bytes.
    pub mtu: u32,
    /// The overlay's subnets. Empty if the overlay has no addresses on this host yet.
    pub subnets: BTreeSet<IpNet>,
    /// Whether WireGuard encrypts the packets between the hosts.
    #[serde(default)]
    pub encrypted: bool,
}

/// The addresses, names and ports of a container's interface, or of a host's gateway.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointDetails {
    /// The endpoint's IP addresses in the network.
    pub addresses: BTreeSet<IpAddr>,
    /// The container's id, then its names. Empty for a gateway.
    pub names: Vec<String>,
    /// The ports that all hosts of the network publish for the container.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ports: BTreeSet<IngressPort>,
    /// Whether the container is not ready. Use [`EndpointDetails::readiness`] instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// The name of the container's [`Readiness`], unless that is `Ready` or `Drained`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
}

impl EndpointDetails {
    /// Returns how well the container can take new connections. A health that only a later version knows counts as
    /// `Drained`.
    #[must_use]
    pub fn readiness(&self) -> Readiness {
        if !self.drained {
            return Readiness::Ready;
        }
        self.health.as_deref().and_then(Readiness::parse).unwrap_or(Readiness::Drained)
    }

    /// Sets the fields `drained` and `health`.
    pub fn set_readiness(&mut self, readiness: Readiness) {
        self.drained = readiness != Readiness::Ready;
        self.health = (readiness > Readiness::Drained).then(|| readiness.name().to_owned());
    }

    /// Whether the endpoint is a host's gateway rather than a container.
    #[must_use]
    pub const fn is_gateway(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the endpoint's name for messages: the container's name, its short id, or `the gateway`.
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
    /// The published port, on which every host accepts connections.
    pub port: u16,
    /// Address and port of the container.
    pub target: SocketAddr,
    /// Whether the container refuses connections to the port.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closed: bool,
}

/// A request to the agent, from the plugin `vxlan-overlay` or from `cnm`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Asks whether this host can take part in a network. ADD sends this request before it reserves an address.
    #[serde(rename = "check")]
    Admit(AdmitRequest),
    /// Asks for the cluster's definition of a network. `cnm network create` sends this request before it chooses
    /// subnets.
    Find {
        /// The network's name.
        name: String,
    },
    /// Advertises a network that was created on this host, so that other hosts can create it with the same settings.
    Define(OverlayDefinition),
    /// Reports that `cnm network rm` has removed a network on this host. Afterwards, this host may create the network
    /// again with other settings. The cluster forgets the network when no host has it any more.
    Forget {
        /// The network's name.
        name: String,
    },
    /// Stops the routing mesh from sending new connections to a container of this host. The agent delays its response
    /// until the other hosts have had time to apply the change.
    Drain {
        /// The names of the host ends of the container's veth pairs.
        links: Vec<String>,
    },
    /// Undoes [`Request::Drain`].
    Undrain {
        /// The names of the host ends of the container's veth pairs.
        links: Vec<String>,
    },
    /// Reports the health of a container that has no DNS names. The agent reads the health of other containers from
    /// the files with their names.
    Health {
        /// The name of the host end of the container's veth pair.
        link: String,
        /// The name of a [`Readiness`].
        health: String,
    },
    /// Asks for everything that `cnm overlay` shows.
    Status {},
    /// Like [`Request::Status`], but first tests the VXLAN ports of all other hosts, which takes up to four seconds.
    Examine {},
    /// Asks for the definitions of the networks that other hosts have created.
    Networks {},
    /// Asks which local address a VXLAN device should get if the network's configuration sets none. ADD sends this
    /// request before it creates the device.
    Tunnel {
        /// VXLAN network identifier.
        vni: Vni,
    },
    /// Removes another host from the cluster, and frees its host subnets. That host's agent must not be running.
    Remove {
        /// The host's name or address.
        host: String,
    },
    /// Reports that the user runs `cnm cluster join`. If this host was removed from the cluster, it joins as a new
    /// host.
    Join {},
    /// Asks whether the packets of a new overlay would cross the Internet.
    Exposure {},
    /// Asks for the cluster's edits of allow-lists.
    Lists {},
    /// Passes edits of an overlay's allow-lists, which this host has applied, to the other hosts.
    EditLists {
        /// The overlay's name.
        network: String,
        /// The edits. The agent sets their times.
        edits: Vec<lists::ListEdit>,
    },
    /// Reports that this host has applied other hosts' edits of an overlay's allow-lists.
    ConfirmLists {
        /// The overlay's name.
        network: String,
        /// The edits, as the agent has listed them.
        edits: Vec<lists::ListEdit>,
    },
    /// Removes this host from the cluster. The caller must stop the agent afterwards.
    Leave {},
}

/// An overlay's settings on this host, which the plugin `vxlan-overlay` sends in `Request::Admit`. The agent checks
/// them for conflicts with other hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AdmitRequest {
    /// VXLAN network identifier.
    pub vni: Vni,
    /// The settings that must be the same on all hosts.
    #[serde(flatten, serialize_with = "LinkSettingsInRequest::serialize")]
    pub definition: LinkSettings,
    /// This host's tunnel address.
    pub local: IpAddr,
    /// How the plugin has chosen the tunnel address `local`.
    pub local_source: Option<LocalSource>,
    /// The interface that the network's configuration names, or else the interface that has the address `local`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The subnets that are reachable only through that interface, if it belongs to a VPN.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub vpn_subnets: BTreeSet<IpNet>,
    /// Whether the network's configuration says `encrypted=false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_clear_text: bool,
    /// The host subnets from which the plugin intends to assign addresses to this host's containers.
    ///
    /// A range that lies in one of the subnets in `host_prefixes` is only a proposal: the agent may choose a different
    /// one. All other ranges are set explicitly in the network's configuration, and the agent cannot change them.
    #[serde(rename = "parts")]
    pub host_subnets: Vec<IpNet>,
    /// The subnets that are divided between the hosts, each with the prefix length of a host subnet.
    #[serde(default)]
    pub host_prefixes: BTreeMap<IpNet, u8>,
    /// The static IP addresses that were requested for the container.
    #[serde(default)]
    pub requested: BTreeSet<IpAddr>,
    /// Whether the agent must claim host subnets, because a container is about to be connected.
    #[serde(default)]
    pub claim: bool,
    /// Whether the container is already connected, as during CHECK or `cnm repair`.
    ///
    /// If so, the agent accepts the request even if the settings conflict with other hosts' settings. Otherwise such a
    /// conflict would make `cnm repair` fail, and the running container would not get its firewall rules back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub connected: bool,
    /// Whether ports of containers are published on every host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ingress: bool,
    /// Whether containers are cut off from other networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
}

/// A network's tunnel on this host, as the plugin has last described it. The agent saves it under the key `tunnel` of
/// the network's state file, so that ADD can create the tunnel while the agent or the underlay is missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedTunnel {
    /// This host's tunnel address.
    pub address: IpAddr,
    /// How that address was chosen.
    pub source: LocalSource,
    /// See [`AdmitRequest::interface`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The MTU inside the overlay. Files of releases before 0.10.0 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// See [`AdmitRequest::vpn_subnets`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub vpn_subnets: BTreeSet<IpNet>,
}

/// Serializes [`LinkSettings`] inside an [`AdmitRequest`], where `encrypted` is omitted if it is false.
#[derive(Serialize)]
#[serde(remote = "LinkSettings")]
struct LinkSettingsInRequest {
    name: String,
    port: u16,
    mtu: u32,
    subnets: BTreeSet<IpNet>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    encrypted: bool,
}

/// How a host's tunnel address was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LocalSource {
    /// The network's configuration names neither an address nor an interface. The tunnel address is then normally the
    /// address at which other hosts reach the agent. If the agent does not supply that address, the plugin takes an
    /// address of the default route's interface.
    Default,
    /// The address belongs to the interface to which the VXLAN device is bound.
    Interface,
    /// The network's configuration determines the VXLAN device's local address. The agent never changes that address,
    /// even if it disappears from the host's interfaces.
    Fixed,
}

impl AdmitRequest {
    /// Returns the address ranges that the network's configuration sets explicitly for this host, with `rangeStart` and
    /// `rangeEnd`.
    #[must_use]
    pub fn fixed_subnets(&self) -> Vec<IpNet> {
        let host_subnets = self.host_subnets.iter().copied();
        host_subnets
            .filter(|host_subnet| !self.host_prefixes.keys().any(|subnet| subnet.contains(host_subnet)))
            .collect()
    }
}

/// The ranges of a network's subnets from which only this host assigns addresses, with this host's gateways.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSubnets {
    /// The subnets from which this host assigns addresses.
    #[serde(rename = "parts")]
    pub subnets: BTreeSet<IpNet>,
    /// The gateway address of this host's bridge in each subnet.
    pub gateways: BTreeSet<IpAddr>,
    /// The MAC address of this host's bridge, which is the containers' gateway.
    #[serde(default, rename = "gatewayMac")]
    pub gateway_mac: Option<String>,
    /// The addresses in this host's subnets that containers on other hosts use. IPAM must not assign them.
    pub used: BTreeSet<IpAddr>,
}

/// The agent's response to a [`Request`].
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
pub enum Response {
    /// This host can take part in the network.
    #[serde(rename_all = "camelCase")]
    Accepted {
        /// Always [`model::FIREWALL_LAYOUT`].
        firewall_layout: u32,
        /// The host subnets of this host in the network, if there are any.
        #[serde(rename = "hostParts", skip_serializing_if = "Option::is_none")]
        host_subnets: Option<HostSubnets>,
    },
    /// The agent has refused the request.
    Refused {
        /// What is wrong, and how to correct it.
        #[serde(serialize_with = "problem_json::serialize")]
        error: Problem,
        /// Whether the same request may succeed within about a minute, without any action by the user.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        temporary: bool,
    },
    /// The response to [`Request::Find`], [`Request::Define`] and [`Request::Forget`].
    Network {
        /// The network's definition. `None` if no host has the network.
        network: Option<OverlayDefinition>,
        /// Whether `cnm network create` on this host must use the same settings as the cluster's definition in
        /// `network`. False after this host has removed the network, so that the user can create it again with other
        /// settings.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        binding: bool,
    },
    /// The response to [`Request::Drain`], [`Request::Undrain`] and [`Request::Health`].
    Drained {
        /// The networks in which the container publishes ports through the routing mesh.
        drained: BTreeSet<String>,
    },
    /// The response to [`Request::Networks`].
    Networks {
        /// One definition for each network name.
        networks: Vec<OverlayDefinition>,
    },
    /// The response to [`Request::Tunnel`].
    Tunnel {
        /// The local address for the VXLAN device: normally the address at which other hosts reach this agent. `None`
        /// tells the plugin to take an address of the default route's interface instead.
        ///
        /// The agent sends `None` if it knows a host whose VXLAN address differs from the address of that host's agent.
        /// Such a cluster may use one underlay network for the agents and another for VXLAN, so this agent's address
        /// could be in the wrong network.
        address: Option<IpAddr>,
    },
    /// The response to [`Request::Remove`] and [`Request::Leave`].
    Removed {
        /// The name of the host that was removed from the cluster.
        host: String,
        /// The host subnets that the removed host had.
        subnets: BTreeSet<IpNet>,
    },
    /// The response to [`Request::Exposure`].
    Exposure {
        /// A globally routable tunnel address of this host or another one, unless a VPN or a LAN has the tunnels.
        address: Option<IpAddr>,
    },
    /// The response to [`Request::Lists`], [`Request::EditLists`] and [`Request::ConfirmLists`].
    Lists {
        /// The overlays whose lists have edits.
        lists: Vec<lists::NetworkLists>,
    },
    /// The response to [`Request::Status`], [`Request::Examine`] and [`Request::Join`].
    Status(Status),
}

impl Response {
    /// Returns a refusal that waiting does not change.
    pub fn refused(error: Problem) -> Self {
        Self::Refused { error, temporary: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_keeps_the_json_of_0_3_0() {
        let json = serde_json::to_string(&Response::refused(Problem::error("a", "b"))).unwrap();
        assert_eq!(json, r#"{"error":{"vni":null,"host":null,"msg":"a","details":"b"}}"#);
    }

    #[test]
    fn the_problems_of_a_status_keep_the_json_and_order_of_0_3_0() {
        let field = concat!(
            r#""problems":[{"vni":null,"host":null,"msg":"c","details":"d","warning":true},"#,
            r#"{"vni":7,"host":"two","msg":"a","details":"b"}]"#
        );
        let status: Status = serde_json::from_str(&format!("{{{field}}}")).unwrap();
        let error = Problem { vni: Some(7), host: Some("two".into()), ..Problem::error("a", "b") };
        assert_eq!(status.problems, [Problem::warning("c", "d"), error]);
        assert!(status.problems.is_sorted());
        assert!(serde_json::to_string(&status).unwrap().contains(field));
    }
}
