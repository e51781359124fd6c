//! The forward filter: cnm's base chain `firewall-forward`. It handles a forwarded packet in these steps:
//!
//! 1. It drops the packet if the source is an IPv4 loopback address, because such a source can only be forged.
//! 2. It applies the gateway mode of the bridge to which the packet goes.
//! 3. It marks responses for the standby rules in iptables (see `foreign::iptables_standby`).
//! 4. It jumps to the chain `admin`, which holds the administrator's own rules.
//! 5. It drops a packet from a masqueraded subnet if conntrack considers the packet invalid.
//! 6. It clamps the TCP MSS of a container's connection to the route's MTU.
//!
//! The steps share one base chain, because each base chain costs every forwarded packet 1 % more CPU time. Steps 2 and
//! 5 do not concern established connections, so only the other packets go on to the chain `firewall-forward-new`.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::Family;
use nf_tables::definition::{Chain, INET, map, set};
use nf_tables::wire::{DataType, Expression, Hook, HookPoint, Operator, Rule, Selector, Set, Verdict};

use crate::nftables::definition::{Base, CHAIN_OWNERS};

pub(crate) const CHAIN: &str = "firewall-forward";
/// The hook of [`CHAIN`]. Responses must get their mark before iptables' `FORWARD`, which has the priority 0.
const HOOK: Hook = Hook::filter(HookPoint::Forward, -1);
/// The chain that takes over from [`CHAIN`] for packets that belong to no established connection.
const NEW_CHAIN: &str = "firewall-forward-new";
pub(crate) const ADMIN: &str = "admin";
/// The chain that marks responses. The module `foreign::iptables_standby` adds its rules.
pub(crate) const MARK_CHAIN: &str = "mark-responses";
/// The chain that drops packets from masqueraded subnets if they would leave without NAT (`ct state invalid`).
const INVALID_CHAIN: &str = "masqueraded-invalid";
/// The chain that gets the TCP packets with the SYN flag, and clamps their MSS.
pub(crate) const SYN_CHAIN: &str = "masqueraded-syn";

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

/// Maps an IPv4 packet's output bridge to the chain that enforces the bridge's gateway mode.
pub(crate) static GATEWAY_MODES4: Set = map("gateway_mode4", &[DataType::Ifname]);
pub(crate) static GATEWAY_MODES6: Set = map("gateway_mode6", &[DataType::Ifname]);

/// The forms of the forward filter. Each form has all rules of the forms before it, and needs a newer kernel or more
/// modules. If several forms are required, the last one is installed.
pub(crate) static FORMS: [&Base; 3] = [&MINIMAL_BASE, &GATEWAY_MODE_BASE, &BASE];

/// The forms other than the smallest, each with a chain that the smaller forms lack.
pub(crate) static SIGNS_OF_FORMS: [(&str, &Base); 2] = [(NEW_CHAIN, &GATEWAY_MODE_BASE), (SYN_CHAIN, &BASE)];

/// The forward filter for the plugin `firewall`. This form works on every kernel that has nf_tables.
pub(crate) static MINIMAL_BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &FIREWALL_OWNERS, &FIREWALLD_SUBNETS],
    empty_chains: &[ADMIN],
    chains: || vec![Chain::with_hook(CHAIN, HOOK, vec![jump_to_admin()])],
};

/// The forward filter for gateway modes and standby rules. This form also needs connection tracking.
pub(crate) static GATEWAY_MODE_BASE: Base = Base {
    sets: &[&CHAIN_OWNERS, &FIREWALL_OWNERS, &FIREWALLD_SUBNETS, &GATEWAY_MODES4, &GATEWAY_MODES6],
    empty_chains: &[ADMIN, MARK_CHAIN],
    chains: || {
        vec![
            chain(NEW_CHAIN, vec![apply_gateway_mode(Family::V4), apply_gateway_mode(Family::V6), jump_to_admin()]),
            Chain::with_hook(CHAIN, HOOK, vec![branch_off_new(), jump_to_marking(), jump_to_admin()]),
        ]
    },
    ..MINIMAL_BASE
};

/// The complete forward filter, for masquerading and published ports. This form also needs Linux 5.8.
pub(crate) static BASE: Base = Base {
    sets: &[
        &CHAIN_OWNERS,
        &FIREWALL_OWNERS,
        &FIREWALLD_SUBNETS,
        &GATEWAY_MODES4,
        &GATEWAY_MODES6,
        &MASQUERADED4,
        &MASQUERADED6,
    ],
    chains: || {
        let new_rules = vec![
            apply_gateway_mode(Family::V4),
            apply_gateway_mode(Family::V6),
            jump_to_admin(),
            jump_if_invalid(),
            jump_if_syn(),
        ];
        // A SYN-ACK counts as established, so both chains look for the SYN flag.
        let rules = vec![drop_forged_source(), branch_off_new(), jump_to_marking(), jump_to_admin(), jump_if_syn()];
        vec![
            chain(INVALID_CHAIN, invalid_rules()),
            chain(SYN_CHAIN, syn_rules()),
            chain(NEW_CHAIN, new_rules),
            Chain::with_hook(CHAIN, HOOK, rules),
        ]
    },
    ..GATEWAY_MODE_BASE
};

