//! The iptables rules that accept new connections to container subnets, for example to a published port. The reference
//! `firewall` plugin has no such rules.
//!
//! cnm adds these rules only if the chain `FORWARD` drops packets by [default](crate::foreign::chain_default). cnm's
//! rules come right before the catch-all rule or the policy.
//!
//! `FORWARD` jumps to `CNM-INBOUND`, which jumps to one `CNM-IN-…` chain per subnet. For example:
//!
//! ```text
//! -A FORWARD -m comment --comment "cnm connections to containers" -j CNM-INBOUND
//! -A CNM-INBOUND -d 10.1.2.0/24 -m comment --comment "cnm accept-cni0-10.1.2.0/24" -j CNM-IN-5b1f0c2a7d9e4c36
//! -A CNM-IN-5b1f0c2a7d9e4c36 -d 10.1.2.0/24 -o cni0 -m conntrack --ctstate DNAT -j ACCEPT
//! ```
//!
//! Packets from the containers, and the responses to them, are normally accepted by another chain: `CNI-FORWARD`, which
//! the reference plugin uses, too.
//!
//! The setting `acceptPublishedPorts` says whether these chains accept new connections. Without it, they do so only
//! beside Docker: see [`ForwardManager`].

use ipnet::IpNet;
use model::{Family, KernelError};
use nf_tables::wire::Effect;

use crate::foreign::chain_default::ChainDefault;
use crate::foreign::forward_accept::{
    CNI_FORWARD, DOCKER_CHAIN, FORWARD, ForwardAccept, InboundConnections, UFW_CHAIN, UFW6_CHAIN,
};
use crate::foreign::settings::{FirewallSettings, table_name};
use crate::iptables::change::{Change, ListedRule};
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::rule::{Condition, Match, Rule, Target, comment};
use crate::iptables::tables::{FILTER, Iptables, Place, RequiredRule, Tables};

/// The chain that jumps to the `CNM-IN-…` chain of each subnet.
pub(crate) const INBOUND: &str = "CNM-INBOUND";

/// The iptables chain `FORWARD`: its rules, and what it does with packets that no explicit rule matches.
pub(crate) struct IptablesForward {
    pub(crate) rules: Vec<ListedRule>,
    pub(crate) default: ChainDefault,
    /// `None` if that has not been looked up yet.
    pub(crate) manager: Option<ForwardManager>,
}

/// Who has made `FORWARD` drop packets by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForwardManager {
    /// ufw is active, with or without Docker.
    Ufw,
    /// Docker sets the policy `DROP` and opens its own ports, so the policy is no decision about published ports.
    Docker,
    /// No known program: the default may be meant to admit only some clients.
    Administrator,
}

impl ForwardManager {
    pub(crate) fn read(tables: &mut Tables<'_>, family: Family) -> Result<Self, KernelError> {
        if is_ufw_active(tables, family)? {
            return Ok(Self::Ufw);
        }
        Ok(if tables.has_chain(FILTER, DOCKER_CHAIN)? { Self::Docker } else { Self::Administrator })
    }

    /// Whether cnm accepts new connections to a subnet that has no value of `acceptPublishedPorts`.
    const fn opens_by_default(self, accept: &ForwardAccept) -> bool {
        match self {
            // `ufw route allow` cannot follow the host ports and Services of pods.
            Self::Ufw => accept.is_for_routed_pods(),
            Self::Docker => true,
            Self::Administrator => false,
        }
    }
}

/// How the installed iptables rules for inbound connections differ from the required rules, and the changes that
/// correct the differences.
#[derive(Debug, Default)]
pub(crate) struct Correction {
    pub(crate) differences: Vec<String>,
    pub(crate) changes: Vec<Change>,
}

impl IptablesForward {
    pub(crate) fn read(tables: &mut Tables<'_>, family: Family) -> Result<Self, KernelError> {
        let has_policy_drop = tables.has_policy_drop(FILTER, FORWARD)?;
        Self::read_with_policy(tables, family, has_policy_drop)
    }

    /// Describes a chain `FORWARD` that does not exist.
    pub(crate) fn absent(family: Family) -> Result<Self, KernelError> {
        Self::read(&mut Tables::parse(""), family)
    }

    /// Reads the rules of the chain `FORWARD`, and finds its catch-all drop rule, if any. `has_policy_drop` says
    /// whether the chain's policy is `DROP`.
    pub(crate) fn read_with_policy(
        tables: &mut Tables<'_>,
        family: Family,
        has_policy_drop: bool,
    ) -> Result<Self, KernelError> {
        let effect = |ListedRule { rule, .. }: &ListedRule| match rule.jump() {
            Some(INBOUND) => Effect::Accept,
            // To find the catch-all rule, `ChainDefault::find` also reads the chains to which `FORWARD` jumps.
            // CNI-FORWARD can be long and never has a catch-all rule. Describe the jump to it as an ordinary rule
            // (`Effect::Other`), so that the chain is not read.
            Some(CNI_FORWARD) => Effect::Other,
            _ => rule.effect(),
        };
        let rules = tables.rules(FILTER, FORWARD, &|_| true)?;
        let mut list = |chain: &str| Ok(tables.rules(FILTER, chain, &|_| true)?.iter().map(effect).collect());
        let default = ChainDefault::find(family, &Vec::from_iter(rules.iter().map(effect)), &mut list)?;
        Ok(Self { rules, default: default.with_policy(has_policy_drop), manager: None })
    }

