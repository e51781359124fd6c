//! Prepares for a firewall that starts later, on a host where iptables is installed but filters no forwarded packet.
//!
//! If Docker or ufw then starts, the chain `FORWARD` drops the packets of running containers, unless it has accept
//! rules for them. But the usual rules harm a host that does not use iptables. Each forwarded packet passes one more
//! hook, and a ruleset that nft(8) has saved with iptables extensions either does not load, or becomes unreadable for
//! iptables. So cnm does one of two things instead:
//!
//! - While the watcher runs, cnm *defers* the rules. An empty chain in `inet cnm` notes that, and the watcher adds the
//!   rules when `FORWARD` appears.
//! - Without the watcher, cnm creates *standby rules*, which consist only of expressions that both nft and iptables
//!   understand. No such expression reads conntrack. So the chain `mark-responses` of `inet cnm` marks the responses,
//!   and the standby rules match the mark.

use std::collections::HashMap;
use std::sync::Arc;

use model::{Family, KernelError};
use system::lock::is_watcher_running;

use crate::foreign::chain_default::Effect;
use crate::foreign::forward_accept::{CNI_FORWARD, DEFAULT_ADMIN_CHAIN, FORWARD, ForwardAccept};
use crate::foreign::iptables_inbound::{INBOUND, IptablesForward};
use crate::foreign::marker_chains::accepts_with_subnet_chain;
use crate::foreign::subnet_chain::{self, RESPONSE_MARK};
use crate::iptables::change::ListedRule;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::{FILTER, Tables};
use crate::nftables::definition::INET;
use crate::nftables::features::forward_filter::MARK_CHAIN;
use crate::wire::{self, Expression, Nft, Reply, Request, Rule, Selector, Step};

/// The comment of an iptables table `filter` that cnm has created for standby rules.
pub(crate) const TABLE_COMMENT: &str = "made by cnm, for a firewall that starts later";

/// Which accept rules a host needs in `iptables-nft`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// No rules, because the watcher adds them in time.
    Deferred,
    Standby,
    /// The usual rules, because `FORWARD` filters packets, or because the network asks for a chain of iptables.
    Full,
}

impl Need {
    /// Finds out which rules the host needs. `forward` is `None` if the chain `FORWARD` does not exist. `admin_chain`
    /// is the network's `iptablesAdminChainName`.
    pub(crate) fn find(
        forward: Option<&IptablesForward>,
        admin_chain: &str,
        has_default_admin_chain: bool,
    ) -> Result<Self, KernelError> {
        if forward.is_some_and(is_filtering) || admin_chain != DEFAULT_ADMIN_CHAIN {
            return Ok(Self::Full);
        }
        // The rules in the administrator's chain take effect only if `FORWARD` leads to that chain.
        let is_unused = forward.is_none() && !has_default_admin_chain;
        Ok(if is_unused && is_watcher_running()? { Self::Deferred } else { Self::Standby })
    }
}

/// Whether `FORWARD` drops by default, or has other rules than cnm's jumps.
fn is_filtering(forward: &IptablesForward) -> bool {
    let is_own = |jump| matches!(jump, Some(CNI_FORWARD | INBOUND));
    forward.default.refuses || !forward.rules.iter().all(|listed| is_own(listed.rule.jump()))
}

/// Returns the name of the empty chain in `inet cnm` that says that the accept rules of this family are deferred.
pub(crate) const fn deferral_chain(family: Family) -> &'static str {
    if family.is_v6() { "deferred-ip6tables" } else { "deferred-iptables" }
}

/// Returns the step that creates the table `filter` with cnm's comment. An existing table keeps its comment.
pub(crate) const fn create_table(family: Family) -> Step {
    Step::AddTable(nft_table(family, FILTER), TABLE_COMMENT)
}

/// The rules of the chain `mark-responses`: one for each subnet with standby rules.
pub(crate) struct MarkingRules(Arc<[wire::ListedRule]>);

impl MarkingRules {
    pub(crate) fn read(nft: &mut Nft) -> Result<Self, KernelError> {
        nft.shared_rules(INET, MARK_CHAIN).map(Self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, accept: &ForwardAccept) -> bool {
        self.0.iter().any(|rule| rule.comment == accept.comment)
    }

    /// Returns the steps that add the subnets' missing rules.
    pub(crate) fn plan_creation(&self, accepts: &[&ForwardAccept]) -> Vec<Step> {
        let missing = accepts.iter().filter(|accept| !self.contains(accept));
        missing.map(|accept| Step::AddRule(INET, MARK_CHAIN.into(), marking_rule(accept))).collect()
    }

    /// Returns the steps that delete the subnets' rules.
    pub(crate) fn plan_deletion(&self, accepts: &[&ForwardAccept]) -> Vec<Step> {
        let of_subnets = self.0.iter().filter(|rule| accepts.iter().any(|accept| accept.comment == rule.comment));
        of_subnets.map(|rule| Step::DeleteRule(INET, MARK_CHAIN.into(), rule.handle)).collect()
    }
}

/// Returns the rule that marks the responses to a subnet. It leaves another program's mark alone.
fn marking_rule(accept: &ForwardAccept) -> Rule {
    let mut rule = Rule::default().daddr(accept.subnet);
    if let Some(device) = &accept.device {
        rule = rule.oifname(device);
    }
    let unmarked_response = rule.established().is(Selector::MARK, [0; 4]);
    let set_mark = [Expression::Immediate(RESPONSE_MARK.to_ne_bytes().into()), Expression::SetMark];
    unmarked_response.then(set_mark).comment(&accept.comment)
}

/// Whether the iptables table `filter` exists only for cnm's subnets: it has their chains, the jumps that lead to them,
/// an empty `CNI-ADMIN`, and nothing else.
pub(crate) fn has_only_subnet_chains(nft: &mut Nft, family: Family) -> Result<bool, KernelError> {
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
