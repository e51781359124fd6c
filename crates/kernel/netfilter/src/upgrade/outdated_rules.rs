//! Finds outdated iptables rules: the accept rules for published ports that cnm versions before 0.3.0 have created.
//!
//! An example is `-A CNI-FORWARD -d 10.1.2.3/32 -m conntrack --ctstate DNAT -j ACCEPT`. `FORWARD` jumps to
//! `CNI-FORWARD` first, so such a rule accepts a client even if the administrator blocks that client further down in
//! `FORWARD`. The callers of this module replace it with a rule that comes after the administrator's rules (see
//! the module `foreign::iptables_inbound`).

use ipnet::IpNet;
use model::KernelError;

use crate::foreign::forward_accept::{CNI_FORWARD, ForwardAccept};
use crate::foreign::iptables_inbound::accept_rule;
use crate::iptables::change::ListedRule;
use crate::iptables::rule::{Match, Rule};
use crate::iptables::tables::{FILTER, Tables};

/// Lists the outdated rules in a subnet's `CNM-…` chain. Versions before 0.3.0 add them to accept new connections to
/// the subnet.
pub(crate) fn outdated_subnet_rules(
    tables: &mut Tables<'_>,
    accept: &ForwardAccept,
) -> Result<Vec<ListedRule>, KernelError> {
    tables.rules(FILTER, &accept.chain, &|rule| is_outdated_subnet_rule(accept, rule))
}

/// Whether `rule` is one of the rules that [`outdated_subnet_rules`] lists.
pub(crate) fn is_outdated_subnet_rule(accept: &ForwardAccept, rule: &Rule) -> bool {
    // The rule exists in two forms: without a conntrack match, and with `--ctstate DNAT` (`Match::Redirected`).
    [None, Some(Match::Redirected)].into_iter().any(|state| *rule == accept_rule(accept, state))
}

/// Returns the rule that versions before 0.3.0 add to `CNI-FORWARD` to open the published ports of a container's
/// `address`.
pub(crate) fn outdated_address_rule(address: IpNet) -> Rule {
    accept_rule(&ForwardAccept::of_address(address), Some(Match::Redirected))
}

/// Lists the rules that versions before 0.3.0 have added to `CNI-FORWARD` to open published ports. Each rule is
/// returned with the container address that it matches.
pub(crate) fn outdated_address_rules(tables: &mut Tables<'_>) -> Result<Vec<(IpNet, ListedRule)>, KernelError> {
    let address =
        |rule: &Rule| Some(rule.destination.as_ref()?.value).filter(|address| *rule == outdated_address_rule(*address));
    let rules = tables.rules(FILTER, CNI_FORWARD, &|rule| address(rule).is_some())?;
    Ok(rules.into_iter().filter_map(|listed| Some((address(&listed.rule)?, listed))).collect())
}
