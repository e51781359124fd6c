//! The forward filter: cnm's base chain `firewall-forward`. It drops forged loopback addresses, calls the
//! administrator's chain, drops invalid packets from masqueraded subnets, and clamps the TCP MSS.
//!
//! Masquerading, published ports and the plugin `firewall` each need some of these rules. They share one chain, because
//! separate base chains would cost new connections 3 % more CPU time.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::Family;

use crate::nftables::definition::{Base, CHAIN_OWNERS, Chain, INET, set};
use crate::wire::{DataType, Expression, Hook, Operator, Rule, Selector, Set, Verdict};

/// The name of the base chain.
const CHAIN: &str = "firewall-forward";
/// The chain for the administrator's rules.
pub(crate) const ADMIN: &str = "admin";
const INVALID_CHAIN: &str = "masqueraded-invalid";
const SYN_CHAIN: &str = "masqueraded-syn";

/// The endpoints whose DEL must search the map [`CHAIN_OWNERS`] for chains of the plugin `firewall`.
///
/// These chains usually belong to a whole network and not to an endpoint, so most DELs can skip the slow search.
pub(crate) static FIREWALL_OWNERS: Set = set("firewall_owners", &[DataType::Mark, DataType::Mark]);
/// The subnets that cnm has added to a firewalld zone. The key is the handle of firewalld's table and a hash of the
/// subnet. A reload makes firewalld forget the subnets and changes the handle, so the old keys stop matching.
pub(crate) static FIREWALLD_SUBNETS: Set = set("firewalld_subnets", &[DataType::Mark; 3]);
/// The masqueraded subnets, each with the host interface that leads to it.
static MASQUERADED4: Set = Set { intervals: true, ..set("ipmasq_subnets4", &[DataType::Ifname, DataType::Ipv4]) };
static MASQUERADED6: Set = Set { intervals: true, ..set("ipmasq_subnets6", &[DataType::Ifname, DataType::Ipv6]) };

/// The forward chain with only the jump to the administrator's chain. It works on every kernel that has nf_tables.
pub(crate) static MINIMAL_BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &FIREWALL_OWNERS, &FIREWALLD_SUBNETS],
    empty_chains: &[ADMIN],
    chains: || vec![Chain::with_hook(CHAIN, Hook::FORWARD, vec![jump_to_admin()])],
};

/// The chain `firewall-forward` with all its rules, and the chains and sets that they use. It replaces
/// [`MINIMAL_BASE`], in which that chain only jumps to the administrator's chain.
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

/// Returns the set of the masqueraded subnets of a family.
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
    let syn = Rule::default().compare_masked(Selector::TCP_FLAGS, vec![SYN_FLAG], Operator::Equal, vec![SYN_FLAG]);
    vec![
        loopback.verdict(Verdict::Drop).comment(FORGED_LOOPBACK),
        jump_to_admin(),
        Rule::default().invalid().verdict(Verdict::Jump(INVALID_CHAIN.into())).comment("NAT does not change it"),
        syn.verdict(Verdict::Jump(SYN_CHAIN.into())).comment("a SYN of TCP announces the MSS"),
    ]
}

/// Returns the rules that drop packets with `ct state invalid` when they leave the masqueraded subnets. NAT skips such
/// packets, so they would reveal the container's address.
fn invalid_rules() -> Vec<Rule> {
    let rule = |family| {
        let leaving =
            from_masqueraded(family).not_in(&[Selector::OIFNAME, Selector::daddr(family)], masqueraded(family));
        leaving.verdict(Verdict::Drop).comment("it would leave with the container's address")
    };
    Family::BOTH.map(rule).into()
}

/// Returns the rules that clamp the TCP MSS of containers' outgoing connections.
///
/// A packet from one of cnm's interfaces is recognised by the link group. A packet from another program's bridge is
/// looked up in the set of masqueraded subnets, which costs each connection 1 % more CPU time.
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
