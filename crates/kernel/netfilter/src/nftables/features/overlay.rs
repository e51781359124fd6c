//! Keeps the host from forwarding packets between overlays ([`Intent::SeparateOverlays`](model::Intent)).
//!
//! The base chain `overlays-forward` sends the packets from an overlay's bridge to the chain `overlay-<bridge>`, which
//! drops them if they would leave through another overlay's bridge.

use nf_tables::definition::{Chain, INET, map, set};
use nf_tables::wire::{DataType, Hook, Rule, Selector, Set, Verdict};

use crate::nftables::definition::{Base, CHAIN_OWNERS, ChainKind, Scope};

/// A verdict map that sends the packets from each overlay's bridge to the chain `overlay-<bridge>`.
static CHAINS_BY_INPUT: Set = map("overlay_from", &[DataType::Ifname]);
/// The bridges of all overlays.
pub(super) static OVERLAY_BRIDGES: Set = set("overlays", &[DataType::Ifname]);

/// The sets and the base chain `overlays-forward`, which all overlays of the host share.
pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &CHAINS_BY_INPUT, &OVERLAY_BRIDGES],
    empty_chains: &[],
    chains: || {
        let rules = vec![
            Rule::default()
                .lookup(&[Selector::IIFNAME], &CHAINS_BY_INPUT)
                .comment("check packets from an overlay's bridge"),
        ];
        vec![Chain::with_hook("overlays-forward", Hook::FORWARD, rules)]
    },
};

/// Drops packets from an overlay's bridge to the bridges of other overlays.
pub(crate) static OVERLAY: ChainKind = ChainKind {
    prefix: "overlay",
    scope: Scope::Interface,
    base: &BASE,
    rules: |chain| {
        vec![
            // Let a packet pass if it leaves through the same bridge. The next rule would drop it, because
            // `OVERLAY_BRIDGES` contains this bridge, too.
            Rule::default()
                .oifname(&chain.device)
                .verdict(Verdict::Return)
                .comment("allow traffic that stays in the overlay"),
            Rule::default()
                .lookup(&[Selector::OIFNAME], &OVERLAY_BRIDGES)
                .verdict(Verdict::Drop)
                .comment("drop packets from one overlay to another"),
        ]
    },
    elements: |chain| vec![chain.device_element(&CHAINS_BY_INPUT), chain.device_element(&OVERLAY_BRIDGES)],
    purpose: "separate {device} from other overlays",
    conflict: "this bridge has a wrong entry in the nftables map `overlay_from`: it leads to chain {other} (used by \
               {networks}). Delete the entry with `nft delete element inet cnm overlay_from { BRIDGE_NAME }`, and \
               try again",
};
