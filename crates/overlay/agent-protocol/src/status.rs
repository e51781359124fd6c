//! The status of the cluster, which this host's `overlay-agent` reports for `cnm overlay` and for the metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use derive_more::Display;
use ipnet::IpNet;
use model::Problem;
use serde::{Deserialize, Serialize};

use crate::{LinkSettings, Vni, problem_json};

/// The cluster, as this host sees it. Agents of other versions may omit fields.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The version of the agent on this host.
    pub version: Option<String>,
    /// The name of this host.
    pub name: Option<String>,
    /// The UDP address of the agent on this host.
    pub address: Option<SocketAddr>,
    /// The host subnets of this host.
    pub subnets: BTreeSet<IpNet>,
    /// The fingerprint of the key with which this host sends. `None` if the cluster has no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Whether `cnm cluster rm` has removed this host, which has not joined again.
    #[serde(rename = "removed", skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
    /// The format version of the nftables sets in which the agent lists the hosts that may send VXLAN packets.
    pub firewall_layout: u32,
    /// The other hosts.
    pub hosts: Vec<Host>,
    /// The networks in which this host takes part.
    pub networks: Vec<Network>,
    /// The problems that an administrator should correct.
    #[serde(serialize_with = "problem_json::serialize_list", deserialize_with = "problem_json::deserialize_list")]
    pub problems: Vec<Problem>,
    /// Bytes that the agent has sent to other agents.
    pub sent_bytes: u64,
    /// Bytes that the agent has received from other agents.
    pub received_bytes: u64,
    /// The number of received UDP datagrams that the agent has refused, by the reason for the refusal.
    pub refused_datagrams: BTreeMap<String, u64>,
}

/// The status of another host of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Host {
    /// The host's name.
    pub name: String,
    /// The UDP address of the host's agent.
    pub address: SocketAddr,
    /// Whether a heartbeat of the host's agent has arrived in the last five seconds.
    ///
    /// If `alive` and `down` are both false, the host sends no heartbeats but still answers pings. Probably only its
    /// agent has stopped, so its containers stay connected.
    pub alive: bool,
    /// Whether the host counts as down. That is the case if its heartbeats have stopped, and it also ignores pings or
    /// lacks a valid cluster key.
    ///
    /// When a host is down, the local agent deletes the FDB and neighbour entries for that host's containers. The host
    /// stays in the status for a day, or as long as address ranges are reserved for it.
    #[serde(default)]
    pub down: bool,
    /// The version of the host's agent, if known.
    pub version: Option<String>,
    /// Time since the last heartbeat of the host's agent arrived, directly or relayed by other hosts.
    pub silence_seconds: f64,
    /// The fingerprint of the key with which the host sends, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Round trip time of a ping. `None` if the host has not answered.
    pub round_trip_seconds: Option<f64>,
    /// Whether container traffic to the host is encrypted. `None` if the two hosts have no network in common.
    pub encryption: Option<Encryption>,
    /// The host's tunnel address for each network.
    #[serde(default)]
    pub tunnel_addresses: BTreeMap<Vni, IpAddr>,
    /// The networks in which the host had no container when its last heartbeat arrived.
    ///
    /// `cnm status` reports an unreachable host as an error if that host had a container in one of the local networks,
    /// and otherwise as a warning.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub idle_networks: BTreeSet<Vni>,
    /// The subnets that the host has claimed, in all networks.
    #[serde(default)]
    pub subnets: BTreeSet<IpNet>,
    /// The results of testing the host's VXLAN ports. Only `Request::Examine` runs this test.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<TestedPort>,
    /// Whether the host's agent has not acknowledged that test, although its heartbeats arrive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unacknowledged: bool,
}

impl Host {
    /// Whether gossip passes in both directions, as far as is known.
    #[must_use]
    pub const fn has_contact(&self) -> bool {
        self.alive && !self.unacknowledged
    }
}

/// The result of testing whether UDP packets pass in both directions between the VXLAN ports of this host and another
/// host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TestedPort {
    /// The address and the UDP port at which the other host receives VXLAN packets.
    pub address: SocketAddr,
    /// Whether packets arrive in both directions.
    pub open: bool,
    /// The size of the largest packets that reach the other host, including the IP header.
    pub path_mtu: Option<u32>,
    /// The round-trip time of a probe.
    pub round_trip_seconds: Option<f64>,
}

/// How much of the container traffic to another host is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Encryption {
    /// All networks that the two hosts have in common are encrypted.
    All,
    /// Only some of the networks that the two hosts have in common are encrypted.
    Some,
    /// None of the networks that the two hosts have in common is encrypted.
    Nothing,
}

/// A network in which this host takes part.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Network {
    /// VXLAN network identifier.
    pub vni: Vni,
    /// The overlay's name, subnets, UDP port, MTU and encryption.
    #[serde(flatten)]
    pub definition: LinkSettings,
    /// The containers and gateways of all hosts.
    pub endpoints: Vec<EndpointStatus>,
    /// The services, including those that have just lost their last replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceStatus>,
    /// How many more containers this host can give an address. `None` if the agent does not divide the subnets.
    #[serde(default, rename = "freeAddresses", skip_serializing_if = "Option::is_none")]
    pub free_addresses: Option<u32>,
}

/// A service of an overlay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    /// The name that the replicas share.
    pub name: String,
    /// The number of ready replicas.
    pub ready: usize,
    /// The number of all replicas, including the `lost` ones.
    pub known: usize,
    /// The replicas on hosts that are down.
    pub lost: Vec<LostReplica>,
}

/// A replica on a host that is down. It is displayed like `db (host3, host is down)`.
#[derive(Debug, Clone, PartialEq, Eq, Display, Serialize, Deserialize)]
#[display("{name} ({host}, host is down)")]
pub struct LostReplica {
    /// The container's name.
    pub name: String,
    /// The host's name.
    pub host: String,
}

/// An interface in an overlay: a container's interface, or the bridge with which a host acts as a gateway.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EndpointStatus {
    /// Name of the endpoint's host.
    pub host: String,
    /// MAC address.
    pub mac: String,
    /// The endpoint's IP addresses, and its container's names and published ports.
    #[serde(flatten)]
    pub endpoint: crate::EndpointDetails,
}