/// The loopback addresses of IPv4.
pub(crate) const LOOPBACK: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8);
/// The comment of the rules that drop packets with a forged loopback address.
pub(crate) const FORGED_LOOPBACK: &str =
    "drop forged packets: only the host itself may use a loopback address (RFC 1122)";

pub(crate) fn masqueraded(family: Family) -> &'static Set {
    if family.is_v6() { &MASQUERADED6 } else { &MASQUERADED4 }
}

/// Returns a chain of `table inet cnm` that has no hook.
pub(super) fn chain(name: &str, rules: Vec<Rule>) -> Chain {
    Chain { table: INET, name: name.into(), hook: None, rules }
}

/// Returns the rule that drops packets from 127.0.0.0/8. Every forwarded packet passes it, so it begins with the
/// comparison of a header byte, which the kernel evaluates inline.
fn drop_forged_source() -> Rule {
    let loopback = Rule::default().address(Selector::saddr(Family::V4), LOOPBACK, Operator::Equal).family(Family::V4);
    loopback.verdict(Verdict::Drop).comment(FORGED_LOOPBACK)
}

fn branch_off_new() -> Rule {
    let rule = Rule::default().not_established().verdict(Verdict::Goto(NEW_CHAIN.into()));
    rule.comment("packets of no established connection need further checks")
}

fn apply_gateway_mode(family: Family) -> Rule {
    let map = if family.is_v6() { &GATEWAY_MODES6 } else { &GATEWAY_MODES4 };
    let rule = Rule::default().family(family).lookup(&[Selector::OIFNAME], map);
    rule.comment("apply the gateway mode of the destination network")
}

fn jump_to_marking() -> Rule {
    let rule = Rule::default().verdict(Verdict::Jump(MARK_CHAIN.into()));
    rule.comment("mark responses to containers, if cnm's accept rules in iptables match the mark")
}

fn jump_to_admin() -> Rule {
    Rule::default().verdict(Verdict::Jump(ADMIN.into())).comment("apply the administrator's own rules")
}

fn jump_if_invalid() -> Rule {
    let rule = Rule::default().invalid().verdict(Verdict::Jump(INVALID_CHAIN.into()));
    rule.comment("check invalid packets, because masquerading skips them")
}

/// Returns the jump to the chain that clamps the MSS. TCP announces its MSS only in packets with the SYN flag.
fn jump_if_syn() -> Rule {
    const SYN_FLAG: u8 = 2;
    let syn = Rule::default().has_all_bits(Selector::TCP_FLAGS, vec![SYN_FLAG]);
    syn.verdict(Verdict::Jump(SYN_CHAIN.into())).comment("check the MSS of TCP packets with the SYN flag")
}

/// Returns the rules of the chain `masqueraded-invalid`, which gets only packets with `ct state invalid`.
///
/// NAT skips such packets, so they would leave the host with the container's address. The rules therefore drop a packet
/// that comes from a masqueraded subnet, unless it also goes to a masqueraded subnet.
fn invalid_rules() -> Vec<Rule> {
    let rule = |family| {
        let leaving =
            from_masqueraded(family).not_in(&[Selector::OIFNAME, Selector::daddr(family)], masqueraded(family));
        leaving
            .verdict(Verdict::Drop)
            .comment("drop invalid packets that would leave the host with a container's address")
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
    let clamp = |rule: Rule| rule.then(Expression::CLAMP_MSS).verdict(Verdict::Return);
    let mut rules = vec![
        match_cnm_link(Selector::OIFGROUP).verdict(Verdict::Return).comment("keep the MSS of packets to containers"),
        // The host's route, for example through a VPN, may have a smaller MTU than the container's interface.
        clamp(match_cnm_link(Selector::IIFGROUP))
            .comment("clamp a container's MSS to the route's MTU, which may be smaller, as with a VPN"),
    ];
    rules.extend(Family::BOTH.map(|family| {
        clamp(from_masqueraded(family)).comment("clamp the MSS of a masqueraded container on another program's bridge")
    }));
    rules
}

/// Matches if the link group (`IFLA_GROUP`) that `group` loads is one that cnm gives to its endpoints and bridges. See
/// `model::network_group` and `model::shared_group`.
pub(crate) fn match_cnm_link(group: Selector) -> Rule {
    const GROUPS: u32 = 0x4000_0000;
    const MASK: u32 = 0xc000_0000;
    Rule::default().compare_masked(group, MASK.to_ne_bytes().into(), Operator::Equal, GROUPS.to_ne_bytes().into())
}

fn from_masqueraded(family: Family) -> Rule {
    Rule::default().family(family).lookup(&[Selector::IIFNAME, Selector::saddr(family)], masqueraded(family))
}
