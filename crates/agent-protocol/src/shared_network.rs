//! The definition of a network that hosts send each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{LinkSettings, Vni};

/// A network, as `cnm network create` can create it on each host.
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
    /// Whether containers are cut off from other networks. Versions before 0.3.0 do not send it, so read it by
    /// [`OverlayDefinition::is_internal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
    /// The other options that are the same on all hosts, unless they have their default values. `None`: from a file, or
    /// by a version before 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<BTreeMap<String, String>>,
    /// Rises each time the network is created in another way than the cluster has it. Versions before 0.3.0 do not send
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// How it was created. `None`: from a file, with flags for one host, or by version 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<Creator>,
}

/// The program that has created a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Creator {
    /// `cnm network create`, with these flags beside the subnets.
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
    /// A network with a definition, and no further options.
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

    /// The first setting that another definition of the network contradicts, with the value here and the one there.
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

    /// What must be the same on all hosts. A value is `None` if the host has not said it.
    fn settings(&self) -> [(&'static str, Option<String>); 7] {
        // Without `..`, so that a new field does not compile until it is listed here. The MTU may differ for a while.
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

    /// Whether containers are cut off from other networks. `None` if the host has not said it.
    #[must_use]
    pub const fn is_internal(&self) -> Option<bool> {
        match (self.internal, &self.creator) {
            (None, Some(Creator::Cnm(flags))) => Some(flags.internal),
            (internal, _) => internal,
        }
    }
}
