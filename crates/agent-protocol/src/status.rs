//! The state of the cluster, as `cnm overlay` and the metrics show it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{LinkSettings, Problem, Vni};

/// The cluster, as this host sees it. Agents of other versions may report less.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The version of the agent on this host. 1d1cf5d and 22bfaad do not report it.
    pub version: Option<String>,
    /// The name of this host. Version 0.1.0 does not report it, nor the address and the host subnets.
    pub name: Option<String>,
    /// Where the agent on this host receives datagrams.
    pub address: Option<SocketAddr>,
    /// The host subnets of this host.
    pub subnets: BTreeSet<IpNet>,
    /// The layout of the firewall tables to which the agent writes the hosts. 1d1cf5d does not report it.
    pub firewall_layout: u32,
    /// The other hosts.
    pub hosts: Vec<Host>,
    /// The networks in which this host takes part.
    pub networks: Vec<Network>,
    /// What an administrator should correct.
    pub problems: Vec<Problem>,
    /// Bytes that the agent has sent to other agents.
    pub sent_bytes: u64,
    /// Bytes that the agent has received from other agents.
    pub received_bytes: u64,
    /// Number of refused datagrams, by reason.
    pub refused_datagrams: BTreeMap<String, u64>,
}

/// Another host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Host {
    /// Its name.
    pub name: String,
    /// Where its agent receives datagrams.
    pub address: SocketAddr,
    /// Whether a heartbeat of its agent has arrived lately.
    pub alive: bool,
    /// Whether the host does not answer at all. Its containers are removed, and it stays listed for a day, or
    /// as long as it has host subnets.
    #[serde(default)]
    pub down: bool,
    /// The version of its agent. `None` if the agent on this host is 1d1cf5d, or if it is 22bfaad and that one is
    /// 1d1cf5d.
    #[serde(default)]
    pub version: Option<String>,
    /// Time since any host has received a heartbeat of its agent.
    pub silence_seconds: f64,
    /// Round trip time of a ping. `None` if the host has not answered.
    pub round_trip_seconds: Option<f64>,
    /// Whether the packets of containers to this host are encrypted. `None`: it has no network in common with this one,
    /// or the agent on this host is 1d1cf5d.
    #[serde(default)]
    pub encryption: Option<Encryption>,
    /// Its tunnel address in each network.
    #[serde(default)]
    pub tunnel_addresses: BTreeMap<Vni, IpAddr>,
    /// The networks in which it had no container when its last heartbeat arrived.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub idle_networks: BTreeSet<Vni>,
    /// Its host subnets.
    #[serde(default)]
    pub subnets: BTreeSet<IpNet>,
    /// The results of [`Request::Examine`](crate::Request::Examine). Empty if its agent cannot take part in the test.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<TestedPort>,
}

/// The result of sending UDP packets to a VXLAN port of another host, and back to the same port of this one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TestedPort {
    /// The tunnel address of the other host, and the port.
    pub address: SocketAddr,
    /// Whether packets arrive in both directions.
    pub open: bool,
    /// The size of the largest packets that arrive there, with the IP header.
    pub path_mtu: Option<u32>,
    /// The time until the response.
    pub round_trip_seconds: Option<f64>,
}

/// Which packets of containers to another host are encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Encryption {
    /// Those of all networks.
    All,
    /// Those of some networks.
    Some,
    /// Those of no network.
    Nothing,
}

/// A network in which this host takes part.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Network {
    /// VXLAN network identifier.
    pub vni: Vni,
    /// Name, subnets, port and MTU.
    #[serde(flatten)]
    pub definition: LinkSettings,
    /// The containers and gateways of all hosts.
    pub endpoints: Vec<Endpoint>,
}

/// A container or a gateway.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Endpoint {
    /// Name of its host.
    pub host: String,
    /// MAC address.
    pub mac: String,
    /// Addresses and names.
    #[serde(flatten)]
    pub endpoint: crate::Endpoint,
}
