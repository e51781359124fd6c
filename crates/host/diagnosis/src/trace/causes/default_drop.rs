//! Advises how one connection passes a firewall chain that drops by default, if no program manages that chain.

use netfilter::commands::to_remedy;
use packet_trace::Cause;

use super::Failure;

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let cause = failure.cause;
    let protocol = failure.connection.options.to.protocol.with_ports()?;
    let rule = cause.rule.as_deref()?;
    let packet = rule.host_packet?;
    // A policy or catch-all rule is only a default. Any other rule is the administrator's decision.
    let is_plain_policy = rule.program.is_none() && rule.callers.is_empty() && failure.facts.is_unconditional_rule;
    if !is_plain_policy || cause.is_for_reply || cause.advice.is_some() {
        return None;
    }

    let connection = packet.admitted(protocol);
    let [request, reply] = match (rule.table.as_str(), rule.chain.as_str()) {
        // Docker moves its own rules to the top of FORWARD when it starts, and leaves this chain alone.
        ("ip filter" | "ip6 filter", "FORWARD") if rule.has_passed_docker => connection.in_iptables("DOCKER-USER"),
        ("ip filter" | "ip6 filter", chain @ ("INPUT" | "FORWARD" | "OUTPUT")) => connection.in_iptables(chain),
        (table, chain) => connection.in_nftables(table, chain),
    };
    let advice = if cause.is_in_forward_hook { to_remedy(&[request, reply]) } else { to_remedy(&[request]) };
    Some(cause.clone().with_advice(advice))
}
