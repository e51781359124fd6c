//! The records that hosts send each other: JSON values in chitchat.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

use agent_protocol::{Creator, OverlayDefinition};
use ipnet::{IpNet, Ipv4Net};
use model::Mac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::debug;

use super::catalog::Catalog;
use crate::host::HostId;
use crate::networks::{Endpoint, LinkSettings, Vni};
use crate::wireguard::Tunnel;

/// How long a host subnet belongs to a host that is unreachable, or has not used the network, in seconds.
pub(super) const CLAIM_LIFETIME: u64 = 30 * 24 * 3600;

/// The key of a [`HostRecord`].
pub(super) const HOST: &str = "host";
/// The prefix of the gossip key of a [`Claim`]. The VNI follows.
const CLAIM: &str = "claim ";
/// The prefix of the gossip key of a [`Catalog`] entry. The network's name follows.
const NETWORK: &str = "network ";
/// The prefix of the gossip key of an absent host. Its address and its id follow.
const ABSENT: &str = "absent ";

/// The record that each host advertises about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostRecord {
    /// The host's name.
    pub(crate) name: String,
    /// The number of the agent's process. Each new process takes a higher number than the previous processes on its
    /// host, so the newest process is known without a clock.
    pub(super) epoch: u64,
    /// The host's id, which stays the same when its address changes.
    // COMPAT(0.1.0-beta): that version omits this field and the following fields.
    #[serde(default)]
    pub(super) id: Option<HostId>,
    /// The version of the agent.
    #[serde(default)]
    pub(crate) version: Option<String>,
    /// The host's WireGuard key and endpoint. `None` if the host has no WireGuard.
    #[serde(default)]
    pub(super) tunnel: Option<Tunnel>,
    /// Whether the host has left the cluster, and its agent is about to end.
    #[serde(default, rename = "left", skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_left: bool,
}

/// A host's claim on host subnets in one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    /// The network's definition, so that other hosts can create the same network later.
    pub(super) network: OverlayDefinition,
    /// The host subnets, and since when the host uses each (Unix time). `None`: not yet, because the claim is new.
    #[serde(rename = "parts")]
    pub(super) subnets: BTreeMap<IpNet, Option<u64>>,
}

impl Claim {
    /// Returns the host subnets that are in use, the oldest first.
    pub(super) fn subnets_in_use(&self) -> Vec<IpNet> {
        let mut subnets: Vec<IpNet> =
            self.subnets.iter().filter_map(|(subnet, since)| since.map(|_| *subnet)).collect();
        subnets.sort_by_key(|subnet| self.subnets[subnet]);
        subnets
    }
}

/// What is remembered about another host, and advertised while it is absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownHost {
    pub(super) id: Option<HostId>,
    pub(crate) name: String,
    /// The UDP address of the host's agent.
    pub(crate) address: SocketAddr,
    #[serde(default)]
    pub(crate) version: Option<String>,
    /// When the host's last heartbeat arrived at any host (Unix time).
    #[serde(rename = "heard")]
    pub(crate) last_heartbeat: u64,
    /// The host's tunnel address in each network.
    #[serde(rename = "tunnels")]
    pub(crate) vteps: BTreeMap<Vni, IpAddr>,
    /// See [`Member::idle_networks`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) idle: BTreeSet<Vni>,
    pub(super) claims: BTreeMap<Vni, Claim>,
    /// Whether the host has left the cluster, or was removed. The entry has no claims then, and replaces older entries.
    #[serde(default, rename = "removed", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_removed: bool,
}

impl KnownHost {
    /// Returns the host subnets that the host uses, in all networks.
    pub(crate) fn subnets(&self) -> BTreeSet<IpNet> {
        self.claims.values().flat_map(Claim::subnets_in_use).collect()
    }
}

/// A network in which a host takes part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NetworkRecord {
    /// The network's definition on the host.
    #[serde(flatten)]
    pub(super) definition: LinkSettings,
    /// The host's tunnel address.
    pub(crate) vtep: IpAddr,
    /// The host's own addresses in the network. They show which host subnet it uses.
    pub(crate) gateways: BTreeSet<IpAddr>,
    /// Generation of the host's node in the network's gossip instance.
    pub(super) generation: u64,
    /// The IPv4 ingress addresses that the host gives to containers of other hosts, if it publishes their ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ingress: Option<Ipv4Net>,
}

/// An endpoint of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EndpointRecord {
    /// A sequence number. If two hosts have an endpoint with the same MAC or IP address, the endpoint with the higher
    /// number is newer. It corresponds to the sequence number of EVPN's MAC Mobility (RFC 7432, section 7.7).
    #[serde(rename = "claim")]
    pub(super) sequence: u64,
    /// Addresses and names.
    #[serde(flatten)]
    pub(super) endpoint: Endpoint,
}

/// The endpoints of one host in one network.
pub(super) type Endpoints = BTreeMap<Mac, EndpointRecord>;

/// Endpoints that have changed, with their previous records. `None`: the endpoint is new.
pub(super) type ChangedEndpoints = BTreeMap<Mac, Option<EndpointRecord>>;

