//! Repairs host-wide problems: the routing block, unknown tables, stale firewall rules, and uplinks that ignore router
//! advertisements.
//!
//! With `accept_ra=1`, an uplink ignores router advertisements once cnm has enabled IPv6 forwarding, so a default route
//! that it has learned from them expires.

use std::collections::BTreeSet;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::saved_veths;
use cni_runtime::runtime::Runtime;
use dns_tables::GatewayRedirection;
use itertools::Itertools;
use linux::Linux;
use model::errno::EPROTO;
use model::{Kernel, Netns, RuleOwnerId, is_shared_group};
use netfilter::HostFirewall;

use crate::daemon_socket::Listener;
use crate::routing_block;

/// Restores the routing block, lets uplinks accept router advertisements, and deletes stale firewall rules. Returns a
/// message for each change.
pub fn repair(runtime: &Runtime) -> Result<Vec<String>, Error> {
    let mut changes = routing_block::repair()?;
    changes.extend(accept_advertisements()?);
    changes.extend(replace_unknown_layout(runtime, &[])?);
    changes.extend(delete_stale_rules(&|_| true)?);
    Ok(changes)
}

/// Replaces cnm's tables if their layout is unknown, and returns a message for each. The caller repairs the containers
/// of `restored` afterwards. A table stays if another container would lose its rules, which each REPAIR then reports.
pub fn replace_unknown_layout(runtime: &Runtime, restored: &[SavedResult]) -> Result<Vec<String>, Error> {
    let mut firewall = linux::host_firewall();
    if firewall.find_unknown_layout()?.is_empty() {
        return Ok(Vec::new());
    }

    let is_repaired = |saved: &&SavedResult| {
        NetworkConfig::from_saved(&saved.config, &runtime.config_dir).is_ok_and(|network| !network.disable_check)
    };
    let links = restored.iter().filter(is_repaired).flat_map(saved_veths).map(str::to_owned);
    match firewall.replace_unknown_layout(&Vec::from_iter(links)) {
        Err(error) if error.errno == EPROTO => Ok(Vec::new()),
        changes => Ok(changes?),
    }
}

/// Returns a message for each change that [`repair`] would make.
pub fn plan_repair() -> Result<Vec<String>, Error> {
    let uplinks = find_uplinks_without_advertisements()?
        .map(|names| format!("accept_ra=2 would be set on {names}, so that IPv6 router advertisements are accepted"));
    let stale = find_stale_rules()?.map(|owners| format!("stale firewall rules would be deleted: {owners}"));
    let layout = linux::host_firewall().find_unknown_layout()?;
    Ok([uplinks, stale].into_iter().flatten().chain(layout).chain(routing_block::find_differences()?).collect())
}

/// Returns a message if containers can reach the host's loopback addresses, because a bridge has kept `route_localnet`
/// from a published port, and the rules that guard it are gone.
pub fn find_open_loopback() -> Result<Option<String>, Error> {
    let mut host = Linux::open(None)?;
    for link in host.select_links(&|link| is_shared_group(link.group))? {
        let value = host.sysctl(Netns::Host, &format!("net/ipv4/conf/{}/route_localnet", link.name))?;
        if value.as_deref() == Some("1") {
            let is_open = HostFirewall::new(linux::is_own_address).lacks_loopback_filter()?;
            return Ok(
                is_open.then(|| "the rules that keep containers from the host's 127.0.0.1 are missing".to_owned())
            );
        }
    }
    Ok(None)
}

/// Repairs what [`find_open_loopback`] finds, and returns a message then. Call it after the containers' repair, which
/// restores the rules with the backend of their ports.
pub fn close_loopback() -> Result<Option<String>, Error> {
    if find_open_loopback()?.is_none() {
        return Ok(None);
    }
    HostFirewall::new(linux::is_own_address).restore_loopback_filter()?;
    Ok(Some("restored the rules that keep containers from the host's 127.0.0.1".to_owned()))
}

/// Returns a comma-separated list of the deleted containers and networks that still have firewall rules, or `None` if
/// no rule is stale.
pub fn find_stale_rules() -> Result<Option<String>, Error> {
    let owners = lifecycle::find_stale_rules(&mut Linux::open(None)?)?;
    Ok(describe_owners(&owners, &HostFirewall::new(linux::is_own_address).pending_zone_removals()?))
}

/// Deletes the stale firewall rules whose owner passes `is_selected`. Returns a message for the user, or `None` if
/// there were no such rules.
pub fn delete_stale_rules(is_selected: &dyn Fn(&RuleOwnerId) -> bool) -> Result<Option<String>, Error> {
    // `GatewayRedirection` is the nftables table that redirects DNS queries for gateway addresses to `cnm-resolver`. If
    // the resolver's control socket does not exist, no resolver is running, so the table is stale. A running resolver
    // keeps the table up to date itself.
    if matches!(Listener::at(&resolver_client::Directory::unlocked().socket()), Listener::Absent) {
        GatewayRedirection::delete()?;
    }
    let owners = lifecycle::delete_selected_stale_rules(&mut Linux::open(None)?, is_selected)?;
    let zone_members = HostFirewall::new(linux::is_own_address).finish_zone_removals()?;
    Ok(describe_owners(&owners, &zone_members).map(|owners| format!("deleted stale firewall rules: {owners}")))
}

fn describe_owners(owners: &[RuleOwnerId], zone_members: &[String]) -> Option<String> {
    let mut names: BTreeSet<String> = owners.iter().map(ToString::to_string).collect();
    names.extend(zone_members.iter().map(|member| format!("{member} in a firewalld zone")));
    (!names.is_empty()).then(|| names.iter().join(", "))
}

/// Finds the uplinks that ignore IPv6 router advertisements because cnm has enabled forwarding. Returns their names as
/// a comma-separated list, or `None` if there are none.
pub fn find_uplinks_without_advertisements() -> Result<Option<String>, Error> {
    let uplinks = lifecycle::uplinks_without_advertisements(&mut Linux::open(None)?)?;
    Ok((!uplinks.is_empty()).then(|| uplinks.iter().map(|link| &link.name).join(", ")))
}

/// Sets `accept_ra=2` on the uplinks that ignore router advertisements. Returns a message for each changed uplink.
pub fn accept_advertisements() -> Result<Vec<String>, Error> {
    let mut host = Linux::open(None)?;
    let mut changes = Vec::new();
    for link in lifecycle::uplinks_without_advertisements(&mut host)? {
        let sysctl = lifecycle::accept_advertisements(&link.name);
        host.set_sysctl(Netns::Host, &sysctl.key, &sysctl.value)?;
        // Ignore the error: if the link is not ready yet, the kernel sends a router solicitation once it becomes ready.
        let _ = linux::solicit_routers(link.index);
        changes.push(format!("{} accepts router advertisements: accept_ra is 2", link.name));
    }
    Ok(changes)
}

/// Opens the published ports although a flush has deleted the administrator's rules.
pub fn give_up_admin_rules(runtime: &Runtime) -> Result<(), Error> {
    let lost = netfilter::admin_rules::list_lost()?;
    if !lost.is_empty() {
        runtime.warn(format!("a flush has deleted your rules in {}; add them again", lost.join(" and ")));
    }
    Ok(netfilter::admin_rules::give_up()?)
}
