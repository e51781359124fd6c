//! The nftables rules that isolate bridge networks from each other if the plugin `firewall` has the key
//! `ingressPolicy`. Despite its name, the key has nothing to do with an overlay's `ingress` (the routing mesh).
//!
//! Packets from one bridge to another are dropped if both bridges have a policy. There are two policies:
//!
//! - `same-bridge`: containers on the same bridge can still reach each other.
//! - `isolated`: packets between containers on the same bridge are dropped, too.
//!
//! Each bridge with a policy has its own chain. A base chain in the forward hook looks up a packet's input interface in
//! a verdict map, and so jumps to that bridge's chain.

use nf_tables::definition::{Chain, INET, map, set};
use nf_tables::wire::{DataType, Hook, Rule, Selector, Set, Verdict};

use crate::nftables::definition::{Base, CHAIN_OWNERS, ChainKind, Scope};

/// The verdict map from a packet's input bridge to the chain that enforces that bridge's `ingressPolicy`.
pub(crate) static CHAINS_BY_INPUT: Set = map("ingress_from", &[DataType::Ifname]);
/// The bridges with an ingress policy.
static POLICY_BRIDGES: Set = set("ingress_bridges", &[DataType::Ifname]);

/// The base chain that enforces the key `ingressPolicy`. It is separate from the chain `firewall-forward`, so that
/// hosts that do not use the key avoid a map look-up for each packet.
pub(crate) static POLICY_BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &CHAINS_BY_INPUT, &POLICY_BRIDGES],
    empty_chains: &[],
    chains: || {
        let rule = Rule::default()
            .lookup(&[Selector::IIFNAME], &CHAINS_BY_INPUT)
            .comment("apply the ingressPolicy of the source network");
        vec![Chain::with_hook("ingress-policy-forward", Hook::FORWARD, vec![rule])]
    },
};

/// Defines the chain that enforces the policy `same-bridge` for one bridge.
pub(crate) static SAME_BRIDGE: ChainKind = ChainKind {
    prefix: "ingress-same-bridge",
    rules: |chain| {
        // Let a packet pass if it stays on this bridge. Otherwise the next rule would drop it.
        let inside = Rule::default().oifname(&chain.device).verdict(Verdict::Return);
        vec![
            inside.comment("allow traffic between the network's containers"),
            drop_to_bridges("ingressPolicy same-bridge: drop packets to other networks that have a policy"),
        ]
    },
    ..ISOLATED
};
/// Defines the chain that enforces the policy `isolated` for one bridge.
pub(crate) static ISOLATED: ChainKind = ChainKind {
    prefix: "ingress-isolated",
    scope: Scope::Interface,
    base: &POLICY_BASE,
    rules: |_| {
        vec![drop_to_bridges("ingressPolicy isolated: drop packets to this network, and to others that have a policy")]
    },
    elements: |chain| vec![chain.device_element(&CHAINS_BY_INPUT), chain.device_element(&POLICY_BRIDGES)],
    purpose: "apply the ingress policy",
    conflict: "chain {other} of {networks} applies another policy; \"ingressPolicy\" must be the same for all \
               networks on a bridge, and cannot change while containers are connected",
};

fn drop_to_bridges(reason: &str) -> Rule {
    Rule::default().lookup(&[Selector::OIFNAME], &POLICY_BRIDGES).verdict(Verdict::Drop).comment(reason)
}
