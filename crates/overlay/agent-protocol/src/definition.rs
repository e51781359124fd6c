//! The definition of an overlay network. The agents send definitions to each other, so that every host can create the
//! same network.
//!
//! Two hosts can still have different settings, for example while an administrator changes the overlay host by host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use model::ALLOW_LIST_KEYS;
use model::keys::{self, Safety, Scope};
use serde::{Deserialize, Serialize};

use crate::{AdmitRequest, Difference, LinkSettings, Vni};

/// Whether an advertised driver option restricts who can reach an overlay's containers.
fn is_safety_option(name: &str) -> bool {
    match keys::read_by("vxlan-overlay").into_iter().find(|key| key.name == name) {
        Some(key) => key.safety == Some(Safety::Restricts) && matches!(key.option, Some(Scope::Cluster(_))),
        None => name == "isolate",
    }
}

/// Sorts the entries of an allow-list, which commas separate.
#[must_use]
pub fn sort_entries(list: &str) -> String {
    let mut entries = Vec::from_iter(list.split(','));
    entries.sort_unstable();
    entries.join(",")
}

/// The definition of an overlay: everything that `cnm network create` needs to create the same network on another host.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// The overlay's IPv4 and IPv6 subnets.
    pub subnets: BTreeSet<IpNet>,
    /// For each subnet that is divided between the hosts, the prefix length of a host subnet. For example, 10.94.0.0/16
    /// with the value 24 gives each host a /24.
    pub host_prefixes: BTreeMap<IpNet, u8>,
    /// Whether WireGuard encrypts the packets between the hosts.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether the user has chosen `encrypted=false`, which lets hosts with public tunnel addresses join.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_clear_text: bool,
    /// Whether ports of containers are published on every host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ingress: bool,
    /// Whether containers are cut off from other networks. `None` if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
    /// The driver options that must be the same on all hosts and have no field of their own, such as `icc`. Options
    /// with their default value are omitted.
    ///
    /// `None` for a network from a hand-written configuration file, or while `cnm` has not sent them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<BTreeMap<String, String>>,
    /// The revision of these settings, by which hosts tell which of two definitions is newer. It rises each time a host
    /// creates the network again with different settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The program that created the network. `None` in these cases:
    /// - The network's configuration file was written or edited by hand.
    /// - The network was created with a flag that suits only one host, such as `--ip-range`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<Creator>,
    /// When the network was created on the host that advertises this definition (Unix time).
    ///
    /// When a network is removed from the cluster, hosts compare this time with the time of the removal. A network of
    /// the same name that was created later is not affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<u64>,
}

