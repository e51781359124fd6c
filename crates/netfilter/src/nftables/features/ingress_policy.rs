//! The key `ingressPolicy` of the plugin `firewall`: drops packets between bridges that have a policy. The key is
//! unrelated to the ingress ports of overlays.
//!
//! Containers on the same bridge can reach each other with the policy `same-bridge`, but not with `isolated`.
//!
//! Each bridge with a policy has its own chain. The base chain jumps to it through a map of input interfaces.

use crate::nftables::definition::{Base, CHAIN_OWNERS, Chain, ChainKind, INET, Scope, map, set};
use crate::wire::{DataType, Hook, Rule, Selector, Set, Verdict};

/// Maps a bridge with an ingress policy to its chain, for packets from the bridge.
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
            .comment("from a network with an ingressPolicy");
        vec![Chain::with_hook("ingress-policy-forward", Hook::FORWARD, vec![rule])]
    },
};

/// Drops packets from the bridge to other bridges with an ingress policy.
pub(crate) static SAME_BRIDGE: ChainKind = ChainKind {
    prefix: "ingress-same-bridge",
    rules: |chain| {
        let inside = Rule::default().oifname(&chain.device).verdict(Verdict::Return);
        vec![inside.comment("inside of the network"), drop_to_bridges("to another network with an ingressPolicy")]
    },
    ..ISOLATED_KIND
};
/// Drops packets from the bridge to every bridge with an ingress policy, including itself.
pub(crate) static ISOLATED: ChainKind = ISOLATED_KIND;

const ISOLATED_KIND: ChainKind = ChainKind {
    prefix: "ingress-isolated",
    scope: Scope::Interface,
    base: &POLICY_BASE,
    rules: |_| vec![drop_to_bridges("to any network with an ingressPolicy, also this one")],
    elements: |chain| vec![chain.device_element(&CHAINS_BY_INPUT), chain.device_element(&POLICY_BRIDGES)],
    purpose: "apply the ingress policy",
    conflict: "chain {other} of {networks} applies another policy; \"ingressPolicy\" must be the same for all \
               networks on a bridge, and cannot change while containers are connected",
};

fn drop_to_bridges(reason: &str) -> Rule {
    Rule::default().lookup(&[Selector::OIFNAME], &POLICY_BRIDGES).verdict(Verdict::Drop).comment(reason)
}
