//! Finds the allow-list entries that cannot take effect. The advice never suggests removing a list.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use ipnet::IpNet;
use itertools::Itertools;
use model::keys::firewall::{ALLOW_FROM, ALLOW_TO};
use model::{AllowEntry, AllowList, AllowLists, AllowedPeer, Family, NamePattern, is_public_subnet};
use system::message::{and_more, quote};

use super::attachment::{Attachment, HostPort};
use super::plan::Plan;
use crate::store::subnets::overlap;

/// The most entries that a message names.
const MAX_NAMED: usize = 5;

/// What the host knows about the addresses behind entries.
#[derive(Debug, Default)]
pub(super) struct KnownAddresses {
    /// The subnets of the host's addresses.
    pub(super) attached_subnets: Vec<IpNet>,
    /// The names that container DNS has resolved, each with an address.
    pub(super) learned: Vec<(String, IpAddr)>,
}

impl KnownAddresses {
    /// Whether `list` allows all that `entry` does.
    pub(super) fn covers(&self, list: &AllowList, entry: &AllowEntry) -> bool {
        let has_peer = |own: &AllowEntry| match (&own.peer, &entry.peer) {
            (AllowedPeer::Subnet(own), AllowedPeer::Subnet(subnet)) => own.contains(subnet),
            (AllowedPeer::Subnet(own), _) if own.prefix_len() == 0 => true,
            (AllowedPeer::Subnet(own), AllowedPeer::Name(name)) => {
                self.addresses_of(name).next().is_some()
                    && self.addresses_of(name).all(|address| own.contains(&address))
            }
            (AllowedPeer::Internet, AllowedPeer::Subnet(subnet)) => self.is_internet(*subnet),
            (AllowedPeer::Internet, AllowedPeer::Name(name)) => self.is_in_internet(name),
            (AllowedPeer::Name(own), AllowedPeer::Name(name)) if own.is_wildcard && own != name => {
                name.domain.strip_suffix(&own.domain).is_some_and(|subdomain| subdomain.ends_with('.'))
                    && self.is_in_internet(name)
            }
            (own, peer) => own == peer,
        };
        list.0.binary_search(entry).is_ok() || list.0.iter().any(|own| own.has_ports(entry.ports) && has_peer(own))
    }

    fn addresses_of(&self, name: &NamePattern) -> impl Iterator<Item = IpAddr> {
        self.learned
            .iter()
            .filter(|(learned, _)| !name.is_wildcard && *learned == name.domain)
            .map(|(_, address)| *address)
    }

    /// Whether the entry `internet` covers all addresses learned for a name.
    fn is_in_internet(&self, name: &NamePattern) -> bool {
        self.addresses_of(name).all(|address| self.is_internet(address.into()))
    }

    fn is_internet(&self, subnet: IpNet) -> bool {
        is_public_subnet(subnet) && !self.attached_subnets.iter().any(|attached| overlap(attached, &subnet))
    }
}

/// Returns a message and the network's name for each list of the container `name` that has unusable entries.
pub(super) fn find(
    attachments: &[Attachment],
    plan: &Plan,
    known: &KnownAddresses,
    name: &str,
) -> Vec<(String, Error)> {
    let mut messages = Vec::new();
    for (index, attachment) in attachments.iter().enumerate().filter(|(_, attachment)| !attachment.is_internal) {
        if let Some(message) = check_destinations(attachments, plan, known, index, name) {
            messages.push((attachment.network.clone(), message));
        }
    }

    let mut seen_filtering = BTreeSet::new();
    let mut seen_internal = BTreeSet::new();
    for (port, port_plan) in plan.ports.iter().filter(|(port, _)| port.is_public()) {
        // An internal network may be the only one with IPv6.
        let leads_out = Family::BOTH.into_iter().any(|family| {
            plan.ports.get(&HostPort { family, ..*port }).is_some_and(|other| !attachments[other.target()].is_internal)
        });
        let port = format!("port {}/{} of {name}", port.number, port.protocol);
        let target = &attachments[port_plan.target()];
        if !leads_out
            && let Some(outer) = attachments.iter().find(|other| !other.is_internal && !other.is_in_lan)
            && seen_internal.insert(&target.network)
        {
            let warning = Error::config(format!("{port} answers only this host, because the network is internal"));
            messages.push((target.network.clone(), warning.with_details(format!("publish it in {}", outer.network))));
        }
        if port_plan.publishers.len() > 1 && seen_filtering.insert(&port_plan.filtering) {
            let filtering = Vec::from_iter(port_plan.filtering.iter().map(|&index| &attachments[index]));
            messages.extend(check_clients(&filtering, &port));
        }
    }
    messages
}

