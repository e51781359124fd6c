//! Explains why a traced packet was lost inside a netfilter hook. Names the dropping rule and the program that manages
//! it.
//!
//! If a rule has dropped the packet, it is the last rule of the last hop.

use cni_protocol::Error;
use model::keys::{bridge, firewall, portmap};
use model::{Family, Protocol};
use netfilter::commands::Admitted;
use netfilter::refusal::Refusal;
use netfilter::{EmptyService, HostFirewall};
use nf_tables::definition::ROUTING_BLOCK_TABLE;

use super::Diagnosis;
use crate::path::Hop;
use crate::report::{Cause, CauseKind, DroppingRule, Fault};
use crate::tracer::{Action, HookPoint, Layer, MatchedRule, Position};

pub(super) const ICC_ADVICE: &str = "start both containers in a network without that option";
pub(super) const INTERNAL_ADVICE: &str = "also connect the container to a network that is not internal";
const SHARE_ADVICE: &str = "connect both containers to the same network";

/// cnm's network options that drop packets on purpose. Each entry has the name prefix of the chain that implements the
/// option, the option's name, and advice for the user.
const DROPPING_OPTIONS: [(&str, &str, &str); 9] = [
    ("isolate-internal", bridge::INTERNAL.name, INTERNAL_ADVICE),
    ("isolate-all", bridge::INTERNAL.name, INTERNAL_ADVICE),
    ("isolate-icc", "icc=false", ICC_ADVICE),
    ("gateway-mode4", bridge::GATEWAY_MODE_IPV4.name, PUBLISH_ADVICE),
    ("gateway-mode6", bridge::GATEWAY_MODE_IPV6.name, PUBLISH_ADVICE),
    ("ingress-same-bridge", firewall::INGRESS_POLICY.name, SHARE_ADVICE),
    ("ingress-isolated", firewall::INGRESS_POLICY.name, ICC_ADVICE),
    ("confined-ports", portmap::DEFAULT_HOST_IP.name, HOST_IP_ADVICE),
    ("macspoofchk", bridge::MAC_SPOOF_CHECK.name, "restore the container's original MAC address"),
];
const PUBLISH_ADVICE: &str = "publish the port and use the host's address, or connect the client to the same network";
const HOST_IP_ADVICE: &str = "to publish the port at another address, name that address in -p";

/// The names that identify rules for Kubernetes NetworkPolicies: the chain prefixes of kube-router, and the tables of
/// kube-network-policies and cnm.
const POLICY_ENGINES: [&str; 5] =
    ["KUBE-ROUTER-", "KUBE-POD-FW-", "KUBE-NWPLCY-", "kube-network-policies", pod_tables::policy_table::NAME];

/// Explains why a traced packet has entered a netfilter hook, but has not left it.
pub(super) fn explain(diagnosis: &Diagnosis<'_>, path: &[Hop<'_>], hop: &Hop<'_>) -> Result<Cause, Error> {
    let is_in_forward_hook = hop.is_at(Layer::Ip, HookPoint::Forward, Position::First);
    let Some(rule) = hop.rules.last().filter(|rule| matches!(rule.action, Action::Drop | Action::Divert)) else {
        return Ok(Cause { is_in_forward_hook, ..explain_untraced(hop) });
    };
    let place = format!("chain {} of table {}", rule.chain, rule.table());
    let location = format!("{place}: {}", hop.namespace.print_rule(rule)?);
    // `Divert` is a rule like `queue` or `synproxy`, which hands the packet to code that the trace cannot follow.
    if rule.action == Action::Divert {
        let text =
            format!("a rule {} diverts the packet, and the trace cannot follow it: {location}", hop.namespace.place());
        return Ok(Cause::new(CauseKind::Unknown, text));
    }

    let dropping = describe_rule(diagnosis, path, hop, rule)?;
    let option = DROPPING_OPTIONS.iter().find(|(chain, ..)| rule.table.name == "cnm" && rule.chain.starts_with(chain));
    let mut cause = if let Some(cause) = super::policy::explain_network_policy_drop(hop)? {
        cause
    } else if let Some(cause) = super::policy::explain_diverted_source(hop, rule)? {
        return Ok(cause);
    } else if let Some((_, key)) = dropping.refusal.allow_list() {
        Cause::new(CauseKind::Option, format!("the network's option {key}"))
    } else if rule.table.name == ROUTING_BLOCK_TABLE {
        let text = format!("cnm keeps the host from routing between its own interfaces, in {place}");
        Cause::new(CauseKind::Firewall, text).with_advice(HostFirewall::advise_routing())
    } else if let Some((_, option, advice)) = option {
        Cause::new(CauseKind::Option, format!("the network's option {option}, in {location}")).with_advice(*advice)
    } else {
        let program = dropping.refusal.program().unwrap_or("the firewall");
        let text = format!("{program} {}, in {place}: {}", hop.namespace.place(), dropping.text_with_caller);
        Cause { is_in_forward_hook, ..Cause::new(CauseKind::Firewall, text) }
    };
    cause.is_network_policy =
        POLICY_ENGINES.iter().any(|name| rule.chain.starts_with(name) || rule.table.name == *name);
    if let Some(connection) = &dropping.connection
        && let Some(service) = EmptyService::of_refusal(&dropping.refusal, connection)?
    {
        cause = explain_empty_service(cause, service);
    }
    Ok(Cause { rule: Some(Box::new(dropping)), ..cause })
}

