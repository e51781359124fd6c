//! The formats of the agent's files, as every release has written them.
//!
//! These types are apart from the agents' messages, so that a change of a message cannot make a file unreadable. A new
//! key needs a default. Each type with `remote` lists the keys of a type that describes them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_protocol::{CreateFlags, Creator, HostSubnets, OverlayDefinition, Vni};
use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::announcements::{Claim, KnownHost};
use super::catalog::{Catalog, Entry, Removal};
use super::subnets::claims::OwnClaim;
use crate::host::HostId;

/// An item of `hosts.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredHost {
    /// `null`, like the version, for a host that ran 0.1.0-beta.
    id: Option<HostId>,
    name: String,
    address: SocketAddr,
    version: Option<String>,
    heard: u64,
    tunnels: BTreeMap<Vni, IpAddr>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    idle: BTreeSet<Vni>,
    claims: BTreeMap<Vni, StoredClaim>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    removed: bool,
    #[serde(default, rename = "final", skip_serializing_if = "std::ops::Not::not")]
    is_final: bool,
}

impl From<StoredHost> for KnownHost {
    fn from(host: StoredHost) -> Self {
        Self {
            id: host.id.unwrap_or_default(),
            name: host.name,
            address: host.address,
            version: host.version.unwrap_or_else(|| "0.1.0".into()),
            last_heartbeat: host.heard,
            vteps: host.tunnels,
            idle: host.idle,
            claims: host.claims.into_iter().map(|(vni, StoredClaim(claim))| (vni, claim)).collect(),
            is_removed: host.removed,
            is_final: host.is_final,
        }
    }
}

impl From<KnownHost> for StoredHost {
    fn from(host: KnownHost) -> Self {
        Self {
            id: Some(host.id),
            name: host.name,
            address: host.address,
            version: Some(host.version),
            heard: host.last_heartbeat,
            tunnels: host.vteps,
            idle: host.idle,
            claims: host.claims.into_iter().map(|(vni, claim)| (vni, StoredClaim(claim))).collect(),
            removed: host.is_removed,
            is_final: host.is_final,
        }
    }
}

/// The content of `networks.json`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct StoredCatalog(BTreeMap<String, StoredEntry>);

#[derive(Serialize, Deserialize)]
struct StoredEntry {
    changed: u64,
    /// Missing in 0.3.0, whose `changed` is a time.
    written: Option<u64>,
    network: Option<StoredDefinition>,
    removal: Option<StoredRemoval>,
}

#[derive(Serialize, Deserialize)]
struct StoredRemoval(#[serde(with = "RemovalKeys")] Removal);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Removal")]
struct RemovalKeys {
    #[serde(serialize_with = "DefinitionKeys::serialize", deserialize_with = "read_definition")]
    network: OverlayDefinition,
    exempt: BTreeSet<HostId>,
    #[serde(default, rename = "former", skip_serializing_if = "BTreeSet::is_empty")]
    former_members: BTreeSet<HostId>,
}

impl StoredCatalog {
    pub(crate) fn new(catalog: Catalog) -> Self {
        let store = |entry: Entry| StoredEntry {
            changed: entry.revision,
            written: entry.written.map(|Reverse(time)| time),
            network: entry.network.map(StoredDefinition),
            removal: entry.removal.map(StoredRemoval),
        };
        Self(catalog.0.into_iter().map(|(name, entry)| (name, store(entry))).collect())
    }

    /// Returns the catalog of a host that knows these other `hosts`.
    pub(crate) fn open(self, hosts: &[KnownHost]) -> Catalog {
        let open = |entry: StoredEntry| Entry {
            // A host outside of any cluster must have the lowest revision, not a time.
            revision: if entry.written.is_none() && hosts.is_empty() { 0 } else { entry.changed },
            written: entry.written.map(Reverse),
            network: entry.network.map(|StoredDefinition(network)| network),
            removal: entry.removal.map(|StoredRemoval(removal)| removal),
        };
        Catalog(self.0.into_iter().map(|(name, entry)| (name, open(entry))).collect())
    }
}

/// The key `own` of `VNI.json`.
#[derive(Serialize, Deserialize)]
#[serde(remote = "OwnClaim")]
pub(crate) struct OwnClaimKeys {
    #[serde(with = "ClaimKeys")]
    claim: Claim,
    used: u64,
}

/// The key `hostParts` of `VNI.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSubnets(#[serde(with = "SubnetKeys")] pub(crate) HostSubnets);

#[derive(Serialize, Deserialize)]
#[serde(remote = "HostSubnets", rename_all = "camelCase")]
struct SubnetKeys {
    #[serde(rename = "parts")]
    subnets: BTreeSet<IpNet>,
    gateways: BTreeSet<IpAddr>,
    gateway_mac: Option<String>,
    used: BTreeSet<IpAddr>,
}

#[derive(Serialize, Deserialize)]
struct StoredClaim(#[serde(with = "ClaimKeys")] Claim);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Claim")]
struct ClaimKeys {
    #[serde(serialize_with = "DefinitionKeys::serialize", deserialize_with = "read_definition")]
    network: OverlayDefinition,
    #[serde(rename = "parts")]
    subnets: BTreeMap<IpNet, Option<u64>>,
}

#[derive(Serialize, Deserialize)]
struct StoredDefinition(
    #[serde(serialize_with = "DefinitionKeys::serialize", deserialize_with = "read_definition")] OverlayDefinition,
);

/// An overlay's definition. Releases before 0.3.0 omit `internal`, `options` and `version`, and 0.3.0 omits `created`.
#[derive(Serialize, Deserialize)]
#[serde(remote = "OverlayDefinition", rename_all = "camelCase")]
struct DefinitionKeys {
    name: String,
    vni: Vni,
    port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtu: Option<u32>,
    subnets: BTreeSet<IpNet>,
    host_prefixes: BTreeMap<IpNet, u8>,
    #[serde(default)]
    encrypted: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    allows_clear_text: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ingress: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    internal: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_creator", deserialize_with = "read_creator")]
    creator: Option<Creator>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct StoredCreator(#[serde(with = "CreatorKeys")] Creator);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Creator", rename_all = "camelCase")]
enum CreatorKeys {
    Cnm(#[serde(with = "FlagKeys")] CreateFlags),
    Podman,
    Docker,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "CreateFlags", rename_all = "camelCase")]
struct FlagKeys {
    internal: bool,
    disable_dns: bool,
    dns: Vec<IpAddr>,
    options: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
}

/// Reads a definition. If it lacks `internal`, the flags of `cnm network create` supply the value.
fn read_definition<'de, D: Deserializer<'de>>(deserializer: D) -> Result<OverlayDefinition, D::Error> {
    let mut network = DefinitionKeys::deserialize(deserializer)?;
    if let Some(Creator::Cnm(flags)) = &network.creator {
        network.internal.get_or_insert(flags.internal);
    }
    Ok(network)
}

fn read_creator<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Creator>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(|StoredCreator(creator)| creator))
}

fn write_creator<S: Serializer>(creator: &Option<Creator>, serializer: S) -> Result<S::Ok, S::Error> {
    creator.clone().map(StoredCreator).serialize(serializer)
}
