//! Keeps [confined ports](model::Publication::confined_ports) closed at the host's other addresses.
//!
//! A runtime passes a port to each of a container's networks. Another network, perhaps of another driver, then
//! redirects the port at all addresses. So these rules recognise a connection by its destination before DNAT, and drop
//! it if anything has redirected it. Programs of the host can still listen at the other addresses.

use model::Family;
use nf_tables::definition::{Chain, INET, set};
use nf_tables::wire::DataType::{Port, Protocol};
use nf_tables::wire::{Hook, HookPoint, Rule, Selector, Set, Verdict};

use crate::nftables::definition::Base;
use crate::nftables::port_maps::maps;

/// The conntrack label for connections to a confined port at another address than its own.
const WRONG_ADDRESS_LABEL: u8 = 123;

static PORTS4: Set = set("confined_ports4", &[Protocol, Port]);
static PORTS6: Set = set("confined_ports6", &[Protocol, Port]);

/// Returns the set with the ports that are confined to an address of `family`.
pub(super) const fn ports(family: Family) -> &'static Set {
    if family.is_v6() { &PORTS6 } else { &PORTS4 }
}

/// The sets and chains for confined ports. They need the maps of `port_maps::BASE`.
pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&PORTS4, &PORTS6],
    empty_chains: &[],
    chains: || {
        let mut label_rules = Vec::new();
        for family in Family::BOTH {
            let key = [Selector::daddr(family), Selector::L4PROTO, Selector::DPORT];
            let at_other_address = Rule::default().family(family).not_in(&key, &maps(family).host_ports);
            for confined in [&PORTS4, &PORTS6] {
                let rule =
                    at_other_address.clone().lookup(&[Selector::L4PROTO, Selector::DPORT], confined).daddr_local();
                let comment = "label a connection to a port that defaultHostIP publishes at another address";
                label_rules.push(rule.set_label(WRONG_ADDRESS_LABEL).comment(comment));
            }
        }
        let drop = Rule::default().has_label(WRONG_ADDRESS_LABEL).redirected().verdict(Verdict::Drop);
        let forward_rules = vec![drop.comment("another network must not open the port at this address")];
        vec![
            // A NAT chain sees only a connection's first packet. It must run before all DNAT chains.
            Chain::with_hook("confined-ports-prerouting", Hook::nat(HookPoint::Prerouting, -102), label_rules),
            Chain::with_hook("confined-ports-forward", Hook::FORWARD, forward_rules),
        ]
    },
};