    /// Returns the index of the first rule that jumps to a chain.
    pub(crate) fn jump_index(&self, chain: &str) -> Option<usize> {
        self.rules.iter().position(|listed| listed.rule.jump() == Some(chain))
    }

    /// Plans the changes that restore each subnet's `CNM-IN-…` chain, and that put the jump to [`INBOUND`] in its
    /// correct place in `FORWARD`.
    pub(crate) fn plan_correction(
        &self,
        tables: &mut Tables<'_>,
        accepts: &[&ForwardAccept],
    ) -> Result<Correction, KernelError> {
        let mut correction = Correction::default();
        // Nothing to do if `FORWARD` accepts by default, and has no jump to CNM-INBOUND from an earlier call.
        if !self.default.refuses && self.jump_index(INBOUND).is_none() {
            return Ok(correction);
        }

        let manager = self.manager.map_or_else(|| ForwardManager::read(tables, accepts[0].family()), Ok)?;
        let mut new_rules = Vec::new();
        let mut needs_jump = false;
        for accept in accepts {
            let chain = accept.inbound_chain();
            let existing = tables.rules(FILTER, &chain, &|_| true)?;
            let subject = format!("chain {chain}, which accepts connections to {},", accept.subnet);
            let rules = required_rules(accept, manager);
            if rules.is_empty() {
                if !existing.is_empty() {
                    correction
                        .differences
                        .push(format!("{subject} should be empty, so that the host's firewall can filter them"));
                    correction.changes.push(Change::Flush(FILTER, chain));
                }
                continue;
            }
            if !self.default.refuses {
                continue;
            }

            needs_jump = true;
            let has_rules = existing.iter().map(|listed| &listed.rule).eq(&rules);
            // `count_uses` returns the number of rules in the chain plus the number of jumps to the chain.
            let has_jump = tables.count_uses(FILTER, &chain)? > existing.len();
            if !has_rules || !has_jump {
                correction.differences.push(format!("{subject} is missing or differs"));
            }
            if !has_rules {
                correction.changes.extend(existing.into_iter().map(|listed| Change::Delete(FILTER, listed)));
                new_rules.extend(rules.into_iter().map(|rule| RequiredRule::append(FILTER, &chain, rule)));
            }
            if !has_jump {
                new_rules.push(RequiredRule::append(FILTER, INBOUND, jump(accept)));
            }
        }

        let problem = match self.jump_index(INBOUND) {
            // The jump to CNI-FORWARD comes after the catch-all rule, so the containers' responses are dropped before
            // CNI-FORWARD can accept them. Inbound connections cannot work then, so do not add or move the jump to
            // CNM-INBOUND.
            _ if self.jump_index(CNI_FORWARD).is_some_and(|index| index >= self.default.start) => None,
            Some(index) => self.default.find_misplacement(index),
            None => needs_jump.then_some("missing"),
        };
        let Some(problem) = problem else {
            correction.changes.extend(tables.create(new_rules)?);
            return Ok(correction);
        };

        correction.differences.push(format!("the rule of chain {FORWARD} that jumps to {INBOUND} is {problem}"));
        if self.default.refuses {
            new_rules.push(self.jump_to_inbound());
        }
        correction.changes.extend(tables.create(new_rules)?);
        let old_jumps = self.rules.iter().filter(|listed| listed.rule.jump() == Some(INBOUND));
        correction.changes.extend(old_jumps.map(|jump| Change::Delete(FILTER, jump.clone())));
        Ok(correction)
    }

    /// Returns the jump from `FORWARD` to [`INBOUND`], placed after the explicit rules of `FORWARD`, and before its
    /// catch-all rule or policy.
    fn jump_to_inbound(&self) -> RequiredRule {
        let jump = format!("{} -j {INBOUND}", comment("cnm connections to containers"));
        RequiredRule { place: Place::After(self.default.start), ..RequiredRule::last(FILTER, FORWARD, &jump) }
    }

    /// Returns the subnets whose inbound connections cnm's rules accept. The list is empty if packets never reach these
    /// rules, because the jump to [`INBOUND`] is missing or comes after the catch-all rule of `FORWARD`.
    pub(crate) fn opened_subnets(&self, tables: &mut Tables<'_>) -> Result<Vec<IpNet>, KernelError> {
        let mut subnets = Vec::new();
        if self.jump_index(INBOUND).is_some_and(|index| index < self.default.start) {
            for chain in tables.rules(FILTER, INBOUND, &|_| true)?.iter().filter_map(|listed| listed.rule.jump()) {
                // The last rule of a subnet's chain accepts the inbound connections, so its `-d` is the subnet. If the
                // ports of routed pods are closed, their chain ends with the rule for responses.
                let last = tables.rules(FILTER, chain, &|rule| !rule.matches.contains(&Match::Established))?.pop();
                subnets.extend(last.and_then(|listed| listed.rule.destination).map(|subnet| subnet.value));
            }
        }
        Ok(subnets)
    }
}