/// Compares two states of the endpoints of a host in a network.
pub(super) fn changed_endpoints(old: &Endpoints, new: &Endpoints) -> ChangedEndpoints {
    let changed = old.iter().filter(|(mac, record)| new.get(mac) != Some(record));
    let added = new.keys().filter(|mac| !old.contains_key(mac));
    changed.map(|(mac, record)| (*mac, Some(record.clone()))).chain(added.map(|mac| (*mac, None))).collect()
}

/// A host of the cluster, with the last complete state that it has advertised.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    /// The UDP address of the host's agent.
    pub(crate) address: SocketAddr,
    pub(crate) record: HostRecord,
    pub(crate) networks: BTreeMap<Vni, NetworkRecord>,
    /// The host's endpoints, only in the networks that the local host has, too.
    pub(super) endpoints: BTreeMap<Vni, Endpoints>,
    pub(super) claims: BTreeMap<Vni, Claim>,
    /// The unreachable hosts that this member advertises, so that new members learn of their claims. Usually only the
    /// member with the lowest id advertises any.
    pub(super) absent: Vec<KnownHost>,
    pub(super) catalog: Catalog,
}

impl Member {
    /// Creates a host without networks.
    pub(super) fn new(address: SocketAddr, record: HostRecord) -> Self {
        let networks = BTreeMap::new();
        let endpoints = BTreeMap::new();
        let claims = BTreeMap::new();
        Self { address, record, networks, endpoints, claims, absent: Vec::new(), catalog: Catalog::default() }
    }

    /// Returns the entries of the host in the gossip instance of the hosts.
    pub(super) fn encode(&self) -> BTreeMap<String, String> {
        let absent = self.absent.iter().map(|host| (format!("{} {}", host.address, host.id.unwrap_or_default()), host));
        let records = encode("", [(HOST, &self.record)]).chain(encode("", &self.networks));
        let records = records.chain(encode(CLAIM, &self.claims)).chain(encode(NETWORK, &self.catalog.0));
        records.chain(encode(ABSENT, absent)).collect()
    }

    /// Decodes one entry of [`Member::encode`] into this member. Unknown and invalid entries are ignored.
    pub(super) fn decode_entry(&mut self, key: &str, value: &str) {
        if let Ok(vni) = key.parse::<Vni>() {
            self.networks.extend(decode(value).map(|network| (vni, network)));
        } else if let Some(Ok(vni)) = key.strip_prefix(CLAIM).map(str::parse::<Vni>) {
            self.claims.extend(decode(value).map(|claim| (vni, claim)));
        } else if let Some(name) = key.strip_prefix(NETWORK) {
            self.catalog.0.extend(decode(value).map(|entry| (name.to_owned(), entry)));
        } else if key.starts_with(ABSENT) {
            self.absent.extend(decode::<KnownHost>(value));
        }
    }

    /// Returns the host's tunnel address in each network.
    pub(crate) fn vteps(&self) -> BTreeMap<Vni, IpAddr> {
        self.networks.iter().map(|(vni, network)| (*vni, network.vtep)).collect()
    }

    /// Returns the host subnets that the host uses, in all networks.
    pub(crate) fn subnets(&self) -> BTreeSet<IpNet> {
        self.claims.values().flat_map(Claim::subnets_in_use).collect()
    }

    /// Returns the host's endpoints in a network.
    pub(crate) fn endpoints_in(&self, vni: Vni) -> impl Iterator<Item = (&Mac, &Endpoint)> {
        self.endpoints.get(&vni).into_iter().flatten().map(|(mac, record)| (mac, &record.endpoint))
    }

    /// Returns the networks in which the host is known to have no container.
    pub(crate) fn idle_networks(&self) -> BTreeSet<Vni> {
        let is_idle = |vni: &Vni| self.endpoints_in(*vni).all(|(_, endpoint)| endpoint.is_gateway());
        self.endpoints.keys().copied().filter(is_idle).collect()
    }

    /// Whether the network's bridge and VXLAN device exist on the host.
    pub(super) fn uses(&self, network: &OverlayDefinition) -> bool {
        self.networks.contains_key(&network.vni)
    }

    /// Whether the host certainly still has a network: its links exist, or `cnm` has created it. The agent is not
    /// notified when Docker, podman or an administrator deletes a network.
    pub(super) fn has(&self, network: &OverlayDefinition) -> bool {
        self.uses(network) || matches!(network.creator, Some(Creator::Cnm(_)))
    }
}

/// Encodes records as gossip entries whose keys begin with `prefix`.
pub(super) fn encode(
    prefix: &str,
    records: impl IntoIterator<Item = (impl Display, impl Serialize)>,
) -> impl Iterator<Item = (String, String)> {
    records.into_iter().map(move |(key, record)| {
        (format!("{prefix}{key}"), serde_json::to_string(&record).expect("the keys of all maps are strings"))
    })
}

/// Decodes a record that another host has written.
pub(super) fn decode<T: DeserializeOwned>(value: &str) -> Option<T> {
    serde_json::from_str(value)
        .inspect_err(|error| debug!("a host has written {value:?}, which is not valid: {error}"))
        .ok()
}
