//! Implements Docker's gateway modes, which limit the connections that enter a network from outside
//! ([`Intent::Inbound`](model::Intent)).
//!
//! For a container with `-p 8080:80`, the modes allow these connections:
//!
//! - `nat`: only to port 8080 of the host.
//! - `routed`: also to port 80 of the container's own address, and ICMP.
//! - `nat-unprotected`: all connections, so this mode needs no chain.
//!
//! In the modes `nat` and `routed`, a bridge has one chain per IP family that enforces the mode. The
//! [forward filter](super::forward_filter) selects that chain by the packet's output interface.

use model::{Family, Inbound};
use nf_tables::wire::{Element, Key, Rule, Verdict};

use crate::nftables::definition::{ChainKind, Scope, SharedChain};
use crate::nftables::features::forward_filter::{GATEWAY_MODE_BASE, GATEWAY_MODES4, GATEWAY_MODES6};
use crate::nftables::port_maps::{apply_direct_ports, match_published_ports};

/// The IPv4 chain of a bridge in the gateway mode `nat` ([`Inbound::HostPorts`]).
pub(crate) static NAT4: ChainKind = ChainKind {
    prefix: "gateway-mode4-nat",
    scope: Scope::Interface,
    base: &GATEWAY_MODE_BASE,
    rules: |chain| allow_only(common_matches(chain)),
    elements: |chain| vec![chain.device_element(&GATEWAY_MODES4)],
    purpose: "apply the gateway mode of {device}",
    conflict: "chain {other} (used by {networks}) applies another gateway mode; \"gatewayModeIPv4\" and \
               \"gatewayModeIPv6\" must be the same for all networks on a bridge, and cannot change while \
               containers are connected",
};
pub(crate) static NAT6: ChainKind =
    ChainKind { prefix: "gateway-mode6-nat", elements: |chain| vec![chain.device_element(&GATEWAY_MODES6)], ..NAT4 };
/// The IPv4 chain of a bridge in the gateway mode `routed` ([`Inbound::PublishedPorts`]).
pub(crate) static ROUTED4: ChainKind =
    ChainKind { prefix: "gateway-mode4-routed", rules: |chain| routed_rules(chain, Family::V4), ..NAT4 };
pub(crate) static ROUTED6: ChainKind =
    ChainKind { prefix: "gateway-mode6-routed", rules: |chain| routed_rules(chain, Family::V6), ..NAT6 };
/// The IPv4 chain of a bridge that has the gateway mode `nat` and `trustedInterfaces`. Clients on a trusted interface
/// may also connect to a published port directly at the container's address. The chain's name lists the trusted
/// interfaces.
pub(crate) static TRUSTED4: ChainKind =
    ChainKind { prefix: "gateway-mode4-trusted", rules: |chain| trusted_rules(chain, Family::V4), ..NAT4 };
pub(crate) static TRUSTED6: ChainKind =
    ChainKind { prefix: "gateway-mode6-trusted", rules: |chain| trusted_rules(chain, Family::V6), ..NAT6 };

/// Returns the chain that enforces the gateway mode `mode` for the bridge `device`, or `None` if the mode allows all
/// connections. `trusted` is the network's `trustedInterfaces`, which matter only in the mode `nat`.
pub(crate) fn chain(device: &str, mode: Inbound, family: Family, trusted: &[String]) -> Option<SharedChain> {
    let kind = match (mode, family) {
        (Inbound::HostPorts, Family::V4) if !trusted.is_empty() => &TRUSTED4,
        (Inbound::HostPorts, Family::V6) if !trusted.is_empty() => &TRUSTED6,
        (Inbound::HostPorts, Family::V4) => &NAT4,
        (Inbound::HostPorts, Family::V6) => &NAT6,
        (Inbound::PublishedPorts, Family::V4) => &ROUTED4,
        (Inbound::PublishedPorts, Family::V6) => &ROUTED6,
        (Inbound::Everything, _) => return None,
    };
    let arguments = if mode == Inbound::HostPorts { trusted } else { &[] };
    Some(SharedChain::of_device(kind, device).with_arguments(arguments.iter().cloned()))
}

/// Returns the key of the map element that leads to the chain of a bridge's gateway mode.
pub(crate) fn key(device: &str, family: Family) -> Element {
    let map = if family.is_v6() { &GATEWAY_MODES6 } else { &GATEWAY_MODES4 };
    Element::new(map, Key::default().ifname(device))
}

/// Whether the kernel's element for a [`key`] leads to a chain that allows published ports at the container's address.
pub(crate) fn allows_direct(element: &Element) -> bool {
    element.target().is_some_and(|name| SharedChain::parse(name, &[&ROUTED4, &ROUTED6, &TRUSTED4, &TRUSTED6]).is_some())
}

/// Returns the rules of the mode `nat` for a bridge with trusted interfaces, which `chain.arguments` lists.
fn trusted_rules(chain: &SharedChain, family: Family) -> Vec<Rule> {
    const COMMENT: &str = "allow trusted interfaces to reach a published port at the container's address";
    let mut allowed = common_matches(chain);
    for interface in &chain.arguments {
        allowed.push(apply_direct_ports(Rule::default().iifname(interface), family));
        allowed.extend(match_published_ports(family).map(|rule| rule.iifname(interface).comment(COMMENT)));
    }
    allow_only(allowed)
}

/// Returns the rules of the mode `routed`. It allows everything that the mode `nat` allows, plus ICMP, and connections
/// to a published port directly at the container's address.
fn routed_rules(chain: &SharedChain, family: Family) -> Vec<Rule> {
    let mut allowed = common_matches(chain);
    allowed.push(Rule::default().icmp(family).comment("allow ICMP, such as ping"));
    allowed.push(apply_direct_ports(Rule::default(), family));
    allowed.extend(
        match_published_ports(family)
            .map(|rule| rule.comment("allow connections to a published port at the container's address")),
    );
    allow_only(allowed)
}

/// Returns rules without verdicts that match the packets which every gateway mode allows.
fn common_matches(chain: &SharedChain) -> Vec<Rule> {
    vec![
        Rule::default().iifname(&chain.device).comment("allow traffic between the network's containers"),
        Rule::default().established().comment("allow established connections"),
        Rule::default().redirected().comment("allow connections to a published port at the host's address"),
    ]
}

/// Gives each `allowed` rule the verdict `return`, unless the rule takes its verdict from a map. Appends a rule that
/// drops all other packets.
fn allow_only(allowed: Vec<Rule>) -> Vec<Rule> {
    let allow = |rule: Rule| if rule.has_verdict_map() { rule } else { rule.verdict(Verdict::Return) };
    let mut rules: Vec<Rule> = allowed.into_iter().map(allow).collect();
    rules.push(
        Rule::default()
            .verdict(Verdict::Drop)
            .comment("the gateway mode forbids all other connections from outside the network"),
    );
    rules
}