/// The program that has created a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Creator {
    /// `cnm network create`, with the flags that it was given. The subnets are not among the flags: they are in
    /// [`OverlayDefinition::subnets`].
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
    /// Returns this definition with the given VNI, and with the name, port, subnets and encryption from `settings`. The
    /// MTU in `settings` is ignored.
    #[must_use]
    pub fn with_links(self, vni: Vni, settings: &LinkSettings) -> Self {
        let LinkSettings { name, port, subnets, encrypted, mtu: _ } = settings.clone();
        Self { name, vni, port, subnets, encrypted, ..self }
    }

    /// Updates this definition with the settings that the plugin `vxlan-overlay` sent in `request`. Fields that only
    /// `network create` provides, such as `options`, stay unchanged.
    #[must_use]
    pub fn with_request(self, request: &AdmitRequest) -> Self {
        Self {
            host_prefixes: request.host_prefixes.clone(),
            ingress: request.ingress,
            allows_clear_text: request.allows_clear_text,
            internal: request.internal.or(self.internal),
            ..self.with_links(request.vni, &request.definition)
        }
    }

    /// Whether the network was created by a command: `cnm network create`, `podman network create` or
    /// `docker network create`.
    ///
    /// False for a network from a hand-written configuration file, which can change without the agent's knowledge.
    #[must_use]
    pub const fn is_from_command(&self) -> bool {
        self.options.is_some()
    }

    /// Compares two hosts' definitions of an overlay, and returns the first difference that makes them incompatible.
    /// There are two kinds of such differences:
    /// - The hosts cannot exchange packets, for example because the VNIs differ.
    /// - The hosts restrict access to the containers differently, for example with `internal` or `icc`.
    ///
    /// Other settings may differ, so that an administrator can change them host by host.
    #[must_use]
    pub fn conflict(&self, other: &Self) -> Option<Difference> {
        self.link_conflict(other)
            .or_else(|| Difference::of_values("option `internal`", &self.internal?, &other.internal?))
            .or_else(|| Difference::of_maps("option", "the default", &self.safety_options()?, &other.safety_options()?))
    }

    /// Compares two hosts' definitions of an overlay, and returns the first difference that breaks traffic between
    /// them: name, VNI, port, encryption or subnets.
    ///
    /// Subnets that overlap count as equal, so that an administrator can enlarge a subnet host by host.
    #[must_use]
    pub fn link_conflict(&self, other: &Self) -> Option<Difference> {
        let difference = Difference::of_values("name", &self.name, &other.name)
            .or_else(|| Difference::of_values("VNI", &self.vni, &other.vni))
            .or_else(|| Difference::of_values("port", &self.port, &other.port))
            .or_else(|| Difference::of_values("option `encrypted`", &self.encrypted, &other.encrypted));
        if difference.is_some() || (self.all_subnets_overlap(other) && other.all_subnets_overlap(self)) {
            return difference;
        }
        Difference::of_lists("subnet", self.subnets.iter(), other.subnets.iter())
    }

    /// Whether each subnet of `self` overlaps a subnet of `other`.
    fn all_subnets_overlap(&self, other: &Self) -> bool {
        self.subnets.iter().all(|here| other.subnets.iter().any(|there| here.contains(there) || there.contains(here)))
    }

    /// Returns the safety options, or `None` if the definition's options are unknown.
    fn safety_options(&self) -> Option<BTreeMap<String, String>> {
        let mut options = self.options.clone()?;
        // The entries of an allow-list may differ, so that an administrator can change them host by host.
        let lists = Vec::from_iter(ALLOW_LIST_KEYS.into_iter().filter(|key| options.contains_key(*key)));
        options.retain(|name, _| is_safety_option(name));
        options.extend(lists.into_iter().map(|key| (key.to_owned(), "set".to_owned())));
        Some(options)
    }

    /// Returns the options with the entries of each allow-list in alphabetical order, because their order has no
    /// meaning.
    fn sorted_options(&self) -> Option<BTreeMap<String, String>> {
        let mut options = self.options.clone()?;
        for (_, list) in options.iter_mut().filter(|(name, _)| ALLOW_LIST_KEYS.contains(&name.as_str())) {
            *list = sort_entries(list);
        }
        Some(options)
    }

    /// Whether the overlay is known to have `allowTo` or `allowFrom`.
    #[must_use]
    pub fn has_allow_lists(&self) -> bool {
        self.options.iter().any(|options| ALLOW_LIST_KEYS.iter().any(|key| options.contains_key(*key)))
    }

    /// Whether this definition lacks a protection that `other` has. The two protections are encryption and `internal`.
    #[must_use]
    pub fn lacks_protection_of(&self, other: &Self) -> bool {
        (other.encrypted && !self.encrypted) || (other.internal == Some(true) && self.internal == Some(false))
    }

    /// Returns the first setting in which two definitions differ. A setting that is unknown in either definition is
    /// skipped.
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
            allows_clear_text: _,
            ingress,
            internal: _,
            options: _,
            version: _,
            creator: _,
            created: _,
        } = self;
        Difference::of_values("VNI", vni, &other.vni)
            .or_else(|| Difference::of_values("port", port, &other.port))
            .or_else(|| Difference::of_lists("subnet", subnets.iter(), other.subnets.iter()))
            .or_else(|| {
                Difference::of_lists("option `hostPrefix`", host_prefixes.values(), other.host_prefixes.values())
            })
            .or_else(|| Difference::of_values("option `encrypted`", encrypted, &other.encrypted))
            .or_else(|| Difference::of_values("option `ingress`", ingress, &other.ingress))
            .or_else(|| Difference::of_values("option `internal`", &self.internal?, &other.internal?))
            .or_else(|| Difference::of_maps("option", "the default", &self.sorted_options()?, &other.sorted_options()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_that_restrict_access_are_safety_options() {
        for name in ["icc", "isolate", "gatewayModeIPv4", "gatewayModeIPv6"] {
            assert!(is_safety_option(name), "{name}");
        }
        for name in ["ipMasq", "no_default_route", "egressRate", "underlay"] {
            assert!(!is_safety_option(name), "{name}");
        }
    }
}
