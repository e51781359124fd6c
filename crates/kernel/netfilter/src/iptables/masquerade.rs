//! Masquerades with the same iptables rules as the reference plugins. Each container has a chain in the table `nat`:
//!
//! ```text
//! -A POSTROUTING -s 10.1.2.3/32 -m comment --comment "name: \"web\" id: \"c0ffee\"" -j CNI-6fa081a84f4feb16e3c81d3f
//! -A CNI-6fa081a84f4feb16e3c81d3f -d 10.1.2.0/24 -m comment --comment "…" -j ACCEPT
//! -A CNI-6fa081a84f4feb16e3c81d3f ! -d 224.0.0.0/4 -m comment --comment "…" -j MASQUERADE
//! ```
//!
//! If a container has two interfaces in one network, they share the chain. If the network has a fixed source address
//! for outgoing packets (`outbound`), `SNAT --to-source` replaces `MASQUERADE`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::{AttachmentId, Family, KernelError, KernelNames, RuleOwner, attachment_of_iptables_comment};
use nf_tables::wire::Nft;

use crate::iptables::change::{Change, ListedRule};
use crate::iptables::interfaces::{Interfaces, Selection};
use crate::iptables::rule::{Rule, Target, comment};
use crate::iptables::tables::{
    Iptables, NAT, RequiredRule, Tables, change_all, find_iptables_variants, holds_for_any_variant,
};

const POSTROUTING: &str = "POSTROUTING";

/// The container addresses to masquerade, and at most one `outbound` source address per family. Without an outbound
/// address, packets get the address of the outgoing interface.
#[derive(Debug, Default)]
pub(crate) struct Masqueraded {
    pub(crate) addresses: Vec<IpNet>,
    pub(crate) outbound: Vec<IpAddr>,
}

/// Returns the iptables rules that masquerade a container's `addresses`, which must all be of one family.
fn required_rules(attachment: &AttachmentId, addresses: &[IpNet], outbound: Option<IpAddr>) -> Vec<RequiredRule> {
    let chain = attachment.masquerade_chain();
    let comment = comment(&attachment.iptables_comment());
    let subnets: BTreeSet<IpNet> = addresses.iter().map(IpNet::trunc).collect();
    // The ACCEPT rules exempt the container's own subnets from masquerading. Insert them at the top, because the chain
    // may already have a MASQUERADE rule for another interface of the container.
    let accept = |subnet: &IpNet| RequiredRule::first(NAT, &chain, &format!("-d {subnet} {comment} -j ACCEPT"));
    // Each rule is inserted above the previous one, so go through the subnets in reverse order.
    let mut rules: Vec<RequiredRule> = subnets.iter().rev().map(accept).collect();

    let multicast = if addresses.iter().any(|address| address.addr().is_ipv6()) { "ff00::/8" } else { "224.0.0.0/4" };
    let target = outbound.map_or_else(|| "MASQUERADE".to_owned(), |address| format!("SNAT --to-source {address}"));
    rules.push(RequiredRule::last(NAT, &chain, &format!("! -d {multicast} {comment} -j {target}")));
    rules.extend(addresses.iter().map(|address| {
        let source = IpNet::from(address.addr());
        RequiredRule::last(NAT, POSTROUTING, &format!("-s {source} {comment} -j {chain}"))
    }));
    rules
}

/// Plans to stop masquerading the `selected` addresses of a container, by deleting their jumps to the container's
/// `chain`. If no jump from POSTROUTING remains, the chain is deleted, too.
fn plan_deletion(tables: &mut Tables<'_>, chain: &str, selected: &Selection) -> Result<Vec<Change>, KernelError> {
    if !tables.has_chain(NAT, chain)? {
        return Ok(Vec::new());
    }

    let is_selected = |jump: &ListedRule| jump.chain == POSTROUTING && selected.contains(source(&jump.rule));
    let (to_delete, remaining_jumps): (Vec<_>, Vec<_>) =
        tables.jumps(NAT, POSTROUTING, chain)?.into_iter().partition(is_selected);
    let mut changes: Vec<Change> = to_delete.into_iter().map(|jump| Change::Delete(NAT, jump)).collect();
    // The container's chain is unused once no jump from POSTROUTING remains. Ignore jumps from other chains, which
    // `Tables::jumps` also returns when it reads the rules with `iptables-save` instead of netlink.
    if remaining_jumps.iter().all(|jump| jump.chain != POSTROUTING) {
        // The container's chain cannot be deleted while a rule jumps to it, so delete other programs' jumps, too.
        changes.extend(remaining_jumps.into_iter().map(|jump| Change::Delete(NAT, jump)));
        changes.push(Change::DeleteChain(NAT, chain.to_owned()));
    }
    Ok(changes)
}

/// Returns a rule's source (`-s`), or 0.0.0.0/0 if it has none.
fn source(rule: &Rule) -> IpNet {
    rule.source.as_ref().map(|source| source.value).unwrap_or_default()
}

/// Returns the ids of a network's containers that have a masquerading chain.
fn list_containers(tables: &mut Tables<'_>, network: &str) -> Result<BTreeSet<String>, KernelError> {
    // A rule's comment names its network and container, like `name: "web" id: "c0ffee"`.
    let prefix = format!("name: {network:?} id: \"");
    let container_id = |rule: &Rule| Some(rule.comment()?.strip_circumfix(&prefix, '"')?.to_owned());
    let mut containers = BTreeSet::new();
    for listed in tables.all_rules(NAT, &|rule| container_id(rule).is_some())? {
        let id = container_id(&listed.rule).unwrap_or_default();
        // The chain's name is derived only from the network and the container id, so pass an empty interface name.
        let chain = AttachmentId::new(network, &id, "").masquerade_chain();
        // Another program's rule may have a similar comment, so check that the rule is in the container's chain or
        // jumps to it.
        if listed.chain == chain || listed.rule.jump() == Some(&chain) {
            containers.insert(id);
        }
    }
    Ok(containers)
}

