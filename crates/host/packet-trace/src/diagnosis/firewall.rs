//! Explains why a traced packet was lost inside a netfilter hook. Names the dropping rule and the program that manages
//! it, and advises how to allow the packet.
//!
//! If a rule has dropped the packet, it is the last rule of the last hop.

use cni_protocol::Error;
use model::keys::{bridge, firewall};

use super::Diagnosis;
use super::firewall_advice::{advise_for_firewalld, advise_for_ufw, find_zone, is_ufw_user_chain};
use crate::path::Hop;
use crate::report::{Cause, CauseKind, DroppingRule, find_allow_list};
use crate::tracer::{Action, HookPoint, Layer, MatchedRule, Position};

pub(super) const ICC_ADVICE: &str = "start both containers in a network without that option";
pub(super) const INTERNAL_ADVICE: &str = "also connect the container to a network that is not internal";
const SHARE_ADVICE: &str = "connect both containers to the same network";

/// cnm's network options that drop packets on purpose. Each entry has the name prefix of the chain that implements the
/// option, the option's name, and advice for the user.
const DROPPING_OPTIONS: [(&str, &str, &str); 8] = [
    ("isolate-internal", bridge::INTERNAL.name, INTERNAL_ADVICE),
    ("isolate-all", bridge::INTERNAL.name, INTERNAL_ADVICE),
    ("isolate-icc", "icc=false", ICC_ADVICE),
    ("gateway-mode4", bridge::GATEWAY_MODE_IPV4.name, PUBLISH_ADVICE),
    ("gateway-mode6", bridge::GATEWAY_MODE_IPV6.name, PUBLISH_ADVICE),
    ("ingress-same-bridge", firewall::INGRESS_POLICY.name, SHARE_ADVICE),
    ("ingress-isolated", firewall::INGRESS_POLICY.name, ICC_ADVICE),
    ("macspoofchk", bridge::MAC_SPOOF_CHECK.name, "restore the container's original MAC address"),
];
const PUBLISH_ADVICE: &str = "publish the port and use the host's address, or connect the client to the same network";

/// Prefixes of table and chain names, each with the program that creates such tables or chains.
const PROGRAM_PREFIXES: [(&str, &str); 8] = [
    ("cnm", "cnm"),
    ("firewalld", "firewalld"),
    ("ufw", "ufw"),
    ("docker", "Docker"),
    ("kube-", "Kubernetes"),
    ("netavark", "netavark"),
    ("f2b-", "fail2ban"),
    ("libvirt", "libvirt"),
];
/// The names that identify rules for Kubernetes NetworkPolicies: the chain prefixes of kube-router, and the tables of
/// kube-network-policies and cnm.
const POLICY_ENGINES: [&str; 5] =
    ["KUBE-ROUTER-", "KUBE-POD-FW-", "KUBE-NWPLCY-", "kube-network-policies", pod_tables::policy_table::NAME];
/// The chains that cnm and Docker create for the administrator's own rules.
const ADMINISTRATOR_CHAINS: [&str; 2] = ["admin", "DOCKER-USER"];

