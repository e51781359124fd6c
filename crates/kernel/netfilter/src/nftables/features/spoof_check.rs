//! Drops frames with a forged source MAC address: `macspoofchk` ([`Intent::SpoofCheck`](model::Intent)).
//!
//! One chain with two rules serves all containers. The first rule lets a frame pass if its bridge port and source
//! address are in the set `ALLOWED_SOURCES`. The second rule drops all other frames from the ports in the set
//! `CHECKED_PORTS`.
//!
//! ADD puts the container's bridge port (the host's end of its veth pair) into both sets. Each element's comment
//! identifies the attachment, so that DEL and GC find the element.

use model::{AttachmentId, KernelNames, Mac};
use nf_tables::definition::{BRIDGE, Chain, set};
use nf_tables::wire::{DataType, Element, Hook, Key, Rule, Selector, Set, Verdict};

use crate::nftables::definition::Base;

/// Pairs of a bridge port and the only source MAC address that frames from this port may have.
static ALLOWED_SOURCES: Set = Set { table: BRIDGE, ..set("macspoofchk_sources", &[DataType::Ifname, DataType::Ether]) };
/// The bridge ports of the containers with `macspoofchk`. Frames from other ports may have any source MAC address.
static CHECKED_PORTS: Set = Set { table: BRIDGE, ..set("macspoofchk_ports", &[DataType::Ifname]) };

/// The two sets of `macspoofchk`. Each element belongs to one attachment, and is deleted with that attachment.
pub(crate) const SETS: [&Set; 2] = [&ALLOWED_SOURCES, &CHECKED_PORTS];

/// The sets and the base chain of `macspoofchk`, which all containers of the host share.
pub(crate) static BASE: Base = Base {
    table: BRIDGE,
    sets: &SETS,
    empty_chains: &[],
    chains: || {
        let rules = vec![
            Rule::default()
                .lookup(&[Selector::IIFNAME, Selector::ETHER_SADDR], &ALLOWED_SOURCES)
                .verdict(Verdict::Return)
                .comment("macspoofchk: allow frames from the container's own MAC address"),
            Rule::default()
                .lookup(&[Selector::IIFNAME], &CHECKED_PORTS)
                .verdict(Verdict::Drop)
                .comment("macspoofchk: drop frames from a forged MAC address"),
        ];
        vec![Chain { table: BRIDGE, ..Chain::with_hook("macspoofchk-prerouting", Hook::RAW, rules) }]
    },
};

/// Returns the set elements that restrict the bridge port `port` to the source address `mac`.
pub(crate) fn elements(attachment: &AttachmentId, port: &str, mac: Mac) -> [Element; 2] {
    let source = Key::default().ifname(port).bytes(&mac.0);
    [
        Element { comment: attachment.comment(), ..Element::new(&ALLOWED_SOURCES, source) },
        port_element(attachment, port),
    ]
}

/// Returns the set element that enables `macspoofchk` for a bridge port. Its key is only the port's name, so DEL can
/// look it up without knowing the container's MAC address.
pub(crate) fn port_element(attachment: &AttachmentId, port: &str) -> Element {
    Element { comment: attachment.comment(), ..Element::new(&CHECKED_PORTS, Key::default().ifname(port)) }
}
