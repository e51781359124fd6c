//! The check of `cnm status` for containers that escape a network's allow-lists.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::views::GatewayMode;
use linux::Linux;
use model::keys::firewall::ALLOW_TO;
use model::{ALL_LINKS, ALLOW_LIST_KEYS, AllowList, AllowLists, Family, Kernel, Netns};
use networks::cni_status::safety_keys::{check_label, check_names};
use networks::connect::bypass::{Bypass, effective_lists, leads_around};
use networks::container_plan::check_internal_network;

use super::Scope;
use super::findings::Findings;

/// Reports each container of `network` that lacks the lists, or has another way in or out.
pub(super) fn examine(findings: &mut Findings, scope: Scope<'_>, network: &NetworkConfig) {
    for key in ALLOW_LIST_KEYS {
        match check_label(network, key) {
            // The user may have changed the list in the network's file.
            Some(error) if network.metadata.options.contains_key(key) => findings.add_warning(&network.name, error),
            Some(error) => findings.add_error(&network.name, error),
            None => {}
        }
    }
    let Some(lists) = scope.runtime.allow_lists(network).ok().filter(AllowLists::restricts) else { return };
    if let Err(error) = check_names(network, &lists) {
        findings.add_error(&network.name, error);
    }
    if let Err(error) = check_internal_network(network, &lists) {
        findings.add_warning(&network.name, error);
    }
    let mut bypasses = Vec::new();
    let mut has_confined_container = false;
    for saved in scope.attachments.of(&network.name) {
        let name = container::name_or_sandbox(saved);
        let is_unrestricted = findings.ok_or_record(&format!("the allow-lists of {name}"), lacks_rules(saved));
        if is_unrestricted == Some(true) && !findings.has_problem_in(&network.name) {
            let error = Error::config(format!("the allow-lists are not in force for {name}"));
            findings.add_error(&network.name, error.with_details("restart the network's containers"));
        }
        // An internal network's lists only keep its containers from the host, and are not meant to limit their other
        // networks.
        if network.driver_conf().is_internal() {
            continue;
        }
        match find_bypass(scope, &lists, saved) {
            Ok(None) => has_confined_container = true,
            Ok(Some(bypass)) => bypasses.push((name, bypass)),
            Err(error) => findings.record_failure(&format!("the other interfaces of {name}"), &error),
        }
    }

    // Like an internal network, one with `allowTo=none` confines a database, whose clients need a second network. In an
    // overlay, the database may be on another host.
    let is_back_network =
        lists.to == Some(AllowList::default()) && (has_confined_container || network.overlay().is_some());
    for (name, bypass) in bypasses {
        if is_back_network && bypass.key == ALLOW_TO.name {
            findings.unconfined.entry(network.name.clone()).or_default().push(name);
        } else {
            findings.add_warning(&network.name, bypass.describe(&name));
        }
    }
}

/// A network's allow-lists by key. A list that is `None` allows everything.
pub type ListsInForce = BTreeMap<&'static str, Option<Vec<String>>>;

/// Returns the lists that the kernel has for a network's containers, or that its first container would get.
pub(super) fn in_force(scope: Scope<'_>, network: &NetworkConfig) -> Result<ListsInForce, Error> {
    let running = scope.attachments.of(&network.name).find(|saved| !scope.attachments.is_deleted(saved));
    let applied = netfilter::applied_allow_lists(&network.name, network.primary_bridge_name().as_deref())?;
    let lists = match (running, applied) {
        (None, _) => scope.runtime.allow_lists(network)?,
        (Some(saved), Some(applied)) if !lacks_rules(saved)? => applied,
        (Some(_), _) => AllowLists::default(),
    };
    Ok(lists.by_key().into_iter().map(|(key, list)| (key, list.map(AllowList::to_strings))).collect())
}

/// Whether a running container has no lists in the kernel. This also covers the containers that a repair skips.
fn lacks_rules(saved: &SavedResult) -> Result<bool, Error> {
    for interface in saved.interfaces().filter(|interface| !interface.is_in_sandbox) {
        if netfilter::is_interface_restricted(interface.name)? {
            return Ok(false);
        }
    }
    // Locate the container again: its DEL may just have deleted the rules.
    Ok(saved.result.is_some() && matches!(Locator::default().netns_state(saved), NetnsState::Exists))
}

/// Returns a container's way around one of `lists`.
fn find_bypass(scope: Scope<'_>, lists: &AllowLists, saved: &SavedResult) -> Result<Option<Bypass>, Error> {
    let locator = scope.attachments.locator();
    let netns = locator.path(saved);
    let links = Linux::read_netns(&netns, |kernel| kernel.links(Netns::Sandbox, ALL_LINKS))?;
    for link in links.iter().flatten().filter(|link| link.name != saved.id.ifname && link.name != "lo") {
        let is_of_link = |other: &&SavedResult| {
            other.id.ifname == link.name && system::file::is_same_file(netns.as_ref(), locator.path(other).as_ref())
        };
        let (way, other_lists, is_internal) = match scope.attachments.all().iter().find(is_of_link) {
            Some(other) => {
                let (network, mut other_lists) = effective_lists(scope.runtime, other)?;
                // `allowFrom` also covers these ports in the other network, whose NAT mode admits no other connection.
                let has_nat = network.ip_subnets().iter().all(|subnet| {
                    network.driver_conf().gateway_mode(Family::of(subnet.addr())) == Some(GatewayMode::Nat)
                });
                let ports = saved.port_mappings();
                let has_same_ports = other.port_mappings().iter().all(|port| ports.contains(port));
                if has_nat && network.bridge_name().is_some() && has_same_ports {
                    other_lists.from = Some(AllowList::default());
                }
                (format!("the network {}", network.name), other_lists, network.driver_conf().is_internal())
            }
            None if link.parent_netns.is_some() => {
                (format!("the interface {}", link.name), AllowLists::default(), false)
            }
            // A tunnel's packets leave by one of the other interfaces.
            None => continue,
        };

        for ((key, list), (_, other)) in lists.by_key().into_iter().zip(other_lists.by_key()) {
            if list.is_some_and(|list| leads_around(other, list)) {
                return Ok(Some(Bypass { way, key, is_internal }));
            }
        }
    }
    Ok(None)
}
