//! Gives a host of an earlier release its [standby rules](crate::foreign::iptables_standby) in iptables.

use std::collections::HashMap;

use model::{Family, KernelError};
use nf_tables::definition::INET;
use nf_tables::wire::{Effect, Nft, Reply, Request, Step};

use super::deferral::deferral_chain;
use crate::foreign::forward_accept::{
    CNI_FORWARD, DEFAULT_ADMIN_CHAIN, FORWARD, ForwardAccept, SUBNETS_PER_TRANSACTION,
};
use crate::foreign::iptables_accept::{self, Depth};
use crate::foreign::iptables_standby::standby_responses;
use crate::foreign::marker_chains::accepts_with_subnet_chain;
use crate::foreign::{response_marks, subnet_chain};
use crate::iptables::change::ListedRule;
use crate::iptables::nf_tables_variant::{Encoding, nft_table, to_nft};
use crate::iptables::tables::{FILTER, Tables};

/// Creates or converts the accept rules of these subnets.
fn create_rules(nft: &mut Nft, family: Family, subnets: &[ForwardAccept]) -> Result<(), KernelError> {
    for chunk in subnets.chunks(SUBNETS_PER_TRANSACTION) {
        nft.transact(|nft| {
            let generation = nft.generation()?;
            // A subnet that a concurrent DEL has removed must not get rules, because nothing would delete them.
            let mut accepts = accepts_with_subnet_chain(nft, family)?;
            accepts.retain(|accept| chunk.iter().any(|subnet| subnet.chain == accept.chain));
            let replies = nft.ask(&iptables_accept::requests(&accepts))?.replies;
            let steps = iptables_accept::create(nft, &accepts, &replies, DEFAULT_ADMIN_CHAIN, Depth::Rules)?.steps;
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}

/// Converts the standby rules of cnm 0.5.0, which miss the responses that another program has marked.
pub(crate) fn complete_standby_rules(nft: &mut Nft) -> Result<(), KernelError> {
    for family in Family::BOTH {
        let subnets = accepts_with_subnet_chain(nft, family)?;
        let old = iptables_accept::with_old_standby_rules(nft, &subnets)?;
        create_rules(nft, family, &old)?;
    }
    Ok(())
}

/// Replaces the marking rules of cnm 0.8.0 and earlier, which also mark the packets between a subnet's containers.
pub(crate) fn add_skip_rules(nft: &mut Nft) -> Result<(), KernelError> {
    for family in Family::BOTH {
        for accepts in accepts_with_subnet_chain(nft, family)?.chunks(SUBNETS_PER_TRANSACTION) {
            nft.transact(|nft| {
                let generation = nft.generation()?;
                let mut old = Vec::new();
                for accept in accepts {
                    if response_marks::lacks_skip_rule(nft, accept)? {
                        old.push(accept);
                    }
                }
                Ok((Some(generation), response_marks::plan_replacement(nft, family, &old, standby_responses())?))
            })?;
        }
    }
    Ok(())
}

/// Adds the accept rules that cnm 0.5.0 has deferred, and then deletes the chain that says so.
pub(crate) fn add_deferred_rules(nft: &mut Nft, family: Family) -> Result<(), KernelError> {
    let subnets = accepts_with_subnet_chain(nft, family)?;
    create_rules(nft, family, &subnets)?;
    nft.transact(|nft| {
        let view = nft.ask(&[Request::Chain(INET, deferral_chain(family))])?;
        let deletion = Step::DeleteChain(INET, deferral_chain(family).into());
        Ok((Some(view.generation), if view.replies[0].exists() { vec![deletion] } else { Vec::new() }))
    })
}

/// Converts the rules of cnm 0.4.0 and earlier, on a host where nothing else uses the table `filter`. nft(8) can then
/// save and load the host's ruleset.
pub(crate) fn convert_to_standby(nft: &mut Nft) -> Result<(), KernelError> {
    for family in Family::BOTH {
        if has_only_subnet_chains(nft, family)? {
            convert_subnet_chains(nft, family)?;
            convert_jumps(nft, family)?;
        }
    }
    Ok(())
}

fn convert_subnet_chains(nft: &mut Nft, family: Family) -> Result<(), KernelError> {
    for accepts in accepts_with_subnet_chain(nft, family)?.chunks(SUBNETS_PER_TRANSACTION) {
        let accepts = Vec::from_iter(accepts);
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let steps = iptables_accept::plan_family(nft, family, &accepts, standby_responses(), DEFAULT_ADMIN_CHAIN)?;
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}

/// Writes each jump again, because its comment is an iptables extension.
fn convert_jumps(nft: &mut Nft, family: Family) -> Result<(), KernelError> {
    let table = nft_table(family, FILTER);
    let jumps = Tables::Netlink { nft, family }.all_rules(FILTER, &|rule| rule.jump().is_some())?;
    for jumps in jumps.chunks(SUBNETS_PER_TRANSACTION) {
        let mut steps = Vec::new();
        for jump in jumps {
            let Some(rule) = to_nft(&jump.rule, family, Encoding::Native) else { continue };
            steps.push(Step::AddRuleAfter(table, jump.chain.clone(), jump.handle, rule));
            steps.push(Step::DeleteRule(table, jump.chain.clone(), jump.handle));
        }
        // If another program has deleted one of the jumps meanwhile, the kernel refuses the whole transaction.
        nft.commit(&steps)?;
    }
    Ok(())
}

/// Whether the iptables table `filter` exists only for cnm's subnets: it has their chains, the jumps that lead to them,
/// an empty `CNI-ADMIN`, and nothing else.
fn has_only_subnet_chains(nft: &mut Nft, family: Family) -> Result<bool, KernelError> {
    let table = nft_table(family, FILTER);
    let Reply::Table { use_count, .. } = nft.ask(&[Request::Table(table)])?.replies[0] else { return Ok(false) };
    let accepts = accepts_with_subnet_chain(nft, family)?;
    let by_chain: HashMap<&str, _> = accepts.iter().map(|accept| (accept.chain.as_str(), accept)).collect();

    let chains = nft.chains(Some(table))?;
    let is_known =
        |name: &str| [FORWARD, CNI_FORWARD, DEFAULT_ADMIN_CHAIN].contains(&name) || by_chain.contains_key(name);
    // The table's use count also includes its sets, counters and flowtables.
    let has_only_chains = !chains.is_empty() && use_count as usize == chains.len();
    if !has_only_chains || !chains.iter().all(|chain| is_known(&chain.name) && !chain.state.has_policy_drop) {
        return Ok(false);
    }

    let rules = Tables::Netlink { nft, family }.all_rules(FILTER, &|_| true)?;
    Ok(rules.iter().all(|ListedRule { chain, rule, .. }| match (chain.as_str(), rule.effect()) {
        (FORWARD, Effect::Jump(target)) => target == CNI_FORWARD,
        (CNI_FORWARD, Effect::Jump(target)) => target == DEFAULT_ADMIN_CHAIN || by_chain.contains_key(target.as_str()),
        (chain, _) => by_chain.get(chain).is_some_and(|accept| subnet_chain::is_own_rule(accept, rule)),
    }))
}
