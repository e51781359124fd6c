//! Checks that all hosts define a network in the same way, and that no two hosts have the same tunnel address or the
//! same host subnet.
//!
//! A host subnet is the range of an overlay's subnet from which one host assigns addresses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use agent_protocol::{Check, Difference};
use ipnet::IpNet;

use super::records::Member;
use crate::networks::{LinkSettings, Vni, overlap};
use crate::problem::{Problem, network_problem};

/// Returns the first setting whose difference makes two hosts ignore each other's containers: the network's name, its
/// port, its encryption, or subnets that do not overlap.
fn disconnecting_difference(here: &LinkSettings, there: &LinkSettings) -> Option<Difference> {
    let difference = Difference::of_values("name", &here.name, &there.name)
        .or_else(|| Difference::of_values("port", &here.port, &there.port))
        .or_else(|| Difference::of_values("option `encrypted`", &here.encrypted, &there.encrypted));
    if difference.is_some() {
        return difference;
    }
    if all_subnets_overlap(here, there) && all_subnets_overlap(there, here) {
        return None;
    }
    Difference::of_lists("subnet", here.subnets.iter(), there.subnets.iter())
}

/// Returns a problem if the link settings of this host and `host` differ in any way.
pub(super) fn find_other_settings(vni: Vni, here: &LinkSettings, there: &LinkSettings, host: &str) -> Option<Problem> {
    if let Some(difference) = disconnecting_difference(here, there) {
        return Some(disconnected(vni, &here.name, host, &difference));
    }

    // Hosts with different MTUs or overlapping subnets still exchange endpoints, so that these settings can be changed
    // on one host after the other.
    let difference = Difference::of_values("MTU", &here.mtu, &there.mtu)
        .or_else(|| Difference::of_lists("subnet", here.subnets.iter(), there.subnets.iter()))?;
    let advice = "containers reach each other, but large packets may be lost: on the host with the old value, stop the \
                  containers of the network, install the new configuration, and start them again";
    Some(network_problem(vni, &here.name, host, &describe_difference(&difference, host), advice))
}

/// Returns the problem to report when a differing setting disconnects this host's containers from `host`.
fn disconnected(vni: Vni, network: &str, host: &str, difference: &Difference) -> Problem {
    let advice = "install the same network configuration on all hosts, then recreate the containers of this host";
    network_problem(vni, network, host, &describe_difference(difference, host), advice)
}

/// Returns the message for a difference between this host and `host`.
pub(super) fn describe_difference(Difference { setting, here, there }: &Difference, host: &str) -> String {
    format!("the {setting} is {here} on this host and {there} on {host}")
}

fn all_subnets_overlap(first: &LinkSettings, second: &LinkSettings) -> bool {
    first.subnets.iter().all(|subnet| second.subnets.iter().any(|counterpart| overlap(*subnet, *counterpart)))
}

/// Whether two hosts' settings for a network agree well enough to connect their containers.
pub(super) fn is_compatible(first: &LinkSettings, second: &LinkSettings) -> bool {
    disconnecting_difference(first, second).is_none()
}

/// Returns the settings that are compatible with the most `definitions`. In a tie, settings with subnets win, and then
/// the lowest by `Ord`, so that all hosts get the same result.
pub(super) fn most_frequent<'a>(definitions: impl Iterator<Item = &'a LinkSettings>) -> Option<&'a LinkSettings> {
    let mut counts: BTreeMap<&LinkSettings, usize> = BTreeMap::new();
    definitions.for_each(|definition| *counts.entry(definition).or_default() += 1);

    counts.keys().copied().max_by_key(|candidate| {
        let supporters = counts.iter().filter(|(definition, _)| is_compatible(candidate, definition));
        (supporters.map(|(_, count)| count).sum::<usize>(), !candidate.subnets.is_empty(), Reverse(*candidate))
    })
}

/// Checks the network in the plugin's request against the other `hosts`. Its settings must match the majority, and no
/// other host may use its tunnel address or its explicitly configured address ranges.
pub(super) fn check<'a>(check: &Check, hosts: impl Iterator<Item = &'a Member> + Clone) -> Result<(), Problem> {
    let Check { vni, definition, local, .. } = check;
    let members = hosts.clone().filter_map(|host| Some((host, host.networks.get(vni)?)));

    if let Some(expected) = most_frequent(members.clone().map(|(_, network)| &network.definition))
        && let Some(difference) = disconnecting_difference(definition, expected)
    {
        let supporter = members.clone().find(|(_, network)| is_compatible(&network.definition, expected));
        let host = supporter.map_or("", |(host, _)| &host.record.name);
        return Err(disconnected(*vni, &definition.name, host, &difference));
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
    Some(disconnected(vni, name, &host.record.name, &Difference::of_values("VNI", &vni, other_vni)?))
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
