//! The rules for ingress ports: ports that all hosts of an overlay publish, as in Docker's routing mesh.
//!
//! A host that receives a connection to such a port may forward it by DNAT to a container on another host. The replies
//! must return through the forwarding host, because only that host can undo the DNAT.
//!
//! For that reason, the DNAT target is not the container's own address, but an ingress address (see `hosts`).
//!
//! This file defines three groups of rules.
//!
//! - [`BASE`] and [`ADDRESSES`] keep machines outside the overlay from sending directly to ingress addresses. ADD
//!   creates these rules (see [`Intent::Ingress`](model::Intent)).
//! - [`LOCAL_PORTS_BASE`] lets load balancing take precedence over Docker's own DNAT rules.
//! - [`RETRY_BASE`] gives a connection a second try if a container refuses it.
//!
//! The submodules do the rest:
//!
//! - `hosts` sends a container's replies back to the forwarding host. ADD creates the rules, and `overlay-agent` fills
//!   in the list of hosts.
//! - `targets` lists the containers behind each port, and `chains` builds the rules that load-balance between them.
//! - `ports` writes the load-balancing rules to the kernel for `overlay-agent`. It also creates the chains of
//!   `LOCAL_PORTS_BASE` and `RETRY_BASE`.

mod chains;
pub(crate) mod hosts;
pub(crate) mod ports;
pub(crate) mod targets;

use model::{Family, KernelError, ingress_addresses};
use nf_tables::definition::{Chain, INET, map, set};
use nf_tables::wire::{DataType, Hook, HookPoint, Nft, Rule, Selector, Set, Value, Verdict};

use crate::nftables::definition::{Base, CHAIN_OWNERS, ChainKind, Scope, SharedChain};
use crate::nftables::port_maps::{CONDITIONAL_CHAIN, TO_HOST_LABEL};

/// Maps the name of an overlay's bridge to the overlay's [`ADDRESSES`] chain.
static CHAINS_BY_OUTPUT4: Set = map("ingress_addresses4", &[DataType::Ifname]);
static CHAINS_BY_OUTPUT6: Set = map("ingress_addresses6", &[DataType::Ifname]);

/// The chain at the forward hook that picks out packets to ingress addresses. It looks up a packet's output bridge, and
/// jumps to that bridge's [`ADDRESSES`] chain.
pub(super) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &CHAINS_BY_OUTPUT4, &CHAINS_BY_OUTPUT6],
    empty_chains: &[],
    chains: || {
        let rule = |(family, map)| {
            let rule = Rule::default().daddr(ingress_addresses(family)).lookup(&[Selector::OIFNAME], map);
            rule.comment("check packets to the ingress addresses of an overlay")
        };
        let rules = [(Family::V4, &CHAINS_BY_OUTPUT4), (Family::V6, &CHAINS_BY_OUTPUT6)].map(rule).into();
        vec![Chain::with_hook("ingress-addresses-forward", Hook::FORWARD, rules)]
    },
};

/// The ports of the routing mesh that a container on this host serves.
static LOCAL_PORTS: Set = set("ingress_local_ports", &[DataType::Protocol, DataType::Port]);

/// The chains that start the load balancing for [`LOCAL_PORTS`].
///
/// If Docker has published such a port, it has its own DNAT rule in iptables, which would send all connections to the
/// local container. These chains therefore run before iptables.
pub(super) static LOCAL_PORTS_BASE: Base = Base {
    table: INET,
    sets: &[&LOCAL_PORTS],
    empty_chains: &[CONDITIONAL_CHAIN],
    chains: || {
        let chain = |name, point| {
            let rule = Rule::default().lookup(&[Selector::L4PROTO, Selector::DPORT], &LOCAL_PORTS).daddr_local();
            // The rule does two things:
            // - It sets the conntrack label that means "sent to an address of the host". The hairpin NAT rules need
            //   this label, because they run after DNAT and cannot see the original destination in the packet.
            // - It jumps to `CONDITIONAL_CHAIN`, which leads to the load-balancing rules.
            let rule = rule.set_label(TO_HOST_LABEL).verdict(Verdict::Jump(CONDITIONAL_CHAIN.into()));
            let rule =
                rule.comment("load-balance an ingress port before the container runtime's own rule redirects it");
            // Priority -101 puts the chain just before the DNAT rules of iptables, which have priority -100.
            Chain::with_hook(name, Hook::nat(point, -101), vec![rule])
        };
        vec![chain("ingress-ports-prerouting", HookPoint::Prerouting), chain("ingress-ports-output", HookPoint::Output)]
    },
};

