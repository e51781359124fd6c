//! Publishes ports with the same iptables rules as the reference plugin `portmap`. In the table `nat`, a container has
//! one chain `CNI-DN-<hash>` for each network. For example, `-p 8080:80` gives these rules:
//!
//! ```text
//! -A CNI-HOSTPORT-DNAT -p tcp -m comment --comment "dnat name: …" -m multiport --dports 8080 -j CNI-DN-6fa0…
//! -A CNI-DN-6fa0… -s 10.1.2.0/24 -p tcp -m tcp --dport 8080 -j CNI-HOSTPORT-SETMARK
//! -A CNI-DN-6fa0… -p tcp -m tcp --dport 8080 -j DNAT --to-destination 10.1.2.3:80
//! ```
//!
//! The first rule is called the container's *jump*. The second marks connections from the container's own subnet for
//! masquerading (hairpin NAT). The third redirects the connections to the container.
//!
//! cnm differs from the reference plugin in four ways:
//!
//! - It drops packets from outside whose source or destination is a loopback address.
//! - It does not redirect loopback addresses other than 127.0.0.1.
//! - It lets a container publish ports on several interfaces in one network. They share the container's chain.
//! - It lets a container publish the same host port in several networks.
//!
//! In that last case, the container has one address in each network, and DNAT must choose among them:
//!
//! - A client in one of these networks is sent to the container's address in the same network.
//! - Any other client is sent through the network that provides the container's default route, because the replies
//!   leave that way. If several networks provide a default route, the first of them is used.

pub(crate) mod chains;
mod existing;
mod planner;

use std::collections::HashSet;

use itertools::Itertools;
use model::{AttachmentId, Family, KernelError, Publication, RuleOwner, attachment_of_iptables_comment};
use nf_tables::wire::{Nft, Reply, Request};

use self::chains::{
    ContainerChain, HOSTPORT_DNAT, OLD_SNAT, PortRules, RAW, dnat_chain, old_snat_chain, parse_redirection,
};
use self::existing::ExistingPorts;
use self::planner::Planner;
use crate::iptables::change::Change;
use crate::iptables::interfaces::{Interfaces, Selection};
use crate::iptables::rule::{Rule, Target};
use crate::iptables::tables::{
    Iptables, NAT, RequiredRule, Tables, change_all, find_iptables_variants, holds_for_any_variant, read_variants,
    variant_requests, variants_of_replies,
};
use crate::redirection::Redirection;

/// Returns the changes that delete the ports which a container publishes at the `selected` addresses in one network.
fn plan_deletion(
    tables: &mut Tables<'_>,
    attachment: &AttachmentId,
    selected: &Selection,
    deleted: &mut Vec<Redirection>,
) -> Result<Vec<Change>, KernelError> {
    let name = dnat_chain(attachment);
    let mut chain = ContainerChain::read(tables, &name)?;
    let is_selected = |port: &mut PortRules| selected.contains(port.redirection.target.ip().into());
    let selected_ports = Vec::from_iter(chain.ports.extract_if(.., is_selected));
    deleted.extend(selected_ports.iter().map(|port| port.redirection.clone()));

    if chain.ports.is_empty() {
        return plan_chain_deletion(tables, attachment);
    }
    if selected_ports.is_empty() {
        return Ok(Vec::new());
    }

    // Rewrite the chain instead of deleting single rules. Two interfaces can have equal rules, and `iptables-restore`
    // would delete the first of them.
    let mut changes = vec![Change::Flush(NAT, name.clone())];
    changes.extend(tables.create(chain.required_rules(&name))?);
    for jump in tables.jumps(NAT, HOSTPORT_DNAT, &name)? {
        let is_matched = |port: &PortRules| port.is_matched_by(&jump.rule);
        if jump.chain == HOSTPORT_DNAT && selected_ports.iter().any(is_matched) && !chain.ports.iter().any(is_matched) {
            changes.push(Change::Delete(NAT, jump));
        }
    }
    Ok(changes)
}

/// Returns the changes that delete a container's chains in one network.
fn plan_chain_deletion(tables: &mut Tables<'_>, attachment: &AttachmentId) -> Result<Vec<Change>, KernelError> {
    let mut changes = Vec::new();
    // Delete the container's DNAT chain. Also delete its SNAT chain, which exists only if a reference plugin before
    // version 0.7 has published the ports. `from` is the shared chain that jumps to `chain`.
    for (chain, from) in [(dnat_chain(attachment), HOSTPORT_DNAT), (old_snat_chain(attachment), OLD_SNAT)] {
        if tables.has_chain(NAT, &chain)? {
            let jumps = tables.jumps(NAT, from, &chain)?.into_iter();
            changes.extend(jumps.map(|jump| Change::Delete(NAT, jump)));
            changes.push(Change::DeleteChain(NAT, chain));
        }
    }
    Ok(changes)
}

