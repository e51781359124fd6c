//! Chooses the commands that let a dropped packet through ufw and firewalld. For a traced connection, they admit only
//! its client, server and port.

use model::{Protocol, is_endpoint_group, is_shared_group};
use netfilter::commands::Admitted;

use super::Diagnosis;
use crate::path::Hop;
use crate::tracer::{Action, HookPoint, MatchedRule};

pub(super) fn is_ufw_user_chain(chain: &str) -> bool {
    chain.starts_with("ufw-user-") || chain.starts_with("ufw6-user-")
}

/// Returns advice on how to let the packet through ufw, or `None` if no `ufw` command would help.
pub(super) fn advise_for_ufw(diagnosis: &Diagnosis<'_>, hop: &Hop<'_>, rule: &MatchedRule) -> Option<String> {
    // `ufw allow` does not help if the packet was dropped before it reached the user's rules, for example by a rule in
    // /etc/ufw/before.rules.
    let has_reached_user_rules =
        hop.rules.iter().any(|other| matches!(&other.action, Action::Jump(chain) if is_ufw_user_chain(chain)));
    let is_denied_by_user = is_ufw_user_chain(&rule.chain);
    let protocol = if has_reached_user_rules { protocol_at(diagnosis, hop) } else { None };
    if is_denied_by_user && (diagnosis.is_sample || protocol.is_none()) {
        return Some("find the rule with `ufw status numbered`, and remove it with `ufw delete NUMBER`".into());
    }

    let headers = hop.checkpoint.headers;
    // cnm recognises its bridges, and the host's ends of its veth pairs, by their link group.
    let input = hop.namespace.links.get(&hop.checkpoint.input);
    let is_from_container = input.is_some_and(|link| is_shared_group(link.group) || is_endpoint_group(link.group));
    let mut packets = Admitted::connection(headers.source.ip(), headers.destination, protocol?);
    if diagnosis.is_sample {
        packets.server = None;
        if !is_from_container {
            packets.client = None;
        }
    }

    // ufw does not prepend a rule for the same packets as an existing one, but `allow` replaces that rule.
    let text = hop.namespace.print_rule(rule).unwrap_or_default();
    let parts = [format!("-s {}/", headers.source.ip()), format!("-d {}/", headers.destination.ip()), "--dport".into()];
    let is_same_rule = parts.iter().all(|part| text.contains(part));
    let allow = if is_denied_by_user && !is_same_rule { "prepend allow" } else { "allow" };
    Some(packets.in_ufw(&match hop.checkpoint.hook {
        HookPoint::Forward => format!("route {allow}"),
        HookPoint::Input => allow.to_owned(),
        _ => format!("{allow} out"),
    }))
}

/// Returns advice on how to let the packet through firewalld, or `None` if there is no advice for this case.
pub(super) fn advise_for_firewalld(diagnosis: &Diagnosis<'_>, path: &[Hop<'_>], hop: &Hop<'_>) -> Option<String> {
    let protocol = protocol_at(diagnosis, hop)?;
    let headers = hop.checkpoint.headers;
    let original = path.iter().find(|hop| !hop.is_tunnelled).unwrap_or(hop).checkpoint.headers.destination;
    match hop.checkpoint.hook {
        HookPoint::Input => {
            // A rule that accepts comes too late for a packet that the administrator's own rules have refused.
            let chain = &hop.dropping_rule()?.chain;
            if chain.ends_with("_deny") || chain.ends_with("_pre") {
                return None;
            }
            let zone = hop.rules.iter().find_map(|rule| match &rule.action {
                Action::Jump(chain) => chain.strip_prefix("filter_IN_").filter(|zone| !zone.starts_with("policy_")),
                _ => None,
            })?;
            Some(Admitted::connection(headers.source.ip(), headers.destination, protocol).in_firewalld(zone))
        }
        // The destination has changed since the start of the trace, so DNAT was applied, as for a published port.
        HookPoint::Forward if headers.destination != original => {
            Some("firewalld refuses published ports if /etc/firewalld/firewalld.conf has StrictForwardPorts=yes".into())
        }
        _ => None,
    }
}

/// Returns the protocol that a firewall must allow: UDP for a packet in a tunnel. `None` if the packet has no ports.
fn protocol_at(diagnosis: &Diagnosis<'_>, hop: &Hop<'_>) -> Option<Protocol> {
    if hop.is_tunnelled { Some(Protocol::Udp) } else { diagnosis.probe.protocol.with_ports() }
}