/// The TCP ports of the routing mesh on which a refused connection gets a second try.
static RETRY_PORTS: Set = set("ingress_retry_ports", &[DataType::Port]);
/// The clients (address and port) that have recently got a second try: a container refused their connection, and the
/// firewall dropped the TCP reset. While a client is in this set, the firewall lets further resets through to it.
static RETRIED4: Set = retried("ingress_retried4", &[DataType::Ipv4, DataType::Port]);
static RETRIED6: Set = retried("ingress_retried6", &[DataType::Ipv6, DataType::Port]);

const fn retried(name: &'static str, key: &'static [DataType]) -> Set {
    Set { value: Value::Timeout(10), ..set(name, key) }
}

/// Gives a TCP connection to one of the [`RETRY_PORTS`] a second try if a container refuses it.
///
/// The rule drops the container's TCP reset, so the client repeats its SYN after a second. In that second,
/// `overlay-agent` notices that the container does not listen, and directs new connections to the other containers. The
/// repeated SYN counts as a new connection: conntrack sees the reset before this rule drops it, and forgets the first
/// attempt.
///
/// Only the first reset is dropped. Otherwise clients would hang whenever the agent is not running.
pub(super) static RETRY_BASE: Base = Base {
    table: INET,
    sets: &[&RETRY_PORTS, &RETRIED4, &RETRIED6],
    empty_chains: &[],
    chains: || {
        let rule = |(family, retried)| {
            // Match the TCP reset with which a container refuses a connection. The connection must have gone through
            // DNAT (`redirected`), but not necessarily through cnm's DNAT rule: Docker's rule handles a new container's
            // port until `overlay-agent` learns of the container.
            let refused = Rule::default().refusal().redirected().lookup(&[Selector::CT_ORIGINAL_DPORT], &RETRY_PORTS);
            let first = refused.family(family).once_per_key(&[Selector::daddr(family), Selector::DPORT], retried);
            first
                .verdict(Verdict::Drop)
                .comment("drop a container's first refusal, so that the client's retry gets one that listens")
        };
        let rules = [(Family::V4, &RETRIED4), (Family::V6, &RETRIED6)].map(rule).into();
        // Priority -150 puts the chain after conntrack (-200), which must see the reset first.
        vec![Chain::with_hook("ingress-retry-prerouting", Hook::filter(HookPoint::Prerouting, -150), rules)]
    },
};

/// The chain that keeps machines outside an overlay from reaching container ports that are not published.
///
/// An outside machine could reach any port of a container by sending directly to its ingress address. The chain drops
/// such packets.
///
/// The chain lets two kinds of packets pass: packets from the overlay itself, and packets that were sent to a published
/// port of this host and then redirected by DNAT.
pub(super) static ADDRESSES: ChainKind = ChainKind {
    prefix: "ingress-addresses",
    scope: Scope::Subnet,
    base: &BASE,
    rules: |chain| {
        let to_ingress_address = chain.subnet.map(|subnet| Rule::default().daddr(subnet)).unwrap_or_default();
        vec![
            Rule::default()
                .iifname(&chain.device)
                .verdict(Verdict::Return)
                .comment("allow traffic that stays in the overlay"),
            Rule::default()
                .redirected()
                .verdict(Verdict::Return)
                .comment("allow connections to a published port at the host's address"),
            to_ingress_address
                .verdict(Verdict::Drop)
                .comment("drop direct packets to ingress addresses, which would reach unpublished ports"),
        ]
    },
    elements: |chain| {
        let is_v6 = chain.subnet.is_some_and(|subnet| subnet.addr().is_ipv6());
        vec![chain.device_element(if is_v6 { &CHAINS_BY_OUTPUT6 } else { &CHAINS_BY_OUTPUT4 })]
    },
    purpose: "publish the ports of {device} on all hosts",
    conflict: "this bridge already has another ingress chain, {other} (used by {networks}); if no container needs \
               that chain, delete the bridge's entry from the nftables map `ingress_addresses4` or \
               `ingress_addresses6` (see `nft list table inet cnm`)",
};

/// Whether any overlay on this host uses the routing mesh (the network option `ingress`).
pub(crate) fn has_overlay(nft: &mut Nft) -> Result<bool, KernelError> {
    Ok(!nft.elements(&[&CHAINS_BY_OUTPUT4, &CHAINS_BY_OUTPUT6])?.is_empty())
}

/// Returns the [`ADDRESSES`] chain for the overlay whose bridge is `device`.
pub(crate) fn addresses_chain(device: &str, family: Family) -> SharedChain {
    SharedChain::of_subnet(&ADDRESSES, device, ingress_addresses(family))
}
