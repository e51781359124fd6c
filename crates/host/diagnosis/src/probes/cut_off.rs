//! Explains why the host has dropped a probe between a container and the outside, and advises the user what to do.
//!
//! A common cause is a default drop: another firewall's forward chain drops the packet by its policy or by a catch-all
//! rule. cnm normally adds accept rules to such a chain, except in these cases:
//!
//! - The chain's table is listed under `forbiddenTables` in the host's firewall settings.
//! - The chain's table looks like a VPN's kill switch, because it blocks the host's own packets, too.
//! - The network's configuration does not ask for accept rules. For example, it lacks the plugin `firewall`.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use ipnet::IpNet;
use model::Family;
use netfilter::commands::{accept_in_nftables, to_remedy};
use netfilter::settings::{FILE, FirewallSettings};
use packet_trace::{Cause, CauseKind, DroppingRule};

use super::way_out::WayOut;
use networks::default_drop::{ChainPorts, default_drop_chains};
use networks::properties::{forwarding_device, has_pod_routes};

/// A network whose containers cannot open a connection to the outside.
#[derive(Debug, Clone)]
pub struct CutOff {
    pub network: String,
    /// The explanation and the advice for the user.
    pub error: Error,
    /// Whether a forward chain drops the packets by default: by its policy or by a catch-all rule.
    pub is_default_drop: bool,
}

/// Explains why a test packet from the container address `from` in `subnet` to the outside address `to` was dropped.
pub(super) fn explain(
    network: &NetworkConfig,
    subnet: IpNet,
    cause: &Cause,
    from: IpAddr,
    to: SocketAddr,
) -> Result<CutOff, Error> {
    let family = Family::of(subnet.addr());
    // The trace cannot see the rules of `iptables-legacy`. So if `cause` names no rule, assume that the packet was
    // dropped in iptables' table `filter`.
    let iptables = if family.is_v6() { "ip6 filter" } else { "ip filter" };
    let table = cause.rule.as_ref().map_or(iptables, |rule| &rule.table);
    let is_forbidden_table =
        FirewallSettings::read().unwrap_or_default().allows_rules_in(&format!("table {table}")) == Some(false);
    let is_default_drop = is_default_drop(cause)?;

    let lost_packet = if cause.is_for_reply { "a reply" } else { "a new connection" };
    let mut msg = match cause.rule.as_deref() {
        Some(DroppingRule { chain, text_with_caller: rule, .. }) => {
            format!(
                "chain {chain} of table {table} drops packets between {subnet} and other networks: {lost_packet} is \
                 dropped by {rule}"
            )
        }
        None => format!("traffic between {subnet} and other networks fails; {lost_packet} is lost: {}", cause.text),
    };
    let client = if has_pod_routes(network) { "NAMESPACE/POD".into() } else { from.to_string() };
    let mut advice = format!("`cnm trace {client} SERVER:PORT` follows a real packet");
    if cause.kind == CauseKind::Firewall {
        advice += &format!("; if you allow only some servers on purpose, also allow the probe to {to}");
    }
    if let Some(remedy) = &cause.advice {
        advice = format!("{remedy}; {advice}");
    }

    match cause.rule.as_deref() {
        _ if !is_default_drop => {}
        Some(rule) if rule.matched.is_in_excluded_table(family)? => {
            let reason = if is_forbidden_table {
                "is in forbiddenTables"
            } else {
                "also blocks packets of the host itself, as a VPN kill switch does"
            };
            msg = format!(
                "chain {} of table {table} drops the packets of {subnet} that its own rules do not accept; cnm adds \
                 no accept rules there, because the table {reason}",
                rule.chain
            );
            advice = bypass_advice(network, rule, subnet);
            if !is_forbidden_table && has_accept_rules(network, family) {
                advice = format!(
                    "unless the table is a VPN kill switch, put {{\"allowedTables\": [\"{table}\"]}} into \
                     {FILE}; or {advice}"
                );
            }
        }
        _ if has_pod_routes(network) => advice = advise_for_pods(cause, subnet),
        _ if !has_accept_rules(network, family) => advice = firewall_plugin_advice(network),
        _ => {}
    }
    if is_default_drop && is_forbidden_table {
        advice = format!("remove {table} from forbiddenTables in {FILE}; or {advice}");
    }

    let error = Error::new(Code::LimitedConnectivity, msg).with_details(advice);
    Ok(CutOff { network: network.name.clone(), error, is_default_drop })
}

/// Advises how the pods' packets pass a forward chain. `subnet` is this node's `podCIDR`.
pub(super) fn advise_for_pods(cause: &Cause, subnet: IpNet) -> String {
    if let (Some("firewalld"), Some(advice)) = (cause.rule.as_ref().and_then(|rule| rule.program), &cause.advice) {
        return advice.clone();
    }
    // cnm's pod should have added accept rules to a chain that drops by default, so its log may have the reason.
    let all_pods = pod_routes::accepted_subnet(subnet).ok().flatten().unwrap_or(subnet);
    format!("check the log of cnm's pod, or add firewall rules that accept packets from and to {all_pods}")
}

