//! The forward filter: cnm's base chain `firewall-forward`. It handles a forwarded packet in four steps:
//!
//! 1. It drops the packet if the source is an IPv4 loopback address, because such a source can only be forged.
//! 2. It jumps to the chain `admin`, which holds the administrator's own rules.
//! 3. It drops a packet from a masqueraded subnet if conntrack considers the packet invalid.
//! 4. It clamps the TCP MSS of a container's connection to the route's MTU.
//!
//! Masquerading, published ports and the plugin `firewall` each need some of these rules. They share one chain, because
//! separate base chains would cost new connections 3 % more CPU time.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::Family;

use crate::nftables::definition::{Base, CHAIN_OWNERS, Chain, INET, set};
use crate::wire::{DataType, Expression, Hook, Operator, Rule, Selector, Set, Verdict};

const CHAIN: &str = "firewall-forward";
pub(crate) const ADMIN: &str = "admin";
/// The chain that drops packets from masqueraded subnets if they would leave without NAT (`ct state invalid`).
const INVALID_CHAIN: &str = "masqueraded-invalid";
/// The chain that gets the TCP packets with the SYN flag, and clamps their MSS.
const SYN_CHAIN: &str = "masqueraded-syn";

/// The endpoints for which DEL must search the map [`CHAIN_OWNERS`]. The search is slow, so DEL skips it for all other
/// endpoints.
///
/// The plugin `firewall` usually lists the whole network as the owner of its chains. But if another project's plugin
/// has created the container's interface, `firewall` lists the endpoint as the owner, and adds it to this set. The
/// endpoint's DEL must then remove the endpoint from the map.
pub(crate) static FIREWALL_OWNERS: Set = set("firewall_owners", &[DataType::Mark, DataType::Mark]);
/// Lists the subnets and interfaces that cnm has added to a firewalld zone, so that later ADDs can skip that step.
///
/// A reload makes firewalld forget what cnm has added. The reload also gives firewalld's nftables table a new handle.
///
/// So each element's key contains the table's handle, followed by a hash of the subnet or interface. After a reload,
/// ADD finds no element with the new handle, and adds the subnet or interface to the zone again.
pub(crate) static FIREWALLD_SUBNETS: Set = set("firewalld_subnets", &[DataType::Mark; 3]);
/// The masqueraded subnets, each with the host interface that leads to it.
static MASQUERADED4: Set = Set { intervals: true, ..set("ipmasq_subnets4", &[DataType::Ifname, DataType::Ipv4]) };
static MASQUERADED6: Set = Set { intervals: true, ..set("ipmasq_subnets6", &[DataType::Ifname, DataType::Ipv6]) };

/// A reduced form of [`BASE`], in which the chain `firewall-forward` has only one rule: the jump to the chain `admin`.
///
/// The plugin `firewall` needs no other rule in that chain. This form works on every kernel that has nf_tables.
pub(crate) static MINIMAL_BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &FIREWALL_OWNERS, &FIREWALLD_SUBNETS],
    empty_chains: &[ADMIN],
    chains: || vec![Chain::with_hook(CHAIN, Hook::FORWARD, vec![jump_to_admin()])],
};

/// The complete chain `firewall-forward`, and the chains and sets that its rules use. Masquerading and published ports
/// need it. If [`MINIMAL_BASE`] is required as well, this definition takes precedence.
pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &FIREWALL_OWNERS, &FIREWALLD_SUBNETS, &MASQUERADED4, &MASQUERADED6],
    empty_chains: &[ADMIN],
    chains: || {
        let chain = |name: &str, rules| Chain { table: INET, name: name.into(), hook: None, rules };
        vec![
            chain(INVALID_CHAIN, invalid_rules()),
            chain(SYN_CHAIN, syn_rules()),
            Chain::with_hook(CHAIN, Hook::FORWARD, forward_rules()),
        ]
    },
};

