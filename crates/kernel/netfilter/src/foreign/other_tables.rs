//! Maintains cnm's accept rules in other programs' nftables chains that drop forwarded packets by default. For the
//! chains of iptables, see `iptables_accept`.
//!
//! cnm's rules belong just before the chain's default, so that the host's explicit rules decide first.
//!
//! Only the tables in the setting `allowedTables` get the rules. A chain's default is the administrator's decision,
//! too: it may admit only some clients, or be a VPN's kill switch.

use itertools::Itertools;
use model::{Family, KernelError};
use nf_tables::definition::INET;
use nf_tables::wire::{
    Effect, Hook, ListedRule, Nft, Operator, Request, Rule, Selector, Step, Table, TableFamily, Verdict,
};

use crate::foreign::chain_default::ChainDefault;
use crate::foreign::forward_accept::{FORWARD, ForwardAccept, InboundConnections};
use crate::foreign::marker_chains::with_settings;
use crate::foreign::settings::{ALLOWED_TABLES, FirewallSettings, table_name};

pub(crate) const FIREWALLD: Table = Table { family: TableFamily::Inet, name: "firewalld" };

/// The netlink request that looks up firewalld's table. The table exists while firewalld runs with its nftables
/// backend.
pub(crate) const FIREWALLD_REQUEST: Request<'static> = Request::Table(FIREWALLD);

/// Another program's nftables base chain on the hook `forward`.
pub(crate) struct ForwardChain {
    pub(crate) table: Table,
    pub(crate) name: String,
    has_policy_drop: bool,
}

impl ForwardChain {
    /// Lists the forward chains of other programs that [can hold cnm's rules](can_hold_native_rules).
    pub(crate) fn list(nft: &mut Nft) -> Result<Vec<Self>, KernelError> {
        let chains = nft.chains(None)?;
        let forwarding = chains.iter().filter(|chain| chain.has_hook(Hook::FORWARD)).filter_map(|chain| {
            let table = Table::with_name(TableFamily::of_ip(chain.family)?, chain.table.clone());
            let has_policy_drop = chain.state.has_policy_drop;
            let is_eligible = table != INET && can_hold_native_rules(table, &chain.name);
            is_eligible.then(|| Self { table, name: chain.name.clone(), has_policy_drop })
        });
        Ok(forwarding.collect())
    }

    /// Lists the chain's rules, and finds out what it does with packets of this family that no explicit rule matches.
    pub(crate) fn read(&self, nft: &mut Nft, family: Family) -> Result<(Vec<ListedRule>, ChainDefault), KernelError> {
        let (rules, default) = read_chain(nft, self.table, &self.name, family)?;
        Ok((rules, default.with_policy(self.has_policy_drop)))
    }

    /// Whether the chain sees the packets of this address family.
    pub(crate) fn handles_family(&self, family: Family) -> bool {
        self.table.family != if family.is_v6() { TableFamily::Ipv4 } else { TableFamily::Ipv6 }
    }
}

/// Whether cnm can add its accept rules to a chain directly through nftables. The result is false for these
/// chains:
///
/// - The chain `FORWARD` of iptables. The module `iptables_accept` adds the rules to that chain.
/// - The chains in the table `firewalld`. Newer versions of firewalld let no other program add rules to that table,
///   so cnm adds its subnets to a firewalld zone instead.
/// - The chains in the table `firewalld_policy_drop`. firewalld uses that table to drop all packets on purpose,
///   during a reload and in panic mode.
pub(super) fn can_hold_native_rules(table: Table, chain: &str) -> bool {
    let belongs_to_iptables = table.name == "filter" && table.family != TableFamily::Inet && chain == FORWARD;
    !table.name.starts_with(FIREWALLD.name) && !belongs_to_iptables
}

/// Lists a chain's rules, and finds out what they do with packets of `family` that no explicit rule matches.
pub(super) fn read_chain(
    nft: &mut Nft,
    table: Table,
    name: &str,
    family: Family,
) -> Result<(Vec<ListedRule>, ChainDefault), KernelError> {
    let effects = |rules: &[ListedRule]| -> Vec<Effect> { rules.iter().map(|rule| rule.effect.clone()).collect() };
    let rules = nft.rules(table, name)?;
    let mut list = |chain: &str| Ok(effects(&nft.rules(table, chain)?));
    let default = ChainDefault::find(family, &effects(&rules), &mut list)?;
    Ok((rules, default))
}

/// The number of accept rules that cnm adds to a chain for a subnet that must not get inbound connections
/// (`acceptPublishedPorts` is false). One rule accepts outgoing packets, and the other accepts their responses.
pub(crate) const RULES_WITHOUT_INBOUND: usize = 2;

