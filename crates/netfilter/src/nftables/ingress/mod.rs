//! The rules for ingress ports: ports that all hosts of an overlay publish, as in Docker's routing mesh.
//!
//! A host forwards a connection to a container on another host by DNAT to an ingress address. That is an alias for the
//! container (from 240.0.0.0/4 for IPv4), which only the forwarding host uses.
//!
//! - This module defines the rules that filter packets to ingress addresses ([`Intent::Ingress`](model::Intent)). ADD
//!   creates these rules.
//! - `hosts` sends a container's responses back to the forwarding host. ADD creates the rules, and `overlay-agent`
//!   fills in the list of hosts.
//! - `targets` lists the containers behind each port, and `chains` builds the rules that load-balance between them.
//! - `ports` writes the load-balancing rules to the kernel for `overlay-agent`. It also creates the fixed chains of
//!   [`LOCAL_PORTS_BASE`] and [`RETRY_BASE`].

mod chains;
pub(crate) mod hosts;
pub(crate) mod ports;
pub(crate) mod targets;

use model::{Family, KernelError, ingress_addresses};

use crate::nftables::definition::{Base, CHAIN_OWNERS, Chain, ChainKind, INET, Scope, SharedChain, map, set};
use crate::nftables::port_maps::{CONDITIONAL_CHAIN, TO_HOST_LABEL};
use crate::wire::{DataType, Hook, HookPoint, Nft, Rule, Selector, Set, Value, Verdict};

/// Maps an overlay's bridge to the chain that filters packets to ingress addresses.
static CHAINS_BY_OUTPUT4: Set = map("ingress_addresses4", &[DataType::Ifname]);
static CHAINS_BY_OUTPUT6: Set = map("ingress_addresses6", &[DataType::Ifname]);

pub(super) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &CHAINS_BY_OUTPUT4, &CHAINS_BY_OUTPUT6],
    empty_chains: &[],
    chains: || {
        let rule = |(family, map)| {
            let rule = Rule::default().daddr(ingress_addresses(family)).lookup(&[Selector::OIFNAME], map);
            rule.comment("to an overlay with ingress")
        };
        let rules = [(Family::V4, &CHAINS_BY_OUTPUT4), (Family::V6, &CHAINS_BY_OUTPUT6)].map(rule).into();
        vec![Chain::with_hook("ingress-addresses-forward", Hook::FORWARD, rules)]
    },
};

/// The ports of the routing mesh that a container on this host serves.
static LOCAL_PORTS: Set = set("ingress_local_ports", &[DataType::Protocol, DataType::Port]);

/// Load-balances the ingress ports that also have a container on this host ([`LOCAL_PORTS`]). These chains run before
/// iptables, where Docker's own DNAT rule for such a port would send all connections to the local container.
pub(super) static LOCAL_PORTS_BASE: Base = Base {
    table: INET,
    sets: &[&LOCAL_PORTS],
    empty_chains: &[CONDITIONAL_CHAIN],
    chains: || {
        let chain = |name, point| {
            let rule = Rule::default().lookup(&[Selector::L4PROTO, Selector::DPORT], &LOCAL_PORTS).daddr_local();
            // The chain `CONDITIONAL_CHAIN` has the rule that looks up ingress ports. The conntrack label
            // `TO_HOST_LABEL` tells the hairpin NAT rules that the client has connected to an address of the host.
            let rule = rule.set_label(TO_HOST_LABEL).verdict(Verdict::Jump(CONDITIONAL_CHAIN.into()));
            let rule = rule.comment("before the container runtime's own rule for the port");
            // iptables does DNAT at priority -100.
            Chain::with_hook(name, Hook::nat(point, -101), vec![rule])
        };
        vec![chain("ingress-ports-prerouting", HookPoint::Prerouting), chain("ingress-ports-output", HookPoint::Output)]
    },
};

