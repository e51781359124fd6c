//! Explains why the host has dropped a probe between a container and the outside, and advises the user what to do.
//!
//! [`find_obstacle`] decides on the cause, and [`advise`] gives each cause its remedy.

use std::net::SocketAddr;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::display_name;
use cni_runtime::plugin_kind::PluginKind;
use engine_client::podman::netavark::{self, FirewallDriver};
use ipnet::IpNet;
use model::Family;
use netfilter::HostFirewall;
use netfilter::commands::{accept_in_nftables, to_remedy};
use netfilter::refusal::RefusalKind;
use netfilter::settings::permission::Permission;
use netfilter::settings::{ALLOWED_TABLES, FILE, FirewallSettings};
use networks::default_drop::{
    ChainPorts, advise_allowing_table, default_drop_chains, find_undecided_chains, has_accept_rules,
};
use networks::properties::{forwarding_device, has_pod_routes};
use networks::store::podman::is_in_unmanaged_network;
use packet_trace::{Cause, CauseKind, DroppingRule, Fault};

use super::ProbedConnection;
use super::routed::RoutedAddress;
use crate::firewall_remedy::with_all_pods;

/// A network whose containers cannot open a connection to the outside.
#[derive(Debug, Clone)]
pub struct CutOff {
    pub network: String,
    /// The explanation and the advice for the user.
    pub error: Error,
    /// Whether a forward chain drops the packets without a rule about them. `cnm check` then fails.
    pub is_default_drop: bool,
}

/// A dropped probe from a container to the outside.
pub(super) struct Loss<'a> {
    pub(super) network: &'a NetworkConfig,
    pub(super) way_out: &'a RoutedAddress<'a>,
    pub(super) to: SocketAddr,
    pub(super) cause: &'a Cause,
    /// Whether another project's plugins have connected the containers. Their administrator may want the drop.
    pub(super) is_foreign: bool,
}

/// Why cnm's accept rules have not let a probe pass.
enum Obstacle<'a> {
    ForeignPlugins,
    /// The probe has left its container by an interface of the container's engine, for which cnm adds no rules.
    EngineInterface,
    /// The rule's table of nftables is not in `allowedTables`. The remedy lists it there, and is `None` if the network
    /// would get no accept rules anyway.
    UnlistedTable(&'a DroppingRule, Option<String>),
    /// This table of iptables is in `forbiddenTables`.
    ForbiddenIptables(&'a str),
    MissingPodRules,
    MissingPlugin,
    /// A rule that cnm does not override, or no firewall at all.
    Other,
}

/// Returns the problem of a network all of whose probes were dropped.
pub(super) fn explain(loss: &Loss<'_>) -> Result<CutOff, Error> {
    let kind = match &loss.cause.rule {
        _ if !loss.cause.is_in_forward_hook || loss.way_out.is_added_by_engine => RefusalKind::Explicit,
        Some(rule) => rule.refusal.kind,
        None => HostFirewall::new(linux::is_own_address).classify_untraced_refusal(Family::of(loss.to.ip()))?,
    };
    let obstacle = find_obstacle(loss, kind)?;
    let error = Error::new(Code::LimitedConnectivity, describe(loss, &obstacle)).with_details(advise(loss, &obstacle));
    Ok(CutOff { network: loss.network.name.clone(), error, is_default_drop: kind != RefusalKind::Explicit })
}

/// Returns the problem of a container that leaves through podman's own network, if `probe` was not masqueraded.
pub(super) fn explain_flushed_netavark(saved: &SavedResult, probe: &ProbedConnection) -> Option<CutOff> {
    let has_no_firewall = || netavark::read_firewall_driver() == Ok(FirewallDriver::Named("none".into()));
    let lacks_masquerading = probe.cause.as_ref()?.fault == Some(Fault::NoMasquerading);
    if !lacks_masquerading || is_in_unmanaged_network(probe.from) || has_no_firewall() {
        return None;
    }
    let msg = format!("{} leaves through a network of podman that has lost its masquerading", display_name(saved));
    let error = Error::new(Code::LimitedConnectivity, msg).with_details("run `podman network reload --all`");
    Some(CutOff { network: saved.id.network.clone(), error, is_default_drop: false })
}

/// An obstacle comes before those whose remedy it would defeat: a plugin adds no rules to an unlisted table.
fn find_obstacle<'a>(loss: &Loss<'a>, kind: RefusalKind) -> Result<Obstacle<'a>, Error> {
    let family = Family::of(loss.to.ip());
    let rule = loss.cause.rule.as_deref();
    // Only the legacy iptables has a default drop without a rule in the trace.
    let table = rule.map_or(if family.is_v6() { "ip6 filter" } else { "ip filter" }, |rule| &rule.table);
    let is_forbidden = FirewallSettings::read().unwrap_or_default().allows_rules_in(table) == Some(false);

    Ok(match rule {
        _ if loss.is_foreign => Obstacle::ForeignPlugins,
        _ if loss.way_out.is_added_by_engine => Obstacle::EngineInterface,
        _ if kind != RefusalKind::Default => Obstacle::Other,
        Some(rule) if rule.refusal.find_unlisted_table()?.is_some() => {
            Obstacle::UnlistedTable(rule, advise_allowing_table(&rule.refusal, loss.way_out.address.addr())?)
        }
        _ if is_forbidden => Obstacle::ForbiddenIptables(table),
        _ if has_pod_routes(loss.network) => Obstacle::MissingPodRules,
        _ if !has_accept_rules(loss.network, family) => Obstacle::MissingPlugin,
        _ => Obstacle::Other,
    })
}

