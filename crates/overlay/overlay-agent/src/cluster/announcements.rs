//! The announcements that hosts send each other by gossip, and their encoding as key-value pairs with JSON values.
//!
//! All hosts take part in the gossip instance for the membership:
//!
//! | key | value |
//! |---|---|
//! | `host` | `HostAnnouncement`: the host's name, id, version and WireGuard settings |
//! | `VNI` | `NetworkAnnouncement`: a network whose links exist on the host |
//! | `claim VNI` | `Claim`: the host subnets that the host has reserved in a network |
//! | `network NAME` | an entry of the `Catalog` |
//! | `list NETWORK LIST ENTRY` | the latest edit of an entry of an allow-list |
//! | `absent ADDRESS ID` | `KnownHost`: another host, which is unreachable or has left the cluster |
//!
//! In addition, each network has its own instance, in which only the hosts of that network take part. There, a host
//! writes one `EndpointAnnouncement` per endpoint, with the MAC address as the key.
//!
//! A `Member` combines one host's announcements from all instances.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

use agent_protocol::{Creator, OverlayDefinition};
use ipnet::{IpNet, Ipv4Net};
use itertools::Itertools;
use model::Mac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use system::log;
use system::release::is_too_old;

use super::catalog::Catalog;
use super::list_edits::Edits;
use crate::host::HostId;
use crate::networks::{EndpointDetails, LinkSettings, Vni};
use crate::wireguard::Tunnel;

/// The gossip key under which each host writes its [`HostAnnouncement`].
pub(super) const HOST: &str = "host";
/// The prefix of the gossip key `claim VNI`, whose value is a [`Claim`].
const CLAIM: &str = "claim ";
/// The prefix of the gossip key `network NAME`, whose value is a [`Catalog`] entry.
const NETWORK: &str = "network ";

/// The prefix of the gossip keys whose values are [`Edits`].
const LIST: &str = "list ";
/// The prefix of the gossip key `absent ADDRESS ID`, whose value describes an unreachable or removed host.
const ABSENT: &str = "absent ";

/// What each host advertises about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostAnnouncement {
    pub(crate) name: String,
    /// A restart counter. Each new agent process takes a higher number than the previous processes on its host, so
    /// other hosts can tell which announcement is the newest without comparing clocks.
    pub(super) epoch: u64,
    /// The host's id, which stays the same when its address changes.
    #[serde(default)]
    pub(crate) id: HostId,
    /// The version of the agent. With the defaults, even an agent that announces neither is reported as outdated.
    #[serde(default)]
    pub(crate) version: String,
    /// The host's WireGuard key and UDP endpoint. `None` if the host has no WireGuard.
    pub(super) tunnel: Option<Tunnel>,
    /// Whether the host has left the cluster, and its agent is about to end.
    #[serde(default, rename = "left", skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_left: bool,
    /// The fingerprint of the key with which the host sends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    /// For each overlay in which the host has applied all edits of allow-lists that it knows, their checksum.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) lists: BTreeMap<String, u64>,
}

/// A host's reservation of host subnets in one network: the ranges from which only this host assigns addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    /// The network's definition, so that other hosts can create the same network later.
    pub(super) network: OverlayDefinition,
    /// The reserved host subnets, each with the Unix time since which the host has used it. The time is `None` while
    /// the host still waits to see whether another host wants the same subnet.
    #[serde(rename = "parts")]
    pub(super) subnets: BTreeMap<IpNet, Option<u64>>,
}

impl Claim {
    /// Returns the host subnets that are in use, the oldest first.
    pub(super) fn subnets_in_use(&self) -> Vec<IpNet> {
        let in_use = self.subnets.keys().copied().filter(|subnet| self.subnets[subnet].is_some());
        in_use.sorted_by_key(|subnet| self.subnets[subnet]).collect()
    }
}

