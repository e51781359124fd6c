//! The nftables rules for the network options `internal` and `icc` ([`Intent::Isolate`](model::Intent)).
//!
//! As in Docker, `"internal": true` blocks traffic between the network and the outside, and `"icc": false` blocks
//! traffic between the network's containers.
//!
//! Each bridge with such a restriction has its own chain, such as `isolate-internal-cni0`. Two verdict maps lead to
//! these chains: the base chain `isolate-forward` looks up a packet's input interface in one map, and its output
//! interface in the other.

use nf_tables::definition::{Chain, INET, map};
use nf_tables::wire::{DataType, Hook, Rule, Selector, Set, Verdict};

use crate::nftables::definition::{Base, CHAIN_OWNERS, ChainKind, Scope, SharedChain};

/// A verdict map from a packet's input bridge to the chain with that bridge's isolation rules.
static CHAINS_BY_INPUT: Set = map("isolate_from", &[DataType::Ifname]);
/// A verdict map from a packet's output bridge to the chain with that bridge's isolation rules.
static CHAINS_BY_OUTPUT: Set = map("isolate_to", &[DataType::Ifname]);

/// The maps and the base chain that all isolated bridges share.
pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &CHAINS_BY_INPUT, &CHAINS_BY_OUTPUT],
    empty_chains: &[],
    chains: || {
        let rules = vec![
            Rule::default()
                .lookup(&[Selector::IIFNAME], &CHAINS_BY_INPUT)
                .comment("check packets from a network that is internal or has icc=false"),
            Rule::default()
                .lookup(&[Selector::OIFNAME], &CHAINS_BY_OUTPUT)
                .comment("check packets to a network that is internal or has icc=false"),
        ];
        vec![Chain::with_hook("isolate-forward", Hook::FORWARD, rules)]
    },
};

/// The chain for a network with `"internal": true`.
pub(crate) static INTERNAL: ChainKind = kind("isolate-internal", |chain| {
    vec![
        within_bridge(chain).verdict(Verdict::Return).comment("allow traffic between the network's containers"),
        Rule::default()
            .verdict(Verdict::Drop)
            .comment("the network is internal: drop packets from and to other interfaces"),
    ]
});
/// The chain for a network with `"icc": false`.
pub(crate) static WITHOUT_ICC: ChainKind = kind("isolate-icc", |chain| {
    vec![
        within_bridge(chain)
            .verdict(Verdict::Drop)
            .comment("the network has icc=false: drop packets between its containers"),
    ]
});
/// The chain for a network with both `"internal": true` and `"icc": false`.
pub(crate) static INTERNAL_WITHOUT_ICC: ChainKind = kind("isolate-all", |_| {
    vec![
        Rule::default()
            .verdict(Verdict::Drop)
            .comment("the network is internal and has icc=false: drop all forwarded packets"),
    ]
});

/// Returns a rule that matches the packets which both enter and leave by the chain's bridge.
fn within_bridge(chain: &SharedChain) -> Rule {
    Rule::default().iifname(&chain.device).oifname(&chain.device)
}

/// Returns the template for a bridge's isolation chain. The chain's name is `<prefix>-<bridge name>`.
const fn kind(prefix: &'static str, rules: fn(&SharedChain) -> Vec<Rule>) -> ChainKind {
    ChainKind {
        prefix,
        scope: Scope::Interface,
        base: &BASE,
        rules,
        elements: |chain| vec![chain.device_element(&CHAINS_BY_INPUT), chain.device_element(&CHAINS_BY_OUTPUT)],
        purpose: "isolate {device}",
        conflict: "the bridge's existing chain {other} (used by {networks}) has other isolation settings than this \
                   network; \"internal\" and \"icc\" must be the same for all networks on a bridge, and cannot change \
                   while containers are connected",
    }
}
