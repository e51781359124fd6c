//! Ports that all hosts of an overlay publish.
//!
//! - This module: which packets the host forwards to and from ingress addresses ([`Intent::Ingress`](model::Intent)).
//!   ADD creates it.
//! - `hosts`: to which host the answers of containers go. ADD creates the rules, and `overlay-agent` writes the hosts.
//! - `ports`: which containers have a port. `overlay-agent` creates these rules, and [`LOCAL_PORTS_BASE`].

pub(crate) mod hosts;
pub(crate) mod ports;

use model::{Family, ingress_addresses};

use crate::nftables::definition::{Base, Chain, ChainKind, INET, Scope, SharedChain, USERS, look_up_output, map, set};
use crate::nftables::port_maps::{CONDITIONAL, TO_HOST};
use crate::wire::{DataType, Hook, Rule, Selector, Set, Verdict};

/// Bridge -> its chain for packets to IPv4 ingress addresses.
static TO4: Set = map("ingress_addresses4", &[DataType::Ifname]);
static TO6: Set = map("ingress_addresses6", &[DataType::Ifname]);

pub(super) static BASE: Base = Base {
    table: INET,
    sets: &[&USERS, &TO4, &TO6],
    open_chains: &[],
    chains: || {
        let rules = look_up_output(&TO4, &TO6, "to an overlay with ingress");
        vec![Chain::with_hook("ingress-addresses-forward", Hook::FORWARD, rules)]
    },
};

/// The ports that have a container on this host.
static LOCAL_PORTS: Set = set("ingress_local_ports", &[DataType::Protocol, DataType::Port]);

/// Redirects connections to [`LOCAL_PORTS`] before iptables does. Docker has rules there that send all connections to
/// its own container.
pub(super) static LOCAL_PORTS_BASE: Base = Base {
    table: INET,
    sets: &[&LOCAL_PORTS],
    open_chains: &[CONDITIONAL],
    chains: || {
        let chain = |(name, number)| {
            let rule = Rule::default().lookup(&[Selector::L4PROTO, Selector::DPORT], &LOCAL_PORTS).daddr_local();
            let rule = rule.set_label(TO_HOST).verdict(Verdict::Jump(CONDITIONAL.into()));
            let rule = rule.comment("before the container runtime's own rule for the port");
            Chain::with_hook(name, Hook { kind: "nat", number, priority: -101 }, vec![rule])
        };
        [("ingress-ports-prerouting", 0), ("ingress-ports-output", 3)].map(chain).into()
    },
};

/// Drops packets to the ingress addresses of an overlay that this host has not redirected there.
pub(super) static ADDRESSES: ChainKind = ChainKind {
    prefix: "ingress-addresses",
    scope: Scope::Subnet,
    base: &BASE,
    rules: |chain| {
        let others = chain.subnet.map(|subnet| Rule::default().daddr(subnet)).unwrap_or_default();
        vec![
            Rule::default().iifname(&chain.device).verdict(Verdict::Return).comment("inside of the overlay"),
            Rule::default().redirected().verdict(Verdict::Return).comment("to a published port of the host"),
            others.verdict(Verdict::Drop).comment("other machines would reach ports that are not published"),
        ]
    },
    elements: |chain| {
        let is_v6 = chain.subnet.is_some_and(|subnet| subnet.addr().is_ipv6());
        vec![chain.device_element(if is_v6 { &TO6 } else { &TO4 })]
    },
    purpose: "publish the ports of {device} on all hosts",
    conflict: "its element jumps to chain {other} of {networks}; delete that element",
};

/// The chain for a bridge.
pub(crate) fn addresses_chain(device: &str, family: Family) -> SharedChain {
    SharedChain::of_subnet(&ADDRESSES, device, ingress_addresses(family))
}