/// What the agent remembers about another host, for up to 30 days after that host's last heartbeat.
///
/// The announcement keeps the host subnets reserved while the host is unreachable. The host cannot advertise its
/// reservations during that time, so one of the reachable hosts advertises this announcement on its behalf.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownHost {
    pub(crate) id: HostId,
    pub(crate) name: String,
    /// The UDP address of the host's agent.
    pub(crate) address: SocketAddr,
    pub(crate) version: String,
    /// When the host's last heartbeat arrived at any host (Unix time). Of two announcements about a host, the one with
    /// the later time wins.
    ///
    /// If `is_removed` is set, this is instead a time shortly after the removal, which can be in the future. The
    /// removal then wins even if the hosts' clocks differ.
    #[serde(rename = "heard")]
    pub(crate) last_heartbeat: u64,
    /// The host's tunnel address in each network.
    #[serde(rename = "tunnels")]
    pub(crate) vteps: BTreeMap<Vni, IpAddr>,
    /// The networks in which the host is known to have no container.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) idle: BTreeSet<Vni>,
    pub(super) claims: BTreeMap<Vni, Claim>,
    /// Whether the host has left the cluster, or was removed. The announcement is then a tombstone: it reserves no host
    /// subnets, and overrides older announcements of the host.
    #[serde(default, rename = "removed", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_removed: bool,
    /// Whether `cnm cluster rm` has written the tombstone. It then never expires, and keeps the host's id out of the
    /// cluster.
    #[serde(default, rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_final: bool,
}

impl KnownHost {
    /// Returns the settings that the host last advertised for the network `name` before it went down. `None` if the
    /// host did not have that network.
    pub(super) fn definition_of(&self, name: &str) -> Option<HostDefinition<'_>> {
        let network = self.claims.values().find(|claim| claim.network.name == name)?.network.clone();
        Some(HostDefinition { host: &self.name, id: self.id, is_down: true, network, links: None })
    }

    /// Returns the host subnets that the host uses, in all networks.
    pub(crate) fn subnets(&self) -> BTreeSet<IpNet> {
        self.claims.values().flat_map(Claim::subnets_in_use).collect()
    }
}

/// A network in which a host takes part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NetworkAnnouncement {
    #[serde(flatten)]
    pub(super) definition: LinkSettings,
    /// Whether the host's kernel has the routing rules of an internal network.
    pub(super) internal: Option<bool>,
    /// The host's tunnel address in the network.
    pub(crate) vtep: IpAddr,
    /// The host's own addresses in the network, which are its containers' gateways. Each lies in a range from which the
    /// host assigns addresses, so other hosts can tell that this range is taken.
    pub(crate) gateways: BTreeSet<IpAddr>,
    /// A random id that identifies the host's current list of endpoints in this network (`generation_id` in the gossip
    /// library chitchat).
    ///
    /// The list is gossiped separately from this announcement, and carries the same id. Other hosts ignore a list with
    /// a different id, such as a list from before the host's agent was restarted.
    pub(super) generation: u64,
    /// The host's range of ingress addresses, like 240.16.0.0/12. `None` unless the network has the option `ingress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ingress: Option<Ipv4Net>,
}

/// What a host advertises about one of its endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EndpointAnnouncement {
    /// A sequence number. If two hosts have an endpoint with the same MAC or IP address, the endpoint with the higher
    /// number is newer. It corresponds to the sequence number of EVPN's MAC Mobility (RFC 7432, section 7.7).
    #[serde(rename = "claim")]
    pub(super) sequence: u64,
    #[serde(flatten)]
    pub(super) endpoint: EndpointDetails,
}

/// The endpoints of one host in one network.
pub(super) type Endpoints = BTreeMap<Mac, EndpointAnnouncement>;

/// The endpoints that have changed, each with its previous announcement, or with `None` if the endpoint is new.
pub(super) type ChangedEndpoints = BTreeMap<Mac, Option<EndpointAnnouncement>>;