/// Explains why a probe was dropped that has left its container by an interface of the container's engine. cnm adds no
/// rules for that interface, so its usual advice does not apply.
pub(super) fn explain_for_engine(network: &NetworkConfig, way_out: &WayOut<'_>, cause: &Cause) -> CutOff {
    let link = &way_out.gateway_link.name;
    let verb = if cause.names_rule() { "is dropped by" } else { "is lost:" };
    let packet = if cause.is_for_reply { "a reply" } else { "a new connection" };
    let msg = format!("the containers leave through {link}, which is not cnm's; {packet} {verb} {}", cause.text);
    let advice = match &cause.advice {
        Some(advice) => advice.clone(),
        None if cause.rule.is_some() => format!("let that firewall accept the packets from {link}, and their replies"),
        None => format!("`cnm trace {} SERVER:PORT` follows a real packet", way_out.address.addr()),
    };
    let error = Error::new(Code::LimitedConnectivity, msg).with_details(advice);
    CutOff { network: network.name.clone(), error, is_default_drop: false }
}

/// Returns a warning instead of a problem, for containers that another project's plugins have connected. Their
/// administrator may want the drop, and cnm's remedies do not apply to them.
pub(super) fn warn_of_foreign(cut_off: CutOff, from: IpAddr) -> Error {
    let advice = "another project's plugins have connected these containers; if they should reach the outside";
    cut_off.error.with_details(format!("{advice}, `cnm trace {from} SERVER:PORT` follows a real packet"))
}

/// Whether a test packet was dropped by a forward chain's policy or catch-all rule, and not by a rule with conditions.
fn is_default_drop(cause: &Cause) -> Result<bool, Error> {
    if !cause.is_in_forward_hook {
        return Ok(false);
    }
    let Some(rule) = &cause.rule else {
        // The trace has not found the rule that dropped the test packet. The rule may belong to `iptables-legacy`,
        // which the trace cannot see. So blame the legacy `FORWARD` chain if its policy or a catch-all rule drops
        // packets.
        return Ok(default_drop_chains()
            .unwrap_or_default()
            .iter()
            .any(|dropping| dropping.chain.ends_with("-legacy")));
    };
    // `callers` are the jumps that have led to the rule. A rule is a catch-all only if no jump has a condition.
    for caller in &rule.callers {
        if !caller.is_unconditional()? {
            return Ok(false);
        }
    }
    Ok(rule.matched.is_unconditional()?)
}

/// Returns a warning if another firewall drops forwarded packets by a policy or catch-all rule, and cnm adds no accept
/// rules for the network. Used when no test packet can be sent for the network.
pub(super) fn warn_of_default_drop(network: &NetworkConfig) -> Result<Option<Error>, Error> {
    if network.ip_subnets().iter().all(|subnet| has_accept_rules(network, Family::of(subnet.addr()))) {
        return Ok(None);
    }
    let Some(ChainPorts { chain, .. }) = default_drop_chains()?.into_iter().next() else { return Ok(None) };
    let msg = format!("{chain} drops by default, and cnm adds no accept rules to that chain for this network");
    let advice = format!("unless your own rules accept the network's packets, {}", firewall_plugin_advice(network));
    Ok(Some(Error::new(Code::LimitedConnectivity, msg).with_details(advice)))
}

/// Whether cnm adds accept rules for a network to other programs' chains.
fn has_accept_rules(network: &NetworkConfig, family: Family) -> bool {
    network.has_plugin(PluginKind::Firewall)
        || network.driver_conf().gateway_mode(family).is_some()
        || has_pod_routes(network)
}

fn firewall_plugin_advice(network: &NetworkConfig) -> String {
    let has_file = !network.file.as_os_str().is_empty();
    let file = if has_file { network.file.to_string_lossy() } else { "the network's configuration".into() };
    format!("add {{\"type\": \"firewall\"}} to \"plugins\" in {file}, and connect the containers again")
}

/// Returns advice with an `nft` command that makes another firewall's chain accept a network's packets. The user needs
/// the command if cnm does not add accept rules to that chain.
fn bypass_advice(network: &NetworkConfig, DroppingRule { table, chain, .. }: &DroppingRule, subnet: IpNet) -> String {
    let device = forwarding_device(network).unwrap_or_default();
    let (outbound_match, inbound_match) = if network.main_plugin().kind() == PluginKind::Ptp {
        let ip = if subnet.addr().is_ipv6() { "ip6" } else { "ip" };
        (format!("iifname \"{device}*\" {ip} saddr {subnet}"), format!("{ip} daddr {subnet}"))
    } else {
        (format!("iifname \"{device}\""), format!("oifname \"{device}\""))
    };

    // If every subnet has a gateway mode (`gatewayModeIPv4`, `gatewayModeIPv6`), cnm itself filters incoming packets,
    // so the other firewall can accept them all. Otherwise, it should let in only replies and connections to published
    // ports.
    let has_gateway_mode = |subnet: &IpNet| network.driver_conf().gateway_mode(Family::of(subnet.addr())).is_some();
    let rules = if network.ip_subnets().iter().all(has_gateway_mode) {
        vec![outbound_match, inbound_match]
    } else {
        vec![
            outbound_match,
            format!("{inbound_match} ct state established,related"),
            format!("{inbound_match} ct status dnat"),
        ]
    };
    let command = to_remedy(&[accept_in_nftables(table, chain, &rules)]);
    format!("to let the containers bypass that chain, run: {command}")
}