/// Returns the containers of `network` that have rules for published ports.
fn list_containers(tables: &mut Tables<'_>, network: &str) -> Result<HashSet<AttachmentId>, KernelError> {
    let prefix = format!("dnat name: {network:?} id: \"");
    let parse = |rule: &Rule| {
        let id = rule.comment()?.strip_circumfix(&prefix, '"')?;
        // Another program's rule may have a similar comment, so also check that the rule jumps to the container's
        // chain. The chain's name depends only on the network and the container id, so pass an empty interface name.
        Some(AttachmentId::new(network, id, "")).filter(|attachment| rule.jump() == Some(&dnat_chain(attachment)))
    };
    let jumps = tables.rules(NAT, HOSTPORT_DNAT, &|rule| parse(rule).is_some())?;
    Ok(jumps.iter().filter_map(|jump| parse(&jump.rule)).collect())
}

/// Why ports are published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    Add,
    /// The ports were published before, and some of their rules are missing.
    Repair,
}

/// Publishes the ports of a container's interface. The ports of its other `interfaces` in the network stay.
///
/// The container may already publish the same host ports on its other interfaces, in any network. If so, the function
/// returns the DNAT rules for these ports. The caller needs the rules when it deletes outdated conntrack entries: a
/// connection that matches one of them is still valid.
pub(crate) fn install(
    nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    publication: &Publication,
    interfaces: &mut Interfaces<'_>,
    occasion: Occasion,
) -> Result<Vec<Redirection>, KernelError> {
    let planner = Planner::new(attachment, publication);
    let mut other_redirections = Vec::new();
    Iptables::host_default(planner.family, nft).change(&[NAT, RAW], &mut |tables| {
        let (changes, redirections) = planner.install(tables, interfaces, occasion)?;
        other_redirections = redirections;
        Ok(changes)
    })?;
    Ok(other_redirections)
}

/// Returns the netlink requests for [`check_ports_free`].
pub(crate) fn requests() -> [Request<'static>; 2] {
    variant_requests(NAT, Some(HOSTPORT_DNAT))
}

/// Fails if another container has published one of the host ports of `publications` with iptables. `replies` are the
/// kernel's replies to [`requests`].
pub(crate) fn check_ports_free(
    nft: &mut Nft,
    replies: &[Reply],
    attachment: &AttachmentId,
    publications: &[&Publication],
) -> Result<(), KernelError> {
    for program in variants_of_replies(replies, NAT)? {
        for publication in publications {
            if Family::of(publication.target.addr()) == program.family {
                let mut iptables = Iptables::new(program, Some(nft));
                iptables.read(&[NAT], |tables| ExistingPorts::find(tables, attachment, publication))?;
            }
        }
    }
    Ok(())
}

/// Which rules of the published ports are compared.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Compared {
    /// The rules that the reference plugin creates, too.
    Reference,
    /// The rules that only cnm creates.
    Additions,
}

/// Returns a message for each missing rule of the published ports.
pub(crate) fn compare(
    nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    publication: &Publication,
    compared: Compared,
) -> Result<Vec<String>, KernelError> {
    let planner = Planner::new(attachment, publication);
    let missing = Iptables::host_default(planner.family, nft).read(&[NAT, RAW], |tables| match compared {
        Compared::Reference => planner.missing(tables),
        Compared::Additions => planner.missing_additions(tables),
    })?;
    Ok(missing.iter().map(RequiredRule::to_string).collect())
}

/// Whether a variant of iptables redirects ports to the address of one of an attachment's `publications`, with the
/// rules of any version of cnm or the reference plugin.
pub(crate) fn exist(
    nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    publications: &[&Publication],
) -> Result<bool, KernelError> {
    let name = dnat_chain(attachment);
    let targets = Selection::Only(publications.iter().map(|publication| publication.target).collect());
    let leads_to_target = |port: &PortRules| targets.contains(port.redirection.target.ip().into());
    holds_for_any_variant(nft, NAT, &name, |tables| {
        Ok(ContainerChain::read(tables, &name)?.ports.iter().any(leads_to_target))
    })
}

/// Lists the DNAT rules of all containers' published ports, from both `iptables-legacy` and `iptables-nft`.
pub(crate) fn list_redirections(nft: Option<&mut Nft>) -> Result<Vec<Redirection>, KernelError> {
    let is_dnat = |rule: &Rule| parse_redirection(rule).is_some();
    let rules = read_variants(nft, NAT, Some(HOSTPORT_DNAT), |_, tables| tables.all_rules(NAT, &is_dnat))?;
    let of_containers = rules.iter().filter(|listed| listed.chain.starts_with("CNI-DN-"));
    Ok(of_containers.filter_map(|listed| parse_redirection(&listed.rule)).collect())
}