fn of_family(addresses: &[IpNet], family: Family) -> Vec<IpNet> {
    addresses.iter().filter(|address| Family::of(address.addr()) == family).copied().collect()
}

/// Returns a container's masquerading rules, grouped by address family. Omits a family in which the container has no
/// address.
fn by_family(
    attachment: &AttachmentId,
    masqueraded: &Masqueraded,
) -> impl Iterator<Item = (Family, Vec<RequiredRule>)> {
    let families = Family::BOTH.map(|family| (family, of_family(&masqueraded.addresses, family))).into_iter();
    families.filter(|(_, addresses)| !addresses.is_empty()).map(|(family, addresses)| {
        let outbound = masqueraded.outbound.iter().copied().find(|address| Family::of(*address) == family);
        (family, required_rules(attachment, &addresses, outbound))
    })
}

/// Returns the containers that are masqueraded.
pub(crate) fn list_rule_owners(tables: &mut Tables<'_>) -> Result<Vec<RuleOwner>, KernelError> {
    let rule_owner = |rule: &Rule| {
        let attachment = attachment_of_iptables_comment(rule.comment()?)?;
        let address = rule.source.as_ref()?.value.addr();
        (rule.jump() == Some(&attachment.masquerade_chain())).then(|| RuleOwner::of_container(attachment, address))
    };
    Ok(tables.rules(NAT, POSTROUTING, &|_| true)?.iter().filter_map(|jump| rule_owner(&jump.rule)).collect())
}

/// Creates the missing rules that masquerade an attachment's addresses.
pub(crate) fn install(
    mut nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    masqueraded: &Masqueraded,
) -> Result<(), KernelError> {
    by_family(attachment, masqueraded).try_for_each(|(family, rules)| {
        Iptables::host_default(family, nft.as_deref_mut()).change(&[NAT], &mut |tables| {
            let missing = tables.missing(rules.clone())?;
            tables.create(missing)
        })
    })
}

/// Returns a message for each missing masquerading rule of an attachment.
pub(crate) fn compare(
    mut nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    masqueraded: &Masqueraded,
) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for (family, rules) in by_family(attachment, masqueraded) {
        let missing =
            Iptables::host_default(family, nft.as_deref_mut()).read(&[NAT], |tables| tables.missing(rules))?;
        differences.extend(missing.iter().map(RequiredRule::to_string));
    }
    Ok(differences)
}

/// Whether a variant of iptables masquerades one of an attachment's `addresses`, with the rules of any version of cnm
/// or the reference plugins.
pub(crate) fn exists(
    nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    addresses: &[IpNet],
) -> Result<bool, KernelError> {
    let chain = attachment.masquerade_chain();
    let selected = Selection::Only(addresses.to_vec());
    let is_source_nat = |rule: &Rule| matches!(rule.target, Some(Target::Masquerade | Target::Snat(_)));
    holds_for_any_variant(nft, NAT, &chain, |tables| {
        let jumps = tables.jumps(NAT, POSTROUTING, &chain)?;
        let has_jump = jumps.iter().any(|jump| selected.contains(source(&jump.rule)));
        Ok(has_jump && !tables.rules(NAT, &chain, &is_source_nat)?.is_empty())
    })
}

/// Deletes an attachment's masquerading rules. The rules of the container's other `interfaces` stay. `known` are the
/// attachment's addresses, as far as the caller knows them.
pub(crate) fn remove(
    mut nft: Option<&mut Nft>,
    attachment: &AttachmentId,
    known: &[IpNet],
    interfaces: &mut Interfaces<'_>,
) -> Result<(), KernelError> {
    let chain = attachment.masquerade_chain();
    let programs = find_iptables_variants(nft.as_deref_mut(), NAT, Some(&chain))?;
    change_all(nft, &programs, NAT, |program, tables| {
        if !tables.has_chain(NAT, &chain)? {
            return Ok(Vec::new());
        }
        let known = of_family(known, program.family);
        let selected = if known.is_empty() { interfaces.select_own(attachment)? } else { Selection::Only(known) };
        plan_deletion(tables, &chain, &selected)
    })
}

/// Deletes the masquerading rules of a network's attachments, except for the `valid` ones.
pub(crate) fn remove_invalid(
    mut nft: Option<&mut Nft>,
    network: &str,
    valid: &[AttachmentId],
    interfaces: &mut Interfaces<'_>,
) -> Result<(), KernelError> {
    let programs = find_iptables_variants(nft.as_deref_mut(), NAT, None)?;
    change_all(nft, &programs, NAT, |_, tables| {
        let jumps = tables.rules(NAT, POSTROUTING, &|rule| rule.jump().is_some())?;
        let mut changes = Vec::new();
        for container in list_containers(tables, network)? {
            let Some(stale) = interfaces.select_stale(&container, valid)? else { continue };
            let chain = AttachmentId::new(network, container, "").masquerade_chain();
            let is_stale = |jump: &Rule| jump.jump() == Some(&chain) && stale.contains(source(jump));
            if stale == Selection::ALL || jumps.iter().any(|jump| is_stale(&jump.rule)) {
                changes.extend(plan_deletion(tables, &chain, &stale)?);
            }
        }
        Ok(changes)
    })
}

#[cfg(test)]
mod tests;