fn explain_empty_service(cause: Cause, EmptyService { namespace, name, is_local }: EmptyService) -> Cause {
    let describe = format!("`kubectl --namespace {namespace} describe service {name}`");
    let (problem, advice) = if is_local {
        let advice = format!("use a node with one of its pods, or change the traffic policy that {describe} shows");
        ("no endpoints on this node, and its traffic policy is Local", advice)
    } else {
        ("no endpoints", format!("start a pod that gets ready, and that matches the selector that {describe} shows"))
    };
    let cause = cause.restate(format!("the Service {namespace}/{name} has {problem}"));
    cause.with_advice(advice).with_fault(Fault::NoEndpoints)
}

/// Records the facts about the `rule` that has dropped the packet at `hop`, the end of `path`.
fn describe_rule(
    diagnosis: &Diagnosis<'_>,
    path: &[Hop<'_>],
    hop: &Hop<'_>,
    rule: &MatchedRule,
) -> Result<DroppingRule, Error> {
    let mut callers: Vec<&MatchedRule> = Vec::new();
    let mut visited_chains = Vec::new();
    for earlier in hop.rules.iter().rev().filter(|earlier| earlier.table == rule.table) {
        let Action::Jump(chain) = &earlier.action else { continue };
        if *chain == callers.first().unwrap_or(&rule).chain {
            callers.insert(0, earlier);
        }
        visited_chains.insert(0, chain.clone());
    }
    let headers = hop.checkpoint.headers;
    let rules = Vec::from_iter(callers.iter().chain([&rule]).map(|rule| (rule.chain.clone(), rule.handle)));
    let kind = hop.namespace.run(|| Refusal::classify(rule.table, &rules, Family::of(headers.source.ip())))??;

    let text = hop.namespace.print_rule(rule)?;
    // Many firewalls refuse all packets in one shared chain, so only the jump to it shows why this packet was refused.
    let text_with_caller = match callers.last() {
        Some(caller) => format!("{text} (from chain {}: {})", caller.chain, hop.namespace.print_rule(caller)?),
        None => text.clone(),
    };
    let is_on_host = hop.namespace.is_host() && hop.checkpoint.layer == Layer::Ip;
    let protocol = if hop.is_tunnelled { Some(Protocol::Udp) } else { diagnosis.probe.protocol.with_ports() };
    let connection = protocol.map(|protocol| Admitted::connection(headers.source.ip(), headers.destination, protocol));
    let first = path.iter().find(|hop| !hop.is_tunnelled).unwrap_or(hop);
    Ok(DroppingRule {
        table: rule.table(),
        chain: rule.chain.clone(),
        text,
        text_with_caller,
        refusal: Refusal { table: rule.table, hook: hop.checkpoint.hook, rules, visited_chains, kind },
        host_packet: if is_on_host && !hop.is_tunnelled { Some(headers) } else { None },
        connection: if is_on_host { connection } else { None },
        is_redirected: first.checkpoint.headers.destination != headers.destination,
    })
}

/// Explains why a packet has disappeared in a netfilter hook although no nf_tables rule has dropped it.
fn explain_untraced(hop: &Hop<'_>) -> Cause {
    let namespace = hop.namespace;
    let hook = format!("{:?}", hop.checkpoint.hook).to_ascii_uppercase();
    let source = hop.checkpoint.headers.source.ip();
    let text =
        format!("the packet vanishes in the firewall hook {hook} {}, but no nftables rule drops it", namespace.place());

    let (reason, advice) = if hop.checkpoint.layer == Layer::Ip && namespace.has_legacy_iptables(source) {
        let program = if source.is_ipv6() { "ip6tables" } else { "iptables" };
        let advice = format!(
            "run `{program}-legacy-save --counters` before and after a connection attempt, and see which counter rises"
        );
        (format!("chain {hook} of the legacy iptables cannot be traced"), advice)
    } else {
        let advice = "examine them with `conntrack -S`, `ipvsadm -Ln` and `ebtables-legacy -L --Lc`";
        ("the cause may be connection tracking, IPVS or legacy ebtables, which are not traced".into(), advice.into())
    };
    Cause::new(CauseKind::Untraced, format!("{text}; {reason}")).with_advice(advice)
}
