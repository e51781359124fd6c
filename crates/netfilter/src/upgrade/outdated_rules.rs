//! Finds the iptables rules by which versions before 0.3.0 open published ports ahead of the host's own rules.

use ipnet::IpNet;
use model::KernelError;

use crate::foreign::forward_accept::{CNI_FORWARD, ForwardAccept};
use crate::foreign::iptables_inbound::accept_rule;
use crate::iptables::change::ListedRule;
use crate::iptables::rule::{Match, Rule};
use crate::iptables::tables::{FILTER, Tables};

/// Lists the rules by which versions before 0.3.0 accept new connections in a subnet's `CNM-…` chain.
pub(crate) fn outdated_subnet_rules(
    tables: &mut Tables<'_>,
    accept: &ForwardAccept,
) -> Result<Vec<ListedRule>, KernelError> {
    let outdated = [None, Some(Match::Redirected)].map(|state| accept_rule(accept, state));
    tables.rules(FILTER, &accept.chain, &|rule| outdated.contains(rule))
}

/// Returns the rule in `CNI-FORWARD` by which versions before 0.3.0 open the published ports of an address.
pub(crate) fn outdated_address_rule(address: IpNet) -> Rule {
    accept_rule(&ForwardAccept::of_address(address), Some(Match::Redirected))
}

/// Returns the [outdated rules](outdated_address_rule) of all addresses.
pub(crate) fn outdated_address_rules(tables: &mut Tables<'_>) -> Result<Vec<(IpNet, ListedRule)>, KernelError> {
    let address =
        |rule: &Rule| Some(rule.destination.as_ref()?.value).filter(|address| *rule == outdated_address_rule(*address));
    let rules = tables.rules(FILTER, CNI_FORWARD, &|rule| address(rule).is_some())?;
    Ok(rules.into_iter().filter_map(|listed| Some((address(&listed.rule)?, listed))).collect())
}
