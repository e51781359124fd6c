//! Implements Docker's gateway modes, which limit the connections that enter a network from outside
//! ([`Intent::Inbound`](model::Intent)).
//!
//! For a container with `-p 8080:80`, the modes allow these connections:
//!
//! - `nat`: only to port 8080 of the host.
//! - `routed`: also to port 80 of the container's own address, and ICMP.
//! - `nat-unprotected`: all connections, so this mode needs no chain.
//!
//! In the modes `nat` and `routed`, a bridge has one chain per IP family that enforces the mode. The base chain
//! `gateway-mode-forward` selects that chain through a verdict map, whose key is the packet's output interface.

use model::{Family, Inbound};

use crate::nftables::definition::{Base, CHAIN_OWNERS, Chain, ChainKind, INET, Scope, SharedChain, map};
use crate::nftables::port_maps::match_published_ports;
use crate::wire::{DataType, Hook, Rule, Selector, Set, Verdict};

/// Maps an IPv4 packet's output bridge to the chain that enforces the bridge's gateway mode.
static CHAINS_BY_OUTPUT4: Set = map("gateway_mode4", &[DataType::Ifname]);
static CHAINS_BY_OUTPUT6: Set = map("gateway_mode6", &[DataType::Ifname]);

/// The maps and the base chain that all bridges with a gateway mode share.
pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &CHAINS_BY_OUTPUT4, &CHAINS_BY_OUTPUT6],
    empty_chains: &[],
    chains: || {
        // Every mode allows the packets of established connections, so they skip the map lookup.
        let mut rules = vec![Rule::default().established().verdict(Verdict::Return).comment("every mode accepts them")];
        for (family, map) in [(Family::V4, &CHAINS_BY_OUTPUT4), (Family::V6, &CHAINS_BY_OUTPUT6)] {
            let rule = Rule::default().family(family).lookup(&[Selector::OIFNAME], map);
            rules.push(rule.comment("to a network with a gateway mode"));
        }
        vec![Chain::with_hook("gateway-mode-forward", Hook::FORWARD, rules)]
    },
};

/// The IPv4 chain of a bridge in the gateway mode `nat` ([`Inbound::HostPorts`]).
pub(crate) static NAT4: ChainKind = ChainKind {
    prefix: "gateway-mode4-nat",
    scope: Scope::Interface,
    base: &BASE,
    rules: |chain| allow_only(common_matches(chain)),
    elements: |chain| vec![chain.device_element(&CHAINS_BY_OUTPUT4)],
    purpose: "apply the gateway mode of {device}",
    conflict: "chain {other} (used by {networks}) applies another gateway mode; \"gatewayModeIPv4\" and \
               \"gatewayModeIPv6\" must be the same for all networks on a bridge, and cannot change while \
               containers are connected",
};
pub(crate) static NAT6: ChainKind =
    ChainKind { prefix: "gateway-mode6-nat", elements: |chain| vec![chain.device_element(&CHAINS_BY_OUTPUT6)], ..NAT4 };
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

/// Returns the rules of the mode `nat` for a bridge with trusted interfaces, which `chain.arguments` lists.
fn trusted_rules(chain: &SharedChain, family: Family) -> Vec<Rule> {
    const COMMENT: &str = "to a published port at the container's address, from a trusted interface";
    let mut allowed = common_matches(chain);
    for interface in &chain.arguments {
        allowed.extend(match_published_ports(family).map(|rule| rule.iifname(interface).comment(COMMENT)));
    }
    allow_only(allowed)
}

/// Returns the rules of the mode `routed`. It allows everything that the mode `nat` allows, plus ICMP, and connections
/// to a published port directly at the container's address.
fn routed_rules(chain: &SharedChain, family: Family) -> Vec<Rule> {
    let mut allowed = common_matches(chain);
    allowed.push(Rule::default().icmp(family).comment("ping, and errors"));
    allowed.extend(
        match_published_ports(family).map(|rule| rule.comment("to a published port at the container's address")),
    );
    allow_only(allowed)
}

/// Returns rules without verdicts that match the packets which every gateway mode allows.
fn common_matches(chain: &SharedChain) -> Vec<Rule> {
    vec![
        Rule::default().iifname(&chain.device).comment("inside of the network"),
        Rule::default().established().comment("answers"),
        Rule::default().redirected().comment("to a published port of the host"),
    ]
}

/// Gives each `allowed` rule the verdict `return`, and appends a rule that drops all other packets.
fn allow_only(allowed: Vec<Rule>) -> Vec<Rule> {
    let mut rules: Vec<Rule> = allowed.into_iter().map(|rule| rule.verdict(Verdict::Return)).collect();
    rules.push(Rule::default().verdict(Verdict::Drop).comment("other connections from outside"));
    rules
}