/// Compares cnm's accept rules in other programs' chains with the required rules. Returns a message for each
/// difference, and the nftables changes that correct the rules.
///
/// The comparison is slow, because it dumps all chains. So ADD normally compares the rules only when it connects a
/// subnet's first container.
fn compare_and_plan(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<(Vec<String>, Vec<Step>), KernelError> {
    if accepts.is_empty() {
        return Ok(Default::default());
    }
    let mut differences = Vec::new();
    let mut additions = Vec::new();
    let mut deletions = Vec::new();
    for chain in &ForwardChain::list(nft)? {
        let ForwardChain { table, name, .. } = chain;
        let is_allowed = FirewallSettings::read()?.allows_rules_in(&table_name(*table)) == Some(true);
        for accept in with_settings(nft, accepts)?.iter().filter(|accept| chain.handles_family(accept.family())) {
            let (chain_rules, default) = chain.read(nft, accept.family())?;
            let wanted = if is_allowed { accept_rules(accept, table.family) } else { Vec::new() };
            let accept_indexes = Vec::from_iter(chain_rules.iter().positions(|rule| rule.comment == accept.comment));

            let subnet = accept.subnet;
            let difference = if !is_allowed && !accept_indexes.is_empty() {
                format!("has cnm's rules that accept {subnet}, although {ALLOWED_TABLES} does not list this table")
            } else if accept_indexes.len() > wanted.len() {
                format!("has more of cnm's accept rules for {subnet} than the setting acceptPublishedPorts requires")
            } else if let Some(place) = accept_indexes.iter().find_map(|index| default.find_misplacement(*index)) {
                format!("accepts {subnet} {place}")
            } else if default.refuses && accept_indexes.len() < wanted.len() {
                format!("drops {subnet}: the rules that accept it are missing")
            } else {
                continue;
            };

            differences.push(format!("chain {name} of {table} {difference}"));
            let handles = accept_indexes.iter().map(|index| chain_rules[*index].handle);
            deletions.extend(handles.map(|handle| Step::DeleteRule(*table, name.clone(), handle)));
            if default.refuses {
                // All rules are inserted at the same position, so insert them in reverse order.
                additions.extend(wanted.into_iter().rev().map(|rule| match chain_rules[..default.start].last() {
                    Some(previous) => Step::AddRuleAfter(*table, name.clone(), previous.handle, rule),
                    None => Step::InsertRule(*table, name.clone(), rule),
                }));
            }
        }
    }
    // Add the new rules before deleting the old ones. A new rule is positioned by the handle of the preceding rule,
    // which may be one of the rules to delete.
    Ok((differences, [additions, deletions].concat()))
}

/// Returns the changes that correct cnm's accept rules in other programs' chains.
///
/// - Missing rules are created.
/// - Rules are moved if they come after the chain's catch-all drop rule, or if they would bypass the host's own rules.
/// - Unwanted rules are deleted, for example from a table that `allowedTables` does not list.
pub(crate) fn plan_correction(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    compare_and_plan(nft, accepts).map(|(_, steps)| steps)
}

/// Returns a message for each chain in which cnm's accept rules are missing, misplaced or surplus.
pub(crate) fn compare(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<String>, KernelError> {
    compare_and_plan(nft, accepts).map(|(differences, _)| differences)
}

/// Returns the nftables changes that delete cnm's accept rules for the subnets in `accepts` from other programs'
/// chains. Does not read `cnm-firewall.json`, so that DEL works even if that file is invalid.
pub(crate) fn plan_deletion(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for chain in &ForwardChain::list(nft)? {
        let mut rules = nft.rules(chain.table, &chain.name)?;
        rules.retain(|rule| accepts.iter().any(|accept| accept.comment == rule.comment));
        steps.extend(rules.into_iter().map(|rule| Step::DeleteRule(chain.table, rule.chain, rule.handle)));
    }
    Ok(steps)
}

/// Returns the nftables rules that let a subnet's packets through another program's chain. The rules accept:
///
/// - The subnet's outgoing packets, and the responses to them.
/// - New connections to the subnet, unless the firewall option `acceptPublishedPorts` is false. `accept.inbound`
///   selects either all connections, or only connections to published ports (`ct status dnat`).
pub(crate) fn accept_rules(accept: &ForwardAccept, table: TableFamily) -> Vec<Rule> {
    let family = accept.family();
    // The packets of other networks pass these rules. So compare the address first, which costs less than a name.
    let match_subnet = |address| {
        let mut rule = Rule::default();
        // Match `meta nfproto` only in an `inet` table. nft(8) 1.0.6 aborts when it lists this match in an `ip` or
        // `ip6` table.
        if table == TableFamily::Inet {
            rule = rule.address_word(address, accept.subnet).family(family);
        }
        rule.address(address, accept.subnet, Operator::Equal)
    };
    let mut from_subnet = match_subnet(Selector::saddr(family));
    let mut to_subnet = match_subnet(Selector::daddr(family));
    if let Some(device) = &accept.device {
        from_subnet = from_subnet.iifname(device);
        to_subnet = to_subnet.oifname(device);
    }

    let rules = match (accept.accepts_published, accept.inbound) {
        (Some(false), _) => vec![from_subnet, to_subnet.established()],
        (_, InboundConnections::Redirected) => {
            vec![from_subnet, to_subnet.clone().established(), to_subnet.redirected()]
        }
        (_, InboundConnections::All) => vec![from_subnet, to_subnet.clone(), to_subnet.redirected()],
    };
    rules.into_iter().map(|rule| rule.verdict(Verdict::Accept).comment(&accept.comment)).collect()
}