/// Returns the endpoints that were added, changed or removed between `old` and `new`, each with its old announcement.
pub(super) fn changed_endpoints(old: &Endpoints, new: &Endpoints) -> ChangedEndpoints {
    let changed = old.iter().filter(|(mac, announcement)| new.get(mac) != Some(announcement));
    let added = new.keys().filter(|mac| !old.contains_key(mac));
    changed.map(|(mac, announcement)| (*mac, Some(announcement.clone()))).chain(added.map(|mac| (*mac, None))).collect()
}

/// A host of the cluster, with everything that it advertises by gossip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    /// The UDP address of the host's agent.
    pub(crate) address: SocketAddr,
    pub(crate) announcement: HostAnnouncement,
    pub(crate) networks: BTreeMap<Vni, NetworkAnnouncement>,
    /// This member's endpoints, by network. An agent receives endpoints only for the networks that it uses itself, so
    /// other networks are missing here.
    pub(super) endpoints: BTreeMap<Vni, Endpoints>,
    pub(super) claims: BTreeMap<Vni, Claim>,
    /// Announcements about other hosts that are unreachable or were removed from the cluster. This member advertises
    /// them so that new members learn which host subnets are reserved.
    ///
    /// Normally, only the reachable member with the lowest id has this task, and the other members' lists are empty.
    pub(super) absent: Vec<KnownHost>,
    pub(super) catalog: Catalog,
    pub(super) list_edits: Edits,
}

impl Member {
    pub(super) fn new(address: SocketAddr, announcement: HostAnnouncement) -> Self {
        Self {
            address,
            announcement,
            networks: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            claims: BTreeMap::new(),
            absent: Vec::new(),
            catalog: Catalog::default(),
            list_edits: Edits::new(),
        }
    }

    /// Encodes this member's announcements as key-value pairs for the membership gossip. Endpoints are not included,
    /// because each network gossips them separately.
    pub(super) fn encode(&self) -> BTreeMap<String, String> {
        let absent = self.absent.iter().map(|host| (format!("{} {}", host.address, host.id), host));
        let announcements = encode("", [(HOST, &self.announcement)]).chain(encode("", &self.networks));
        let announcements = announcements.chain(encode(CLAIM, &self.claims)).chain(encode(NETWORK, &self.catalog.0));
        announcements.chain(encode(LIST, &self.list_edits)).chain(encode(ABSENT, absent)).collect()
    }

    /// Decodes one entry of [`Member::encode`] into this member. Unknown and invalid entries are ignored.
    pub(super) fn decode_entry(&mut self, key: &str, value: &str) {
        if let Ok(vni) = key.parse::<Vni>() {
            self.networks.extend(decode(value).map(|network| (vni, network)));
        } else if let Some(Ok(vni)) = key.strip_prefix(CLAIM).map(str::parse::<Vni>) {
            self.claims.extend(decode(value).map(|claim| (vni, claim)));
        } else if let Some(name) = key.strip_prefix(NETWORK) {
            self.catalog.0.extend(decode(value).map(|entry| (name.to_owned(), entry)));
        } else if let Some(entry) = key.strip_prefix(LIST) {
            self.list_edits.extend(decode(value).map(|edit| (entry.to_owned(), edit)));
        } else if key.starts_with(ABSENT) {
            self.absent.extend(decode::<KnownHost>(value));
        }
    }

    /// Whether the host's agent is too old for this cluster. Such a host is kept out of all overlays, because it may
    /// lack their protections, and has no say in their definitions. Its host subnets stay reserved.
    pub(crate) fn is_outdated(&self) -> bool {
        is_too_old(&self.announcement.version)
    }

