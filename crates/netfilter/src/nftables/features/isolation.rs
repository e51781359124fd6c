//! The network options `internal` and `icc` ([`Intent::Isolate`](model::Intent)), which restrict forwarding.
//!
//! As in Docker, `"internal": true` blocks traffic between the network and the outside, and `"icc": false` blocks
//! traffic between the network's containers.
//!
//! The base chain `isolate-forward` looks a packet's interfaces up in two maps, which jump to the bridge's chain, such
//! as `isolate-internal-cni0`. Each combination of the options has a template for that chain (`ChainKind`).

use crate::nftables::definition::{Base, CHAIN_OWNERS, Chain, ChainKind, INET, Scope, SharedChain, map};
use crate::wire::{DataType, Hook, Rule, Selector, Set, Verdict};

/// A verdict map from a packet's input bridge to the chain with that bridge's isolation rules.
static CHAINS_BY_INPUT: Set = map("isolate_from", &[DataType::Ifname]);
/// A verdict map from a packet's output bridge to the chain with that bridge's isolation rules.
static CHAINS_BY_OUTPUT: Set = map("isolate_to", &[DataType::Ifname]);

pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &CHAINS_BY_INPUT, &CHAINS_BY_OUTPUT],
    empty_chains: &[],
    chains: || {
        let rules = vec![
            Rule::default()
                .lookup(&[Selector::IIFNAME], &CHAINS_BY_INPUT)
                .comment("from a network with internal or without icc"),
            Rule::default()
                .lookup(&[Selector::OIFNAME], &CHAINS_BY_OUTPUT)
                .comment("to a network with internal or without icc"),
        ];
        vec![Chain::with_hook("isolate-forward", Hook::FORWARD, rules)]
    },
};

/// Drops packets between the bridge and other interfaces.
pub(crate) static INTERNAL: ChainKind = kind("isolate-internal", |chain| {
    vec![
        within_bridge(chain).verdict(Verdict::Return).comment("inside of the network"),
        Rule::default().verdict(Verdict::Drop).comment("internal: no packets from and to others"),
    ]
});
/// Drops packets between containers on the same bridge (`"icc": false`).
pub(crate) static WITHOUT_ICC: ChainKind = kind("isolate-icc", |chain| {
    vec![within_bridge(chain).verdict(Verdict::Drop).comment("icc is false: containers do not reach each other")]
});
/// Drops all forwarded packets from and to the bridge.
pub(crate) static INTERNAL_WITHOUT_ICC: ChainKind =
    kind("isolate-all", |_| vec![Rule::default().verdict(Verdict::Drop).comment("internal, and icc is false")]);

fn within_bridge(chain: &SharedChain) -> Rule {
    Rule::default().iifname(&chain.device).oifname(&chain.device)
}

const fn kind(prefix: &'static str, rules: fn(&SharedChain) -> Vec<Rule>) -> ChainKind {
    ChainKind {
        prefix,
        scope: Scope::Interface,
        base: &BASE,
        rules,
        elements: |chain| vec![chain.device_element(&CHAINS_BY_INPUT), chain.device_element(&CHAINS_BY_OUTPUT)],
        purpose: "isolate {device}",
        conflict: "chain {other} of {networks} has other isolation settings; \"internal\" and \"icc\" must be the same \
                   for all networks on a bridge, and cannot change while containers are connected",
    }
}
