//! Drops the IPv6 router advertisements of containers ([`Intent::DropRouterAdvertisements`](model::Intent)).
//!
//! Without these rules, a container could announce itself as the IPv6 router of the host, or of the other containers on
//! its bridge.
//!
//! One rule in the bridge's prerouting hook would protect both, but every frame passes that hook. The host has its own
//! rule instead, so that routed IPv4 packets pass no rule, unless a network uses another program's bridge.

use model::Family;

use crate::nftables::definition::{BRIDGE, Base, Chain, IP6};
use crate::wire::{Hook, HookPoint, Key, Operator, Rule, Selector, Verdict};

/// Protects the other ports of a bridge.
pub(crate) static TO_PORTS: Base = Base {
    table: BRIDGE,
    sets: &[],
    empty_chains: &[],
    chains: || vec![bridge_chain("router-advertisements-forward", HookPoint::Forward)],
};

/// Protects the host on any bridge. Routers behind other ports still reach the host, but each frame that the host
/// receives or routes passes the rule.
pub(crate) static TO_HOST: Base =
    Base { chains: || vec![bridge_chain("router-advertisements-input", HookPoint::Input)], ..TO_PORTS };

/// Protects the host on the bridges that cnm has created. Only IPv6 packets for the host pass the rule. It cannot see
/// the bridge port, so it drops all advertisements, as the sysctl `accept_ra=0` of these bridges does for the kernel.
pub(crate) static TO_HOST_ON_OWN_BRIDGES: Base = Base {
    table: IP6,
    chains: || {
        const SHARED_GROUPS: u32 = 0x6000_0000;
        let rule = from_groups(advertisement(Rule::default()), SHARED_GROUPS)
            .is(Selector::IIFKIND, Key::default().ifname("bridge").into_bytes())
            .verdict(Verdict::Drop)
            .comment("a container must not become the host's IPv6 router");
        let hook = Hook::filter(HookPoint::Input, PRIORITY);
        vec![Chain { table: IP6, ..Chain::with_hook("router-advertisements-input", hook, vec![rule]) }]
    },
    ..TO_PORTS
};

/// All objects that drop router advertisements.
pub(crate) static BASES: [&Base; 3] = [&TO_PORTS, &TO_HOST, &TO_HOST_ON_OWN_BRIDGES];

const PRIORITY: i32 = -300;

/// Returns a chain that drops the router advertisements from the endpoints of all networks.
fn bridge_chain(name: &str, point: HookPoint) -> Chain {
    // The EtherType of IPv6.
    const IPV6: [u8; 2] = [0x86, 0xdd];
    const ENDPOINT_GROUPS: u32 = 0x4000_0000;
    let rule = from_groups(advertisement(Rule::default().is(Selector::PROTOCOL, IPV6)), ENDPOINT_GROUPS)
        .verdict(Verdict::Drop)
        .comment("a container must not announce itself as an IPv6 router");
    Chain { table: BRIDGE, ..Chain::with_hook(name, Hook::filter(point, PRIORITY), vec![rule]) }
}

/// Appends `icmpv6 type nd-router-advert`.
fn advertisement(rule: Rule) -> Rule {
    const ROUTER_ADVERTISEMENT: u8 = 134;
    rule.icmp(Family::V6).is(Selector::ICMP_TYPE, [ROUTER_ADVERTISEMENT])
}

/// Appends a match for the three highest bits of the input interface's link group. They say whether cnm has created the
/// link as an endpoint (`model::network_group`) or as a shared link (`model::shared_group`).
fn from_groups(rule: Rule, groups: u32) -> Rule {
    const MASK: u32 = 0xe000_0000;
    rule.compare_masked(Selector::IIFGROUP, MASK.to_ne_bytes().into(), Operator::Equal, groups.to_ne_bytes().into())
}