/// Explains why a traced packet has entered a netfilter hook, but has not left it.
pub(super) fn explain(diagnosis: &Diagnosis<'_>, path: &[Hop<'_>], hop: &Hop<'_>) -> Result<Cause, Error> {
    let is_in_forward_hook = hop.is_at(Layer::Ip, HookPoint::Forward, Position::First);
    let Some(rule) = hop.rules.last().filter(|rule| matches!(rule.action, Action::Drop | Action::Divert)) else {
        return Ok(Cause { is_in_forward_hook, ..explain_untraced(hop) });
    };
    let text = hop.namespace.print_rule(rule)?;
    let place = format!("chain {} of table {}", rule.chain, rule.table());
    let location = format!("{place}: {text}");
    // `Divert` is a rule like `queue` or `synproxy`, which hands the packet to code that the trace cannot follow.
    if rule.action == Action::Divert {
        let text =
            format!("a rule {} diverts the packet, and the trace cannot follow it: {location}", hop.namespace.place());
        return Ok(Cause::new(CauseKind::Unknown, text));
    }

    let callers = find_callers(hop, rule);
    // Many firewalls refuse all packets in one shared chain, so only the jump to it shows why this packet was refused.
    let text_with_caller = match callers.first() {
        Some(caller) => format!("{text} (from chain {}: {})", caller.chain, hop.namespace.print_rule(caller)?),
        None => text.clone(),
    };
    let program = find_managing_program(hop, rule);
    let option =
        DROPPING_OPTIONS.iter().find(|(chain, ..)| rule.table_name() == "cnm" && rule.chain.starts_with(chain));
    let mut cause = if let Some(cause) = super::policy::explain_network_policy_drop(hop)? {
        cause
    } else if let Some(cause) = super::policy::explain_diverted_source(hop, rule)? {
        return Ok(cause);
    } else if let Some((_, key)) = find_allow_list(rule, &callers) {
        Cause::new(CauseKind::Option, format!("the network's option {key}"))
    } else if let Some((_, option, advice)) = option {
        Cause::new(CauseKind::Option, format!("the network's option {option}, in {location}")).with_advice(*advice)
    } else {
        let text =
            format!("{} {}, in {place}: {text_with_caller}", program.unwrap_or("the firewall"), hop.namespace.place());
        let advice = match program {
            Some("ufw") => advise_for_ufw(diagnosis, hop, rule),
            Some("firewalld") => advise_for_firewalld(diagnosis, path, hop),
            _ => None,
        };
        Cause { advice, is_in_forward_hook, ..Cause::new(CauseKind::Firewall, text) }
    };
    cause.is_network_policy =
        POLICY_ENGINES.iter().any(|name| rule.chain.starts_with(name) || rule.table_name() == *name);
    let chain = rule.chain.clone();
    let is_plain = hop.namespace.is_host() && hop.checkpoint.layer == Layer::Ip && !hop.is_tunnelled;
    let host_packet = if is_plain { Some(hop.checkpoint.headers) } else { None };
    let leads_to_docker =
        |other: &MatchedRule| matches!(&other.action, Action::Jump(chain) if chain.starts_with("DOCKER"));
    let has_passed_docker = hop.rules.iter().any(|other| other.table() == rule.table() && leads_to_docker(other));
    cause.rule = Some(Box::new(DroppingRule {
        table: rule.table(),
        chain,
        text,
        text_with_caller,
        matched: rule.clone(),
        program,
        hook: hop.checkpoint.hook,
        host_packet,
        has_passed_docker,
        callers,
        zone: find_zone(hop).map(str::to_owned),
    }));
    super::kube_proxy::restate(cause, hop, rule, diagnosis.probe.protocol)
}

/// Returns the jumps that have led from the base chain to `rule`, the innermost first.
fn find_callers(hop: &Hop<'_>, rule: &MatchedRule) -> Vec<MatchedRule> {
    let mut callers: Vec<MatchedRule> = Vec::new();
    for earlier in hop.rules.iter().rev().filter(|earlier| earlier.table() == rule.table()) {
        if earlier.action == Action::Jump(callers.last().unwrap_or(rule).chain.clone()) {
            callers.push(earlier.clone());
        }
    }
    callers
}

/// Explains why a packet has disappeared in a netfilter hook although no nf_tables rule has dropped it.
fn explain_untraced(hop: &Hop<'_>) -> Cause {
    let namespace = hop.namespace;
    let hook = format!("{:?}", hop.checkpoint.hook).to_ascii_uppercase();
    let source = hop.checkpoint.headers.source.ip();
    let text =
        format!("the packet vanishes in the firewall hook {hook} {}, but no nftables rule drops it", namespace.place());

    if hop.checkpoint.layer == Layer::Ip && namespace.has_legacy_iptables(source) {
        let program = if source.is_ipv6() { "ip6tables" } else { "iptables" };
        return Cause::new(
            CauseKind::Untraced,
            format!("{text}; chain {hook} of the legacy iptables cannot be traced"),
        )
        .with_advice(format!(
            "run `{program}-legacy-save --counters` before and after a connection attempt, and see which counter rises"
        ));
    }
    Cause::new(
        CauseKind::Untraced,
        format!("{text}; the cause may be connection tracking, IPVS or legacy ebtables, which are not traced"),
    )
    .with_advice("examine them with `conntrack -S`, `ipvsadm -Ln` and `ebtables-legacy -L --Lc`")
}

/// Returns the program to which a rule or a chain's default policy belongs, if its table or chain shows that.
fn find_managing_program(hop: &Hop<'_>, rule: &MatchedRule) -> Option<&'static str> {
    if ADMINISTRATOR_CHAINS.contains(&rule.chain.as_str()) {
        return None;
    }
    // If `rule` has no handle, it stands for a base chain's policy. The chain's name, like `FORWARD`, does not show who
    // set the policy. Attribute it to ufw if the packet has jumped to a chain `ufw-user-…` in the same table: ufw is
    // then active, and an active ufw sets these policies.
    let leads_to_ufw = |other: &MatchedRule| matches!(&other.action, Action::Jump(chain) if is_ufw_user_chain(chain));
    if rule.handle.is_none() && hop.rules.iter().any(|other| other.table() == rule.table() && leads_to_ufw(other)) {
        return Some("ufw");
    }
    let names = [rule.table_name(), &rule.chain].map(str::to_ascii_lowercase);
    let (_, program) = PROGRAM_PREFIXES.iter().find(|(prefix, _)| names.iter().any(|name| name.starts_with(prefix)))?;
    Some(program)
}