    /// Returns the host's tunnel addresses, and then the address of its agent.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.networks.values().map(|network| network.vtep).chain([self.address.ip()])
    }

    pub(crate) fn vteps(&self) -> BTreeMap<Vni, IpAddr> {
        self.networks.iter().map(|(vni, network)| (*vni, network.vtep)).collect()
    }

    /// Returns the host subnets that the host uses, in all networks.
    pub(crate) fn subnets(&self) -> BTreeSet<IpNet> {
        self.claims.values().flat_map(Claim::subnets_in_use).collect()
    }

    pub(crate) fn endpoints_in(&self, vni: Vni) -> impl Iterator<Item = (&Mac, &EndpointDetails)> {
        self.endpoints.get(&vni).into_iter().flatten().map(|(mac, announcement)| (mac, &announcement.endpoint))
    }

    /// Returns the networks in which the host is known to have no container.
    pub(crate) fn idle_networks(&self) -> BTreeSet<Vni> {
        let is_idle = |vni: &Vni| self.endpoints_in(*vni).all(|(_, endpoint)| endpoint.is_gateway());
        self.endpoints.keys().copied().filter(is_idle).collect()
    }

    pub(super) fn network_names(&self) -> BTreeSet<&String> {
        let with_links = self.networks.values().map(|announcement| &announcement.definition.name);
        with_links.chain(self.claims.values().map(|claim| &claim.network.name)).collect()
    }

    /// Returns the settings that the host advertises for the network `name`. `None` if the host does not have that
    /// network.
    pub(super) fn definition_of(&self, name: &str) -> Option<HostDefinition<'_>> {
        let claimed = self.claims.values().map(|claim| &claim.network).find(|network| network.name == name).cloned();
        let announcement = self.networks.iter().find(|(_, announcement)| announcement.definition.name == name);
        let network = match announcement {
            None => claimed?,
            Some((vni, announcement)) => {
                let mut claimed = claimed.unwrap_or_default();
                // Take `internal` and the subnets from the configuration (`claimed`) if it has them. The values read
                // from the kernel (`announcement`) can be incomplete, because the first ADD creates the links before
                // their addresses and routing rules.
                let internal = claimed.internal.or(announcement.internal);
                let configured = std::mem::take(&mut claimed.subnets);
                let subnets = if configured.is_empty() { announcement.definition.subnets.clone() } else { configured };
                OverlayDefinition { internal, subnets, ..claimed.with_links(*vni, &announcement.definition) }
            }
        };
        let links = announcement.map(|(_, announcement)| &announcement.definition);
        Some(HostDefinition { host: &self.announcement.name, id: self.announcement.id, is_down: false, network, links })
    }
}

/// One host's settings for an overlay, which may differ from the other hosts' settings.
pub(super) struct HostDefinition<'a> {
    pub(super) host: &'a str,
    pub(super) id: HostId,
    pub(super) is_down: bool,
    pub(super) network: OverlayDefinition,
    /// The settings of the host's bridge and VXLAN device, which exist while the host has containers in the overlay.
    pub(super) links: Option<&'a LinkSettings>,
}

impl HostDefinition<'_> {
    /// Whether the overlay is known to still exist on the host. That is the case if the overlay's links exist there, or
    /// if the overlay was created there with `network create` (of cnm, podman or Docker).
    ///
    /// An overlay from a hand-written configuration file counts only while its links exist, because the agent does not
    /// learn when that file is deleted.
    pub(super) const fn exists(&self) -> bool {
        // `is_from_command` is false until `cnm` has sent the network's options.
        self.links.is_some() || self.network.is_from_command() || matches!(self.network.creator, Some(Creator::Cnm(_)))
    }
}

/// Encodes `announcements` as gossip key-value pairs: each key gets the `prefix`, and each announcement becomes JSON.
pub(super) fn encode(
    prefix: &str,
    announcements: impl IntoIterator<Item = (impl Display, impl Serialize)>,
) -> impl Iterator<Item = (String, String)> {
    announcements.into_iter().map(move |(key, announcement)| {
        (format!("{prefix}{key}"), serde_json::to_string(&announcement).expect("the keys of all maps are strings"))
    })
}

/// Parses the JSON value of a gossip key. Logs an invalid value, and returns `None` for it.
pub(super) fn decode<T: DeserializeOwned>(value: &str) -> Option<T> {
    serde_json::from_str(value)
        .inspect_err(|error| {
            log::debug(format_args!("ignoring the invalid announcement {value:?} in the cluster's state: {error}"))
        })
        .ok()
}
