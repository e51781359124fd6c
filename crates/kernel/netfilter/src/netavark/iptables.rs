//! cnm's chains for netavark's iptables driver. Each bridge has rules instead of a set's element.

use model::{Family, KernelError};
use nf_tables::wire::Nft;

use super::{Bridge, ISOLATION_CHAIN, Isolation, OPEN_CHAIN, Selection, comment_of};
use crate::foreign::forward_accept::{CNI_FORWARD, FORWARD};
use crate::iptables::change::Change;
use crate::iptables::programs::{self, Program};
use crate::iptables::rule::{Rule, comment, quote};
use crate::iptables::tables::{FILTER, Iptables, RequiredRule, Tables, change_all, find_iptables_variants, has_chain};
use crate::iptables::unused::delete_empty_tables;

/// netavark's chain that selects one of the next two for the packets from its isolated bridges.
const FROM_ISOLATED: &str = "NETAVARK_ISOLATION_1";
/// netavark's chain that drops the packets to its isolated bridges.
const TO_ISOLATED: &str = "NETAVARK_ISOLATION_2";
/// netavark's chain that drops the packets to all its bridges.
const TO_ALL: &str = "NETAVARK_ISOLATION_3";
/// A chain that only netavark creates.
const NETAVARK_FORWARD: &str = "NETAVARK_FORWARD";

pub(super) fn has_isolation_chains(nft: Option<&mut Nft>) -> Result<bool, KernelError> {
    has_chain(nft, FILTER, TO_ISOLATED)
}

pub(super) fn is_intact(mut nft: Option<&mut Nft>, bridge: &Bridge) -> Result<bool, KernelError> {
    for program in list_programs(bridge)? {
        if !Iptables::new(program, nft.as_deref_mut()).read(&[FILTER], |tables| plan(tables, bridge))?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn add(nft: Option<&mut Nft>, bridge: &Bridge) -> Result<(), KernelError> {
    change_all(nft, &list_programs(bridge)?, FILTER, |_, tables| plan(tables, bridge))
}

/// Returns the installed programs that netavark runs for the bridge's address families.
fn list_programs(bridge: &Bridge) -> Result<Vec<Program>, KernelError> {
    let mut installed = Vec::new();
    for family in Family::BOTH.into_iter().filter(|family| bridge.families.contains(family)) {
        match programs::check(family) {
            Ok(()) => installed.push(Program::default(family)),
            Err(error) if error.is_temporary() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(installed)
}

fn list_rules(bridge: &Bridge) -> Vec<RequiredRule> {
    let published = "-m conntrack --ctstate DNAT -j RETURN";
    let mut rules = vec![
        RequiredRule::last(FILTER, ISOLATION_CHAIN, "-m conntrack --ctstate RELATED,ESTABLISHED -j RETURN"),
        RequiredRule::last(FILTER, ISOLATION_CHAIN, published),
        RequiredRule::first(FILTER, OPEN_CHAIN, published),
        RequiredRule::first(FILTER, TO_ALL, &format!("-j {OPEN_CHAIN}")),
    ];

    let name = quote(&bridge.name);
    let comment = comment(&comment_of(&bridge.network));
    let jump = |chain| RequiredRule::last(FILTER, ISOLATION_CHAIN, &format!("-i {name} {comment} -j {chain}"));
    match bridge.isolation {
        Isolation::Normal => rules.push(jump(TO_ISOLATED)),
        Isolation::Strict => rules.push(jump(TO_ALL)),
        Isolation::Open => {
            rules.push(RequiredRule::last(FILTER, OPEN_CHAIN, &format!("-o {name} {comment} -j DROP")));
            // netavark drops the responses of a strict network, but `CNI-FORWARD` may accept them before that.
            rules.push(RequiredRule::first(
                FILTER,
                ISOLATION_CHAIN,
                &format!("-o {name} {comment} -j {FROM_ISOLATED}"),
            ));
        }
    }
    rules
}

fn plan(tables: &mut Tables<'_>, bridge: &Bridge) -> Result<Vec<Change>, KernelError> {
    let required = list_rules(bridge);
    let mut missing = tables.missing(required.clone())?;
    let mut deleted = Vec::new();

    // The jump must come before the one to `CNI-FORWARD`, which accepts the containers' packets.
    let mut jumps =
        tables.rules(FILTER, FORWARD, &|rule| matches!(rule.jump(), Some(ISOLATION_CHAIN | CNI_FORWARD)))?;
    if jumps.first().is_none_or(|first| first.rule.jump() != Some(ISOLATION_CHAIN)) {
        jumps.retain(|jump| jump.rule.jump() == Some(ISOLATION_CHAIN));
        deleted.extend(jumps);
        missing.push(RequiredRule::first(FILTER, FORWARD, &format!("-j {ISOLATION_CHAIN}")));
    }

    // The network may have had another bridge or option.
    let comment = comment_of(&bridge.network);
    let is_outdated = |rule: &Rule| rule.comment() == Some(&comment) && required.iter().all(|one| one.rule != *rule);
    for chain in [ISOLATION_CHAIN, OPEN_CHAIN] {
        deleted.extend(tables.rules(FILTER, chain, &is_outdated)?);
    }

    // Delete first, because `iptables-restore` deletes the first rule with the same text.
    let mut changes = Vec::from_iter(deleted.into_iter().map(|rule| Change::Delete(FILTER, rule)));
    changes.extend(tables.create(missing)?);
    Ok(changes)
}

pub(super) fn remove(mut nft: Option<&mut Nft>, is_selected: Selection<'_>) -> Result<(), KernelError> {
    let programs = find_iptables_variants(nft.as_deref_mut(), FILTER, Some(ISOLATION_CHAIN))?;
    change_all(nft.as_deref_mut(), &programs, FILTER, |_, tables| plan_removal(tables, is_selected))?;
    delete_empty_tables(nft, &programs)
}

fn plan_removal(tables: &mut Tables<'_>, is_selected: Selection<'_>) -> Result<Vec<Change>, KernelError> {
    if !tables.has_chain(FILTER, ISOLATION_CHAIN)? {
        return Ok(Vec::new());
    }
    let mut bridge_rules = Vec::new();
    for chain in [ISOLATION_CHAIN, OPEN_CHAIN] {
        bridge_rules.extend(tables.rules(FILTER, chain, &|rule| rule.comment().is_some())?);
    }
    let count = bridge_rules.len();
    bridge_rules.retain(|listed| listed.rule.comment().is_some_and(is_selected));
    if bridge_rules.len() < count {
        return Ok(bridge_rules.into_iter().map(|rule| Change::Delete(FILTER, rule)).collect());
    }

    let mut jumps = tables.jumps(FILTER, FORWARD, ISOLATION_CHAIN)?;
    jumps.extend(tables.jumps(FILTER, TO_ALL, OPEN_CHAIN)?);
    let mut changes = Vec::from_iter(jumps.into_iter().map(|jump| Change::Delete(FILTER, jump)));
    let mut chains = vec![ISOLATION_CHAIN, OPEN_CHAIN];
    if !tables.has_chain(FILTER, NETAVARK_FORWARD)? {
        for chain in [FROM_ISOLATED, TO_ISOLATED, TO_ALL] {
            if tables.rules(FILTER, chain, &|rule| rule.jump() != Some(OPEN_CHAIN))?.is_empty() {
                chains.push(chain);
            }
        }
    }
    for chain in chains {
        if tables.has_chain(FILTER, chain)? {
            changes.push(Change::DeleteChain(FILTER, chain.into()));
        }
    }
    Ok(changes)
}