fn describe(Loss { way_out, cause, .. }: &Loss<'_>, obstacle: &Obstacle<'_>) -> String {
    let subnet = way_out.address.trunc();
    let packet = if cause.is_for_reply { "a reply" } else { "a new connection" };
    match (obstacle, cause.rule.as_deref()) {
        (Obstacle::EngineInterface, _) => {
            let link = &way_out.gateway_link.name;
            let verb = if cause.names_rule() { "is dropped by" } else { "is lost:" };
            format!("the containers leave through {link}, which is not cnm's; {packet} {verb} {}", cause.text)
        }
        (Obstacle::UnlistedTable(DroppingRule { chain, table, .. }, _), _) => format!(
            "chain {chain} of table {table} drops the packets of {subnet} that its own rules do not accept; cnm adds \
             no accept rules there, because {ALLOWED_TABLES} does not list the table"
        ),
        (_, Some(DroppingRule { chain, table, text_with_caller: rule, .. })) => format!(
            "chain {chain} of table {table} drops packets between {subnet} and other networks: {packet} is dropped by \
             {rule}"
        ),
        (_, None) => format!("traffic between {subnet} and other networks fails; {packet} is lost: {}", cause.text),
    }
}

fn advise(&Loss { network, way_out, to, cause, .. }: &Loss<'_>, obstacle: &Obstacle<'_>) -> String {
    let subnet = way_out.address.trunc();
    let client = if has_pod_routes(network) { "NAMESPACE/POD".into() } else { way_out.address.addr().to_string() };
    let trace = format!("`cnm trace {client} SERVER:PORT` follows a real packet");
    let remedy = cause.advice.as_ref().map(|remedy| format!("{remedy}; ")).unwrap_or_default();
    match obstacle {
        Obstacle::ForeignPlugins => {
            format!(
                "another project's plugins have connected these containers; if they should reach the outside, {trace}"
            )
        }
        Obstacle::EngineInterface if cause.advice.is_none() && cause.rule.is_some() => {
            format!("let that firewall accept the packets from {}, and their replies", way_out.gateway_link.name)
        }
        Obstacle::EngineInterface => cause.advice.clone().unwrap_or(trace),
        Obstacle::UnlistedTable(_, Some(remedy)) => remedy.clone(),
        Obstacle::UnlistedTable(rule, None) => bypass_advice(network, rule, subnet),
        Obstacle::ForbiddenIptables(table) => {
            format!("remove {table} from forbiddenTables in {FILE}; or {remedy}{trace}")
        }
        Obstacle::MissingPodRules => advise_for_pods(cause, subnet),
        Obstacle::MissingPlugin => firewall_plugin_advice(network),
        Obstacle::Other if cause.kind == CauseKind::Firewall => {
            format!("{remedy}{trace}; if you allow only some servers on purpose, also allow the probe to {to}")
        }
        Obstacle::Other => format!("{remedy}{trace}"),
    }
}

/// Advises how the pods' packets pass a forward chain. `subnet` is this node's `podCIDR`.
pub(super) fn advise_for_pods(cause: &Cause, subnet: IpNet) -> String {
    // After a failed read, the general advice below is still right.
    if let Some(rule) = &cause.rule
        && let Ok(Some(remedy)) = advise_allowing_table(&rule.refusal, subnet.addr())
    {
        return remedy;
    }
    match (cause.rule.as_ref().and_then(|rule| rule.refusal.program()), &cause.advice) {
        (Some("firewalld"), Some(advice)) => advice.clone(),
        // cnm's pod should have added accept rules to a chain that drops by default, so its log may have the reason.
        _ => format!(
            "check the log of cnm's pod, or add firewall rules that accept packets from and to {}",
            with_all_pods(subnet)
        ),
    }
}

/// Returns a warning if another firewall drops forwarded packets by a policy or catch-all rule, and cnm adds no accept
/// rules for the network. Used when no test packet can be sent for the network.
pub(super) fn warn_of_default_drop(network: &NetworkConfig) -> Result<Option<Error>, Error> {
    if network.ip_subnets().iter().all(|subnet| has_accept_rules(network, Family::of(subnet.addr()))) {
        let mut undecided = find_undecided_chains(network)?.into_iter();
        return Ok(undecided.find(|(permission, _)| *permission != Permission::PublishedPorts).map(|(_, error)| error));
    }
    let Some(ChainPorts { chain, .. }) = default_drop_chains()?.into_iter().next() else { return Ok(None) };
    let msg = format!("{chain} drops by default, and cnm adds no accept rules to that chain for this network");
    let advice = format!("unless your own rules accept the network's packets, {}", firewall_plugin_advice(network));
    Ok(Some(Error::new(Code::LimitedConnectivity, msg).with_details(advice)))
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
    let mut rules = vec![outbound_match];
    if network.ip_subnets().iter().all(has_gateway_mode) {
        rules.push(inbound_match);
    } else {
        rules.extend(["state established,related", "status dnat"].map(|ct| format!("{inbound_match} ct {ct}")));
    }
    let command = to_remedy(&[accept_in_nftables(table, chain, &rules)]);
    format!("to let the containers bypass that chain, run: {command}")
}
