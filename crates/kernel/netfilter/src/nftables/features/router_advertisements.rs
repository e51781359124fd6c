//! Drops the IPv6 router advertisements of containers ([`Intent::DropRouterAdvertisements`](model::Intent)).
//!
//! Without this rule, a container could announce itself as the IPv6 router of the other containers on its bridge,
//! or of the host.
//!
//! Every frame passes the prerouting hook, but no other hook sees all receivers. A rule in the host's IPv6 input would
//! miss the devices on top of the bridge, such as a macvlan.

use model::Family;

use crate::nftables::definition::{BRIDGE, Base, Chain};
use crate::wire::{Hook, Operator, Rule, Selector, Verdict};

/// The chain that drops router advertisements. Its single rule covers the endpoints of all networks.
pub(crate) static BASE: Base = Base {
    table: BRIDGE,
    sets: &[],
    empty_chains: &[],
    chains: || {
        // The EtherType of IPv6.
        const IPV6: [u8; 2] = [0x86, 0xdd];
        const ROUTER_ADVERTISEMENT: u8 = 134;
        // Recognise a container's packet by the link group of its input interface. cnm puts each endpoint's link into a
        // group whose three highest bits are 010 (see `model::network_group`). nft(8) lists this match as
        // `iifgroup 1073741824/3`.
        const GROUPS: u32 = 0x4000_0000;
        const MASK: u32 = 0xe000_0000;
        let rule = Rule::default()
            .is(Selector::PROTOCOL, IPV6)
            .icmp(Family::V6)
            .is(Selector::ICMP_TYPE, [ROUTER_ADVERTISEMENT])
            .compare_masked(Selector::IIFGROUP, MASK.to_ne_bytes().into(), Operator::Equal, GROUPS.to_ne_bytes().into())
            .verdict(Verdict::Drop)
            .comment("a container must not announce itself as an IPv6 router");
        vec![Chain { table: BRIDGE, ..Chain::with_hook("router-advertisements-prerouting", Hook::RAW, vec![rule]) }]
    },
};
