//! Drops the IPv6 router advertisements of containers ([`Intent::DropRouterAdvertisements`](model::Intent)).
//!
//! Without this rule, a container could announce itself as the IPv6 router of the other containers on its bridge,
//! or of the host.
//!
//! Every frame passes the prerouting hook, but no other hook sees all receivers. A rule in the host's IPv6 input would
//! miss the devices on top of the bridge, such as a macvlan.

use model::Family;
use nf_tables::definition::{BRIDGE, Chain, INET};
use nf_tables::wire::{Hook, Operator, Rule, Selector, Verdict};

use crate::nftables::definition::Base;

/// The chain that drops router advertisements. Its single rule covers the endpoints of all networks.
pub(crate) static BASE: Base = Base {
    table: BRIDGE,
    sets: &[],
    empty_chains: &[],
    chains: || {
        // The EtherType of IPv6.
        const IPV6: [u8; 2] = [0x86, 0xdd];
        let rule = drop_from_endpoints(Rule::default().is(Selector::PROTOCOL, IPV6));
        vec![Chain { table: BRIDGE, ..Chain::with_hook("router-advertisements-prerouting", Hook::RAW, vec![rule]) }]
    },
};

/// The chain that drops the router advertisements of endpoints without a bridge.
pub(crate) static HOST_BASE: Base = Base {
    table: INET,
    sets: &[],
    empty_chains: &[],
    chains: || {
        let rule = drop_from_endpoints(Rule::default().family(Family::V6));
        vec![Chain::with_hook("router-advertisements-to-host", Hook::RAW, vec![rule])]
    },
};

/// Completes a rule that matches IPv6 packets, so that it drops the router advertisements of containers.
fn drop_from_endpoints(ipv6: Rule) -> Rule {
    const ROUTER_ADVERTISEMENT: u8 = 134;
    // Recognise a container's packet by the link group of its input interface. cnm puts each endpoint's link into a
    // group whose three highest bits are 010 (see `model::network_group`). nft(8) lists this match as
    // `iifgroup 1073741824/3`.
    const GROUPS: u32 = 0x4000_0000;
    const MASK: u32 = 0xe000_0000;
    ipv6.icmp(Family::V6)
        .is(Selector::ICMP_TYPE, [ROUTER_ADVERTISEMENT])
        .compare_masked(Selector::IIFGROUP, MASK.to_ne_bytes().into(), Operator::Equal, GROUPS.to_ne_bytes().into())
        .verdict(Verdict::Drop)
        .comment("a container must not announce itself as an IPv6 router")
}
