//! The formats of the agent's files, as every release has written them.
//!
//! These types are apart from the agents' messages, so that a change of a message cannot make a file unreadable. A new
//! key needs a default. Each type with `remote` lists the keys of a type that describes them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_protocol::{CreateFlags, Creator, HostSubnets, OverlayDefinition, Vni};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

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
            claims: convert_values(host.claims),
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
            claims: convert_values(host.claims),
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
struct StoredRemoval {
    network: StoredDefinition,
    exempt: BTreeSet<HostId>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    former: BTreeSet<HostId>,
}

impl StoredCatalog {
    pub(crate) fn new(catalog: Catalog) -> Self {
        let store = |entry: Entry| StoredEntry {
            changed: entry.revision,
            written: entry.written.map(|Reverse(time)| time),
            network: entry.network.map(Into::into),
            removal: entry.removal.map(|removal| StoredRemoval {
                network: removal.network.into(),
                exempt: removal.exempt,
                former: removal.former_members,
            }),
        };
        Self(catalog.0.into_iter().map(|(name, entry)| (name, store(entry))).collect())
    }

    /// Returns the catalog of a host that knows these other `hosts`.
    pub(crate) fn open(self, hosts: &[KnownHost]) -> Catalog {
        let open = |entry: StoredEntry| Entry {
            // A host outside of any cluster must have the lowest revision, not a time.
            revision: if entry.written.is_none() && hosts.is_empty() { 0 } else { entry.changed },
            written: entry.written.map(Reverse),
            network: entry.network.map(Into::into),
            removal: entry.removal.map(|removal| Removal {
                network: removal.network.into(),
                exempt: removal.exempt,
                former_members: removal.former,
            }),
        };
        Catalog(self.0.into_iter().map(|(name, entry)| (name, open(entry))).collect())
    }
}

/// The key `own` of `VNI.json`.
#[derive(Serialize, Deserialize)]
#[serde(remote = "OwnClaim")]
pub(crate) struct OwnClaimKeys {
    #[serde(serialize_with = "write_claim", deserialize_with = "read_claim")]
    claim: Claim,
    used: u64,
}

fn write_claim<S: serde::Serializer>(claim: &Claim, serializer: S) -> Result<S::Ok, S::Error> {
    StoredClaim::from(claim.clone()).serialize(serializer)
}

fn read_claim<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Claim, D::Error> {
    StoredClaim::deserialize(deserializer).map(Into::into)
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
struct StoredClaim {
    network: StoredDefinition,
    parts: BTreeMap<IpNet, Option<u64>>,
}

impl From<StoredClaim> for Claim {
    fn from(claim: StoredClaim) -> Self {
        Self { network: claim.network.into(), subnets: claim.parts }
    }
}

impl From<Claim> for StoredClaim {
    fn from(claim: Claim) -> Self {
        Self { network: claim.network.into(), parts: claim.subnets }
    }
}

/// An overlay's definition. Releases before 0.3.0 omit `internal`, `options` and `version`, and 0.3.0 omits `created`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredDefinition {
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
    #[serde(skip_serializing_if = "Option::is_none")]
    creator: Option<StoredCreator>,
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

impl From<StoredDefinition> for OverlayDefinition {
    fn from(stored: StoredDefinition) -> Self {
        let creator = stored.creator.map(|StoredCreator(creator)| creator);
        let internal_flag = if let Some(Creator::Cnm(flags)) = &creator { Some(flags.internal) } else { None };
        Self {
            name: stored.name,
            vni: stored.vni,
            port: stored.port,
            mtu: stored.mtu,
            subnets: stored.subnets,
            host_prefixes: stored.host_prefixes,
            encrypted: stored.encrypted,
            allows_clear_text: stored.allows_clear_text,
            ingress: stored.ingress,
            internal: stored.internal.or(internal_flag),
            options: stored.options,
            version: stored.version,
            creator,
            created: stored.created,
        }
    }
}

impl From<OverlayDefinition> for StoredDefinition {
    fn from(network: OverlayDefinition) -> Self {
        Self {
            name: network.name,
            vni: network.vni,
            port: network.port,
            mtu: network.mtu,
            subnets: network.subnets,
            host_prefixes: network.host_prefixes,
            encrypted: network.encrypted,
            allows_clear_text: network.allows_clear_text,
            ingress: network.ingress,
            internal: network.internal,
            options: network.options,
            version: network.version,
            creator: network.creator.map(StoredCreator),
            created: network.created,
        }
    }
}

fn convert_values<T: Into<U>, U>(map: BTreeMap<Vni, T>) -> BTreeMap<Vni, U> {
    map.into_iter().map(|(vni, value)| (vni, value.into())).collect()
}
