//! Finds outdated iptables rules: the accept rules for published ports that cnm before 0.3.0 has created.
//!
//! An example is `-A CNI-FORWARD -d 10.1.2.3/32 -m conntrack --ctstate DNAT -j ACCEPT`. `CNI-FORWARD` runs at the top
//! of `FORWARD`, so such a rule overrides the administrator's bans. The callers replace it by a rule that comes after
//! the host's rules (see `iptables_inbound`).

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

/// Lists the rules in `CNI-FORWARD` by which cnm versions before 0.3.0 open published ports, each with its container
/// address.
pub(crate) fn outdated_address_rules(tables: &mut Tables<'_>) -> Result<Vec<(IpNet, ListedRule)>, KernelError> {
    let address =
        |rule: &Rule| Some(rule.destination.as_ref()?.value).filter(|address| *rule == outdated_address_rule(*address));
    let rules = tables.rules(FILTER, CNI_FORWARD, &|rule| address(rule).is_some())?;
    Ok(rules.into_iter().filter_map(|listed| Some((address(&listed.rule)?, listed))).collect())
}