/// The TCP ingress ports at which a container's refusal (TCP reset) is dropped once, so that the client repeats its SYN
/// and can reach another container.
static RETRY_PORTS: Set = set("ingress_retry_ports", &[DataType::Port]);
/// The clients (address and port) for which a TCP reset was recently dropped. A second reset is let through.
static RETRIED4: Set = retried("ingress_retried4", &[DataType::Ipv4, DataType::Port]);
static RETRIED6: Set = retried("ingress_retried6", &[DataType::Ipv6, DataType::Port]);

const fn retried(name: &'static str, key: &'static [DataType]) -> Set {
    // Elements expire after 10 seconds.
    Set { value: Value::Timeout(10), ..set(name, key) }
}

/// Drops the TCP reset by which a container refuses a connection to one of the [`RETRY_PORTS`]. The client repeats its
/// SYN after a second. By then, `overlay-agent` knows that the container does not listen.
///
/// Only the first reset is dropped, so that clients do not hang while the agent is stopped. The rule runs after
/// conntrack has seen the reset and forgotten the connection, so the next SYN selects a container again.
static RETRY_BASE: Base = Base {
    table: INET,
    sets: &[&RETRY_PORTS, &RETRIED4, &RETRIED6],
    empty_chains: &[],
    chains: || {
        let rule = |(family, retried)| {
            // Match every connection with DNAT, not only cnm's: until `overlay-agent` learns of a new container,
            // Docker's own DNAT rule redirects the port.
            let refused = Rule::default().refusal().redirected().lookup(&[Selector::CT_ORIGINAL_DPORT], &RETRY_PORTS);
            let first = refused.family(family).once_per_key(&[Selector::daddr(family), Selector::DPORT], retried);
            first.verdict(Verdict::Drop).comment("the client tries again, and gets a container that listens")
        };
        let rules = [(Family::V4, &RETRIED4), (Family::V6, &RETRIED6)].map(rule).into();
        vec![Chain::with_hook("ingress-retry-prerouting", Hook::filter(HookPoint::Prerouting, -150), rules)]
    },
};

/// Drops packets from outside an overlay to its ingress addresses, unless this host's DNAT for a published port has set
/// that destination.
pub(super) static ADDRESSES: ChainKind = ChainKind {
    prefix: "ingress-addresses",
    scope: Scope::Subnet,
    base: &BASE,
    rules: |chain| {
        let to_ingress_address = chain.subnet.map(|subnet| Rule::default().daddr(subnet)).unwrap_or_default();
        vec![
            Rule::default().iifname(&chain.device).verdict(Verdict::Return).comment("inside of the overlay"),
            Rule::default().redirected().verdict(Verdict::Return).comment("to a published port of the host"),
            to_ingress_address
                .verdict(Verdict::Drop)
                .comment("other machines would reach ports that are not published"),
        ]
    },
    elements: |chain| {
        let is_v6 = chain.subnet.is_some_and(|subnet| subnet.addr().is_ipv6());
        vec![chain.device_element(if is_v6 { &CHAINS_BY_OUTPUT6 } else { &CHAINS_BY_OUTPUT4 })]
    },
    purpose: "publish the ports of {device} on all hosts",
    conflict: "map `ingress_addresses4` or `ingress_addresses6` already sends this bridge's packets to chain {other} \
               (used by {networks}); if no container needs that chain, delete the bridge's entry from the map \
               (see `nft list table inet cnm`)",
};

/// Whether the host has an overlay with `ingress`.
pub(crate) fn has_overlay(nft: &mut Nft) -> Result<bool, KernelError> {
    Ok(!nft.elements(&[&CHAINS_BY_OUTPUT4, &CHAINS_BY_OUTPUT6])?.is_empty())
}

/// Returns the chain that blocks direct access from outside to the ingress addresses behind the bridge `device`. These
/// addresses are the routing mesh's aliases for containers on other hosts.
pub(crate) fn addresses_chain(device: &str, family: Family) -> SharedChain {
    SharedChain::of_subnet(&ADDRESSES, device, ingress_addresses(family))
}
