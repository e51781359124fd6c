//! Checks that all hosts define a network in the same way, and that no two hosts have the same tunnel address or the
//! same host subnet.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;

use agent_protocol::Check;
use ipnet::IpNet;

use super::records::Member;
use crate::networks::{LinkSettings, Vni, overlap};
use crate::problem::{Problem, network_problem};

/// A link setting that differs between this host and another host.
pub(super) struct Difference {
    setting: &'static str,
    here: String,
    there: String,
    /// Whether the hosts still exchange endpoints despite the difference, so that the setting can be changed on one
    /// host after the other.
    is_gradual: bool,
}

impl Difference {
    /// Finds the first difference. Differences that disconnect the hosts take precedence over gradual differences.
    pub(super) fn find(here: &LinkSettings, there: &LinkSettings) -> Option<Self> {
        // A host that has no addresses in the network yet does not know its subnets.
        let has_other_subnets = !here.subnets.is_empty() && !there.subnets.is_empty() && here.subnets != there.subnets;

        if here.name != there.name {
            Some(Self::new("name", &here.name, &there.name))
        } else if here.port != there.port {
            Some(Self::new("port", here.port, there.port))
        } else if here.encrypted != there.encrypted {
            Some(Self::new("option `encrypted`", here.encrypted, there.encrypted))
        } else if has_other_subnets && !(all_subnets_overlap(here, there) && all_subnets_overlap(there, here)) {
            Some(Self::new("subnet", list_subnets(here), list_subnets(there)))
        } else if here.mtu != there.mtu {
            Some(Self { is_gradual: true, ..Self::new("MTU", here.mtu, there.mtu) })
        } else if has_other_subnets {
            Some(Self { is_gradual: true, ..Self::new("subnet", list_subnets(here), list_subnets(there)) })
        } else {
            None
        }
    }

    fn new(setting: &'static str, here: impl Display, there: impl Display) -> Self {
        Self { setting, here: here.to_string(), there: there.to_string(), is_gradual: false }
    }

    /// Describes the difference between this host and `host` as a problem.
    pub(super) fn problem(&self, vni: Vni, network: &str, host: &str) -> Problem {
        let what = format!("the {} is {} on this host and {} on {host}", self.setting, self.here, self.there);
        let advice = if self.is_gradual {
            "containers reach each other, but large packets may be lost: on the host with the old value, stop the \
             containers of the network, install the new configuration, and start them again"
        } else {
            "install the same network configuration on all hosts, then recreate the containers of this host"
        };
        network_problem(vni, network, host, &what, advice)
    }
}

fn all_subnets_overlap(first: &LinkSettings, second: &LinkSettings) -> bool {
    first.subnets.iter().all(|subnet| second.subnets.iter().any(|counterpart| overlap(*subnet, *counterpart)))
}

fn list_subnets(definition: &LinkSettings) -> String {
    definition.subnets.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Whether hosts with these definitions exchange endpoints.
pub(super) fn is_compatible(first: &LinkSettings, second: &LinkSettings) -> bool {
    Difference::find(first, second).is_none_or(|difference| difference.is_gradual)
}

/// Finds the definition that most hosts have. The result is the same on all hosts, even if two definitions are equally
/// frequent.
pub(super) fn most_frequent<'a>(definitions: impl Iterator<Item = &'a LinkSettings>) -> Option<&'a LinkSettings> {
    let mut counts: BTreeMap<&LinkSettings, usize> = BTreeMap::new();
    definitions.for_each(|definition| *counts.entry(definition).or_default() += 1);

    counts.keys().copied().max_by_key(|candidate| {
        let supporters = counts.iter().filter(|(definition, _)| is_compatible(candidate, definition));
        (supporters.map(|(_, count)| count).sum::<usize>(), !candidate.subnets.is_empty(), Reverse(*candidate))
    })
}

/// Checks whether this host can take part in a network with its definition, tunnel address and fixed host subnets.
pub(super) fn check<'a>(check: &Check, hosts: impl Iterator<Item = &'a Member> + Clone) -> Result<(), Problem> {
    let Check { vni, definition, local, .. } = check;
    let members = hosts.clone().filter_map(|host| Some((host, host.networks.get(vni)?)));

    if let Some(expected) = most_frequent(members.clone().map(|(_, network)| &network.definition))
        && let Some(difference) = Difference::find(definition, expected).filter(|difference| !difference.is_gradual)
    {
        let supporter = members.clone().find(|(_, network)| is_compatible(&network.definition, expected));
        return Err(difference.problem(*vni, &definition.name, supporter.map_or("", |(host, _)| &host.record.name)));
    }
    if let Some(problem) = hosts.clone().find_map(|host| find_other_vni(*vni, &definition.name, host)) {
        return Err(problem);
    }

    let fixed = check.fixed_subnets();
    for (host, network) in members {
        if network.vtep == *local {
            return Err(same_vtep(*vni, &definition.name, &host.record.name, *local));
        }
        if let Some(subnet) = fixed.iter().find(|subnet| network.gateways.iter().any(|ip| subnet.contains(ip))) {
            return Err(same_subnet(check, &host.record.name, *subnet));
        }
    }
    Ok(())
}

/// Returns a problem if another host has a network with the same name but a different VNI.
pub(super) fn find_other_vni(vni: Vni, name: &str, host: &Member) -> Option<Problem> {
    if host.networks.contains_key(&vni) {
        return None;
    }
    let (other_vni, _) = host.networks.iter().find(|(_, network)| network.definition.name == name)?;
    Some(Difference::new("VNI", vni, other_vni).problem(vni, name, &host.record.name))
}

/// Returns the problem that this host and another host have the same tunnel address.
pub(super) fn same_vtep(vni: Vni, network: &str, host: &str, vtep: IpAddr) -> Problem {
    let advice =
        "give each host an address of its own, or select another one with `local` in the network configuration";
    network_problem(vni, network, host, &format!("{host} has the tunnel address {vtep}, too"), advice)
}

/// Returns the problem that this host and another host assign addresses from the same host subnet.
pub(super) fn same_subnet(check: &Check, host: &str, subnet: IpNet) -> Problem {
    let what = format!("{host} assigns addresses from {subnet}, too");
    let advice = "if the configuration has a range of addresses (`--ip-range`), use another one on each host; \
                  otherwise, install the same version of the plugins and of overlay-agent on this host";
    network_problem(check.vni, &check.definition.name, host, &what, advice)
}
