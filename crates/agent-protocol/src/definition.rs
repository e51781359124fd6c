//! The definition of an overlay: its subnets and the options that must be the same on all hosts. Agents send
//! definitions to each other, so that every host can create the same network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Difference, LinkSettings, Vni};

/// The definition of an overlay: everything that `cnm network create` needs to create the same network on another host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OverlayDefinition {
    /// The network's name.
    pub name: String,
    /// VXLAN network identifier.
    pub vni: Vni,
    /// UDP port of the VXLAN packets.
    pub port: u16,
    /// MTU of the containers' interfaces, if the user has chosen one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// The subnets.
    pub subnets: BTreeSet<IpNet>,
    /// For each subnet that is divided between the hosts, the prefix length of the range that one host gets (its host
    /// subnet). For example, 10.94.0.0/16 with the value 24 gives each host a /24.
    pub host_prefixes: BTreeMap<IpNet, u8>,
    /// Whether WireGuard encrypts the packets between the hosts.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether ports of containers are published on every host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ingress: bool,
    /// Whether containers are cut off from other networks. Read it with [`OverlayDefinition::is_internal`].
    // COMPAT(0.2.0): versions before 0.3.0 omit the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
    /// The remaining options that must be the same on all hosts, without options that have their default value. `None`
    /// if the network comes from a configuration file, or from a version before 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<BTreeMap<String, String>>,
    /// A counter that rises each time the network is created with settings that differ from the cluster's definition.
    // COMPAT(0.2.0): versions before 0.3.0 omit the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The program that created the network. `None` if the network comes from a configuration file, was created with
    /// host-specific flags, or by version 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<Creator>,
}

/// The program that has created a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Creator {
    /// `cnm network create`, with these flags in addition to the subnets.
    Cnm(CreateFlags),
    /// `podman network create`.
    Podman,
    /// `docker network create`.
    Docker,
}

/// The flags of `cnm network create` that are the same on all hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CreateFlags {
    /// `--internal`.
    pub internal: bool,
    /// `--disable-dns`.
    pub disable_dns: bool,
    /// `--dns`.
    pub dns: Vec<IpAddr>,
    /// `--opt`.
    pub options: BTreeMap<String, String>,
    /// `--label`.
    pub labels: BTreeMap<String, String>,
}

impl OverlayDefinition {
    /// Creates a definition from link settings, without an MTU or further options.
    #[must_use]
    pub fn new(vni: Vni, definition: &LinkSettings) -> Self {
        let LinkSettings { name, port, subnets, encrypted, .. } = definition.clone();
        let host_prefixes = BTreeMap::new();
        Self {
            name,
            vni,
            port,
            mtu: None,
            subnets,
            host_prefixes,
            encrypted,
            ingress: false,
            internal: None,
            options: None,
            version: None,
            creator: None,
        }
    }

    /// Returns the first setting in which `self` ("here") differs from `other` ("there"). A setting that is unknown in
    /// either definition is skipped.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Option<Difference> {
        // The pattern has no `..`, so a new field causes a compile error until it is handled here. The MTU is not
        // compared, because it differs while an administrator changes it host by host.
        let Self {
            name: _,
            vni,
            port,
            mtu: _,
            subnets,
            host_prefixes,
            encrypted,
            ingress,
            internal: _,
            options,
            version: _,
            creator: _,
        } = self;
        Difference::of_values("VNI", vni, &other.vni)
            .or_else(|| Difference::of_values("port", port, &other.port))
            .or_else(|| Difference::of_lists("subnet", subnets.iter(), other.subnets.iter()))
            .or_else(|| {
                Difference::of_lists("option `hostPrefix`", host_prefixes.values(), other.host_prefixes.values())
            })
            .or_else(|| Difference::of_values("option `encrypted`", encrypted, &other.encrypted))
            .or_else(|| Difference::of_values("option `ingress`", ingress, &other.ingress))
            .or_else(|| Difference::of_values("option `internal`", &self.is_internal()?, &other.is_internal()?))
            .or_else(|| Difference::of_maps("option", "the default", options.as_ref()?, other.options.as_ref()?))
    }

    /// Whether containers are cut off from other networks. Returns `None` if the defining host does not report this
    /// setting. Versions before 0.3.0 omit the field `internal`, so the flags in `creator` are the fallback.
    #[must_use]
    pub const fn is_internal(&self) -> Option<bool> {
        match (self.internal, &self.creator) {
            (None, Some(Creator::Cnm(flags))) => Some(flags.internal),
            (internal, _) => internal,
        }
    }
}
