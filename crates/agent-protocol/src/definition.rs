//! The definition of a network that hosts send each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{LinkSettings, Vni};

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
    /// The subnets that are divided between the hosts, with the prefix length of the host subnets.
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

    /// Returns the first setting in which two definitions differ, as (name, value in `self`, value in `other`).
    #[must_use]
    pub fn difference(&self, other: &Self) -> Option<(String, String, String)> {
        for ((setting, here), (_, there)) in self.settings().into_iter().zip(other.settings()) {
            if let Some(here) = here
                && let Some(there) = there
                && here != there
            {
                return Some((setting.to_owned(), here, there));
            }
        }

        let options = self.options.as_ref()?;
        let other_options = other.options.as_ref()?;
        for name in options.keys().chain(other_options.keys()) {
            let here = options.get(name).map_or("the default", String::as_str);
            let there = other_options.get(name).map_or("the default", String::as_str);
            if here != there {
                return Some((format!("option `{name}`"), here.to_owned(), there.to_owned()));
            }
        }
        None
    }

    /// Returns the name and value of each setting that must be the same on all hosts. A value is `None` if it is
    /// unknown.
    fn settings(&self) -> [(&'static str, Option<String>); 7] {
        // The pattern has no `..`, so that a new field cannot be forgotten here. The MTU is not compared, because it
        // may be changed on one host after the other.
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
            options: _,
            version: _,
            creator: _,
        } = self;
        let list = |values: Vec<String>| (!values.is_empty()).then(|| values.join(", "));
        [
            ("VNI", Some(vni.to_string())),
            ("port", Some(port.to_string())),
            ("subnet", list(subnets.iter().map(ToString::to_string).collect())),
            ("option `hostPrefix`", list(host_prefixes.values().map(ToString::to_string).collect())),
            ("option `encrypted`", Some(encrypted.to_string())),
            ("option `ingress`", Some(ingress.to_string())),
            ("option `internal`", self.is_internal().map(|internal| internal.to_string())),
        ]
    }

    /// Whether containers are cut off from other networks. Returns `None` if the defining host does not report this
    /// setting.
    #[must_use]
    pub const fn is_internal(&self) -> Option<bool> {
        match (self.internal, &self.creator) {
            (None, Some(Creator::Cnm(flags))) => Some(flags.internal),
            (internal, _) => internal,
        }
    }
}