/// Whether cnm's firewall settings on this host forbid cnm to add rules to the iptables table `filter`.
pub(crate) fn is_forbidden(family: Family) -> Result<bool, KernelError> {
    Ok(FirewallSettings::read()?.allows_rules_in(&table_name(nft_table(family, FILTER))) == Some(false))
}

/// Whether ufw is active in the iptables variant (legacy or nft) that `tables` reads.
///
/// ufw is recognised by its chains. For IPv6, finding ufw's IPv4 chain is enough: with the setting `IPV6=no`, ufw
/// creates no IPv6 chain, but still sets the policy in ip6tables.
fn is_ufw_active(tables: &mut Tables<'_>, family: Family) -> Result<bool, KernelError> {
    // When ufw stops or reloads, it deletes its IPv4 chain before its IPv6 chain. In between, only the IPv6 chain shows
    // that ufw still manages the IPv6 rules.
    if family.is_v6() && tables.has_chain(FILTER, UFW6_CHAIN)? {
        return Ok(true);
    }
    // Look for ufw's IPv4 chain in the IPv4 table, even if `tables` reads the IPv6 tables.
    let has_chain = |tables: &mut Tables<'_>| tables.has_chain(FILTER, UFW_CHAIN);
    match tables {
        Tables::Netlink { nft, .. } => has_chain(&mut Tables::Netlink { nft, family: Family::V4 }),
        Tables::Saved { .. } if family.is_v6() => Iptables::host_default(Family::V4, None).read(&[FILTER], has_chain),
        Tables::Saved { .. } => has_chain(tables),
    }
}

/// Returns the rule that accepts packets to a subnet. `state` restricts it to a conntrack state.
pub(crate) fn accept_rule(accept: &ForwardAccept, state: Option<Match>) -> Rule {
    Rule {
        destination: Some(Condition { is_negated: false, value: accept.subnet }),
        out_interface: accept.device.clone().map(|value| Condition { is_negated: false, value }),
        matches: Vec::from_iter(state),
        target: Some(Target::Accept),
        ..Rule::default()
    }
}

/// Returns the jump from [`INBOUND`] to a subnet's chain. It has no condition if that chain also accepts outgoing
/// packets.
pub(crate) fn jump(accept: &ForwardAccept) -> Rule {
    let destination = if accept.precedes_host_rules { accept.address_condition() } else { None };
    Rule { destination, ..accept.jump_to(&accept.inbound_chain()) }
}

/// Returns the rules of a subnet's `CNM-IN-…` chain, which accepts new connections to the subnet.
///
/// The subnet's outgoing packets and their responses are normally accepted in `CNI-FORWARD`, before the host's own
/// rules. If the host's rules must come first (`accept.precedes_host_rules` is false), the `CNM-IN-…` chain accepts
/// these packets instead.
fn required_rules(accept: &ForwardAccept, manager: ForwardManager) -> Vec<Rule> {
    let mut rules = Vec::new();
    if !accept.precedes_host_rules {
        let source = Some(Condition { is_negated: false, value: accept.subnet });
        rules.push(Rule { source, target: Some(Target::Accept), ..Rule::default() });
        rules.push(accept_rule(accept, Some(Match::Established)));
    }
    if accept.accepts_published.unwrap_or(manager.opens_by_default(accept)) {
        rules.push(match accept.inbound {
            InboundConnections::Redirected => accept_rule(accept, Some(Match::Redirected)),
            InboundConnections::All => accept_rule(accept, None),
        });
    }
    rules
}

/// Plans to delete the subnets' `CNM-IN-…` chains, and [`INBOUND`] if no other subnet uses it.
pub(crate) fn plan_deletion(tables: &mut Tables<'_>, accepts: &[&ForwardAccept]) -> Result<Vec<Change>, KernelError> {
    let mut chains = Vec::new();
    for chain in accepts.iter().map(|accept| accept.inbound_chain()) {
        if tables.has_chain(FILTER, &chain)? && !chains.contains(&chain) {
            chains.push(chain);
        }
    }
    if chains.is_empty() {
        return Ok(Vec::new());
    }

    let is_deleted = |listed: &ListedRule| chains.iter().any(|chain| listed.rule.jump() == Some(chain));
    let (mut jumps, remaining_jumps): (Vec<_>, Vec<_>) =
        tables.rules(FILTER, INBOUND, &|_| true)?.into_iter().partition(is_deleted);
    if remaining_jumps.is_empty() && tables.has_chain(FILTER, INBOUND)? {
        jumps.extend(tables.jumps(FILTER, FORWARD, INBOUND)?);
        chains.push(INBOUND.to_owned());
    }
    let jumps = jumps.into_iter().map(|jump| Change::Delete(FILTER, jump));
    Ok(jumps.chain(chains.into_iter().map(|chain| Change::DeleteChain(FILTER, chain))).collect())
}