/// Lists the DNAT rules of one attachment's published ports.
pub(crate) fn list_of_attachment(
    nft: Option<&mut Nft>,
    attachment: &AttachmentId,
) -> Result<Vec<Redirection>, KernelError> {
    let name = dnat_chain(attachment);
    let ports = read_variants(nft, NAT, Some(&name), |_, tables| Ok(ContainerChain::read(tables, &name)?.ports))?;
    Ok(ports.into_iter().map(|port| port.redirection).collect())
}

/// Returns the redirections of one container's `attachments`, in the order in which other machines meet them.
pub(crate) fn list_in_order(
    nft: Option<&mut Nft>,
    attachments: &[AttachmentId],
) -> Result<Vec<Redirection>, KernelError> {
    let chains = Vec::from_iter(attachments.iter().map(dnat_chain));
    let is_for_all_clients =
        |rule: &Rule| rule.in_interface.is_none() && chains.iter().any(|chain| rule.jump() == Some(chain));
    let listed = read_variants(nft, NAT, Some(HOSTPORT_DNAT), |_, tables| {
        let jumps = tables.rules(NAT, HOSTPORT_DNAT, &is_for_all_clients)?;
        let mut rules = Vec::new();
        for chain in jumps.iter().filter_map(|jump| jump.rule.jump()).dedup() {
            rules.extend(tables.rules(NAT, chain, &|_| true)?);
        }
        Ok(rules)
    })?;
    Ok(listed.iter().filter_map(|listed| parse_redirection(&listed.rule)).collect())
}

/// Returns the containers that have published ports.
pub(crate) fn list_rule_owners(tables: &mut Tables<'_>) -> Result<Vec<RuleOwner>, KernelError> {
    let parse = |rule: &Rule| {
        let attachment = attachment_of_iptables_comment(rule.comment()?.strip_prefix("dnat ")?)?;
        (rule.jump() == Some(&dnat_chain(&attachment))).then_some(attachment)
    };
    let jumps = tables.rules(NAT, HOSTPORT_DNAT, &|_| true)?;
    let mut owners = Vec::new();
    for attachment in jumps.iter().filter_map(|jump| parse(&jump.rule)).collect::<HashSet<_>>() {
        let rules = tables.rules(NAT, &dnat_chain(&attachment), &|_| true)?;
        // Once a container has no link on the host, cnm may delete the container's chain as stale, but only if cnm has
        // certainly created that chain (`is_traceable`). A RETURN rule in the chain proves this, because the reference
        // plugin never adds one.
        let is_created_by_cnm = rules.iter().any(|listed| listed.rule.target == Some(Target::Return));
        let target = rules.iter().find_map(|listed| parse_redirection(&listed.rule));
        owners.extend(target.map(|redirection| RuleOwner {
            is_traceable: is_created_by_cnm,
            ..RuleOwner::of_container(attachment, redirection.target.ip())
        }));
    }
    Ok(owners)
}

/// Deletes the rules of an attachment's published ports. The ports of the container's other `interfaces` stay.
///
/// Appends a `Redirection` to `deleted` for each deleted DNAT rule.
pub(crate) fn remove(
    mut nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    interfaces: &mut Interfaces<'_>,
    deleted: &mut Vec<Redirection>,
) -> Result<(), KernelError> {
    let chain = dnat_chain(attachment);
    let programs = find_iptables_variants(nft.as_deref_mut(), NAT, Some(&chain))?;
    change_all(nft, &programs, NAT, |_, tables| {
        if !tables.has_chain(NAT, &chain)? {
            return plan_chain_deletion(tables, attachment);
        }
        plan_deletion(tables, attachment, &interfaces.select_own(attachment)?, deleted)
    })
}

/// Deletes the published ports of a network's attachments, except for the `valid` ones. `deleted` is as in [`remove`].
pub(crate) fn remove_invalid(
    mut nft: Option<&mut Nft>,
    network: &str,
    valid: &[AttachmentId],
    interfaces: &mut Interfaces<'_>,
    deleted: &mut Vec<Redirection>,
) -> Result<(), KernelError> {
    let programs = find_iptables_variants(nft.as_deref_mut(), NAT, None)?;
    change_all(nft, &programs, NAT, |_, tables| {
        let mut changes = Vec::new();
        for container in list_containers(tables, network)? {
            if let Some(stale) = interfaces.select_stale(&container.container, valid)? {
                changes.extend(plan_deletion(tables, &container, &stale, deleted)?);
            }
        }
        Ok(changes)
    })
}

#[cfg(test)]
mod tests;