/// Reports the `allowTo` entries whose connections leave by the gateway's network, whose own list refuses them.
fn check_destinations(
    attachments: &[Attachment],
    plan: &Plan,
    known: &KnownAddresses,
    index: usize,
    name: &str,
) -> Option<Error> {
    let attachment = &attachments[index];
    let mut refused = Vec::new();
    let mut refusing = None;
    for entry in &attachment.lists.to.as_ref()?.0 {
        let families = match &entry.peer {
            // The container reaches the host at its address in this network.
            AllowedPeer::Host => continue,
            AllowedPeer::Subnet(subnet) if attachments.iter().any(|other| has_route_to(other, subnet)) => continue,
            AllowedPeer::Subnet(subnet) => vec![Family::of(subnet.addr())],
            AllowedPeer::Internet | AllowedPeer::Name(_) => Family::BOTH.to_vec(),
        };
        let mut gateways = families.into_iter().filter(|family| attachment.address(*family).is_some());
        let Some(gateway) = gateways.find_map(|family| plan.gateway(family)) else { continue };
        let gateway = &attachments[gateway];
        if !gateway.is_internal && gateway.lists.to.as_ref().is_some_and(|list| !known.covers(list, entry)) {
            refusing = Some(&gateway.network);
            refused.push(entry);
        }
    }

    let gateway = refusing?;
    let msg = format!(
        "{name} cannot use {} in allowTo, because its default route leads to the network {gateway}",
        name_entries(&refused)
    );
    let advice =
        format!("allow that for all containers of {gateway}, too: {}", advise_adding(gateway, ALLOW_TO.name, &refused));
    Some(Error::config(msg).with_details(advice))
}

/// Whether the container reaches a part of `subnet` through this attachment, without a default route.
fn has_route_to(attachment: &Attachment, subnet: &IpNet) -> bool {
    attachment.addresses.iter().chain(&attachment.routes).any(|route| route.trunc().contains(subnet))
}

/// Reports the `allowFrom` entries that another of the `filtering` networks refuses completely for this `port`.
fn check_clients(filtering: &[&Attachment], port: &str) -> Vec<(String, Error)> {
    let lists = Vec::from_iter(filtering.iter().filter_map(|one| Some((&one.network, one.lists.from.as_ref()?))));
    if let Some((network, _)) = lists.iter().find(|(_, list)| list.0.is_empty()) {
        let msg = format!("{port} admits no client in any of its networks, because of allowFrom=none");
        let advice = format!("to admit some, run `cnm network update {network} --add allowFrom=ADDRESS`");
        return vec![((*network).clone(), Error::config(msg).with_details(advice))];
    }

    let mut messages = Vec::new();
    for (network, list) in &lists {
        for (other_network, other_list) in &lists {
            let refused = Vec::from_iter(list.0.iter().filter(|entry| !has_client_of(other_list, entry)));
            if refused.is_empty() {
                continue;
            }
            let msg = format!(
                "{port} refuses {} in allowFrom, because a client must also be in allowFrom of {other_network}",
                name_entries(&refused)
            );
            let advice = format!(
                "admit them to all containers of {other_network}, too: {}",
                advise_adding(other_network, ALLOW_FROM.name, &refused)
            );
            messages.push(((*network).clone(), Error::config(msg).with_details(advice)));
        }
    }
    messages
}

fn has_client_of(list: &AllowList, entry: &AllowEntry) -> bool {
    let AllowedPeer::Subnet(subnet) = &entry.peer else { return false };
    list.0.iter().any(|other| matches!(&other.peer, AllowedPeer::Subnet(clients) if overlap(clients, subnet)))
}

/// Fails if `network` is internal, and its `lists` have entries for the outside.
pub fn check_internal_network(network: &NetworkConfig, lists: &AllowLists) -> Result<(), Error> {
    if !network.driver_conf().is_internal() {
        return Ok(());
    }
    let subnets = network.ip_subnets();
    let is_outside = |entry: &&AllowEntry| match &entry.peer {
        AllowedPeer::Host => false,
        AllowedPeer::Subnet(subnet) => !subnets.iter().any(|own| overlap(&own.trunc(), subnet)),
        AllowedPeer::Internet | AllowedPeer::Name(_) => true,
    };
    for (key, list) in lists.by_key() {
        let outside = Vec::from_iter(list.into_iter().flat_map(|list| &list.0).filter(is_outside));
        if !outside.is_empty() {
            let msg = format!("{} in {key} cannot work, because the network is internal", name_entries(&outside));
            let missing = lists.by_key().into_iter().filter(|(_, list)| list.is_none());
            let closed = String::from_iter(missing.map(|(key, _)| format!(", and with {key}=none")));
            let advice = format!("create the network again without internal{closed}; the lists then refuse the rest");
            return Err(Error::config(msg).with_details(advice));
        }
    }
    Ok(())
}

fn name_entries(entries: &[&AllowEntry]) -> String {
    let (named, rest) = entries.split_at(entries.len().min(MAX_NAMED));
    named.iter().join(",") + &and_more(rest.len())
}

/// Returns the command that adds `entries` to a list. It names at most [`MAX_NAMED`].
fn advise_adding(network: &str, key: &str, entries: &[&AllowEntry]) -> String {
    let (named, rest) = entries.split_at(entries.len().min(MAX_NAMED));
    let more = if rest.is_empty() { "" } else { ", and likewise for the others" };
    format!("`cnm network update {network} --add {}`{more}", quote(&format!("{key}={}", named.iter().join(","))))
}