/// The loopback addresses of IPv4.
pub(crate) const LOOPBACK: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8);
/// The comment of the rules that drop packets with a forged loopback address.
pub(crate) const FORGED_LOOPBACK: &str = "loopback addresses do not come from other machines (RFC 1122)";

pub(crate) fn masqueraded(family: Family) -> &'static Set {
    if family.is_v6() { &MASQUERADED6 } else { &MASQUERADED4 }
}

fn jump_to_admin() -> Rule {
    Rule::default().verdict(Verdict::Jump(ADMIN.into())).comment("rules of the administrator")
}

/// Returns the rules of the chain `firewall-forward`. Every forwarded packet passes them, so a rule begins with its
/// cheapest test where possible: the comparison of a header byte, which the kernel evaluates inline.
fn forward_rules() -> Vec<Rule> {
    const SYN_FLAG: u8 = 2;
    let loopback = Rule::default().address(Selector::saddr(Family::V4), LOOPBACK, Operator::Equal).family(Family::V4);
    let syn = Rule::default().has_all_bits(Selector::TCP_FLAGS, vec![SYN_FLAG]);
    vec![
        loopback.verdict(Verdict::Drop).comment(FORGED_LOOPBACK),
        jump_to_admin(),
        Rule::default().invalid().verdict(Verdict::Jump(INVALID_CHAIN.into())).comment("NAT does not change it"),
        // TCP announces its MSS only in packets with the SYN flag, so only these go to the chain that clamps the MSS.
        syn.verdict(Verdict::Jump(SYN_CHAIN.into())).comment("a SYN of TCP announces the MSS"),
    ]
}

/// Returns the rules of the chain `masqueraded-invalid`, which gets only packets with `ct state invalid`.
///
/// NAT skips such packets, so they would leave the host with the container's address. The rules therefore drop a packet
/// that comes from a masqueraded subnet, unless it also goes to a masqueraded subnet.
fn invalid_rules() -> Vec<Rule> {
    let rule = |family| {
        let leaving =
            from_masqueraded(family).not_in(&[Selector::OIFNAME, Selector::daddr(family)], masqueraded(family));
        leaving.verdict(Verdict::Drop).comment("it would leave with the container's address")
    };
    Family::BOTH.map(rule).into()
}

/// Returns the rules that clamp the TCP MSS of containers' outgoing connections to the route's MTU.
///
/// The rules recognise a packet from a container in two ways:
///
/// 1. The input interface is in one of cnm's link groups. This works for the interfaces that cnm has created.
/// 2. The packet comes from a masqueraded subnet. This also works for a bridge that another program has created. This
///    test comes last, and its set lookup costs each connection 1 % more CPU time.
fn syn_rules() -> Vec<Rule> {
    // This value and mask match the link groups (`IFLA_GROUP`) that cnm gives to its endpoints and bridges. See
    // `model::network_group` and `model::shared_group`.
    const GROUPS: u32 = 0x4000_0000;
    const MASK: u32 = 0xc000_0000;
    let match_cnm_link = |group| {
        Rule::default().compare_masked(group, MASK.to_ne_bytes().into(), Operator::Equal, GROUPS.to_ne_bytes().into())
    };
    let clamp = |rule: Rule| rule.then(Expression::CLAMP_MSS).verdict(Verdict::Return);
    let mut rules = vec![
        match_cnm_link(Selector::OIFGROUP).verdict(Verdict::Return).comment("to a container"),
        // The host's route, for example through a VPN, may have a smaller MTU than the container's interface.
        clamp(match_cnm_link(Selector::IIFGROUP)).comment("from a container: a VPN may have a smaller MTU"),
    ];
    rules.extend(
        Family::BOTH.map(|family| clamp(from_masqueraded(family)).comment("the same on another program's bridge")),
    );
    rules
}

fn from_masqueraded(family: Family) -> Rule {
    Rule::default().family(family).lookup(&[Selector::IIFNAME, Selector::saddr(family)], masqueraded(family))
}
