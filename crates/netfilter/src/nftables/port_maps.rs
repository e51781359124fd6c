//! Published ports in table `inet cnm`: the maps that hold the ports, and the fixed rules that look packets up in them.
//!
//! For example, `-p 8080:80` becomes the element `tcp . 8080 : 10.1.2.3 . 80` in the map `ports4`. The module `ports`
//! writes the elements. A *hairpin* connection comes from the container's own network. It is masqueraded, because the
//! container would otherwise respond directly, and the host could not undo the DNAT.
//!
//! The cost per packet does not depend on the number of ports. The maps hold data instead of verdicts, because the
//! kernel validates all elements of a verdict map whenever an element is added.
//!
//! Fields of the type `Mark` hold plain 32-bit numbers here, not packet marks.

use model::Family;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use DataType::{Ifname, Ipv4, Ipv6, Mark, Port, Protocol};

use crate::nftables::definition::{Base, Chain, INET, set};
use crate::nftables::features::forward_filter::{FORGED_LOOPBACK, LOOPBACK};
use crate::wire::{DataType, Expression, Hook, HookPoint, Operator, Rule, Selector, Set, Value, Verdict};

/// The conntrack label for connections that were sent to an address of the host. It is set before DNAT, because later
/// rules do not see the original destination. Named labels are numbered from 0, so 126 is unlikely to collide.
pub(super) const TO_HOST_LABEL: u8 = 126;

/// The sets and maps for the published ports of one address family.
#[derive(Debug)]
pub(crate) struct PortMaps {
    /// Records which attachments publish a host port. No rule uses this map; the other sets are derived from it.
    ///
    /// - Key: protocol, host port, and an index that numbers the attachments with this port from 0.
    /// - Value: host address, container address, container port, the host's interface to the container, and flags.
    pub(crate) published: Set,
    /// Maps protocol and host port to a container's address and port.
    pub(crate) ports: Set,
    /// Maps address, protocol and port of the host to a container's address and port.
    pub(crate) host_ports: Set,
    /// Maps input interface, protocol and host port to a container's address and port.
    ///
    /// A container can publish the same port in several networks. With this map, each client reaches the container's
    /// address in the client's own network.
    pub(crate) interface_ports: Set,
    /// Maps input interface, host address, protocol and host port to a container's address and port.
    pub(crate) interface_host_ports: Set,
    /// The published container ports (interface, address, protocol, port) with hairpin NAT: connections from the
    /// container's own network are masqueraded.
    pub(crate) hairpins: Set,
    /// The published container ports (interface, address, protocol, port) with `masqAll`: connections from all clients
    /// are masqueraded.
    pub(crate) masqueraded: Set,
}

const fn data_map(name: &'static str, key: &'static [DataType], value: &'static [DataType]) -> Set {
    Set { value: Value::Data(value), ..set(name, key) }
}

static V4: PortMaps = PortMaps {
    published: data_map("published4", &[Protocol, Port, Mark], &[Ipv4, Ipv4, Port, Ifname, Mark]),
    ports: data_map("ports4", &[Protocol, Port], &[Ipv4, Port]),
    host_ports: data_map("host_ports4", &[Ipv4, Protocol, Port], &[Ipv4, Port]),
    interface_ports: data_map("interface_ports4", &[Ifname, Protocol, Port], &[Ipv4, Port]),
    interface_host_ports: data_map("interface_host_ports4", &[Ifname, Ipv4, Protocol, Port], &[Ipv4, Port]),
    hairpins: set("hairpins4", &[Ifname, Ipv4, Protocol, Port]),
    masqueraded: set("masqueraded4", &[Ifname, Ipv4, Protocol, Port]),
};

static V6: PortMaps = PortMaps {
    published: data_map("published6", &[Protocol, Port, Mark], &[Ipv6, Ipv6, Port, Ifname, Mark]),
    ports: data_map("ports6", &[Protocol, Port], &[Ipv6, Port]),
    host_ports: data_map("host_ports6", &[Ipv6, Protocol, Port], &[Ipv6, Port]),
    interface_ports: data_map("interface_ports6", &[Ifname, Protocol, Port], &[Ipv6, Port]),
    interface_host_ports: data_map("interface_host_ports6", &[Ifname, Ipv6, Protocol, Port], &[Ipv6, Port]),
    hairpins: set("hairpins6", &[Ifname, Ipv6, Protocol, Port]),
    masqueraded: set("masqueraded6", &[Ifname, Ipv6, Protocol, Port]),
};

/// Records each attachment's ranges of host ports, so that DEL finds them without listing all ports of the host.
///
/// - Key: the attachment's hash (`OwnerTag`) in four fields, and an index that numbers its ranges from 0.
/// - Value: the IP version and the range's length in one field, the protocol, and the first port.
pub(crate) static PUBLISHERS: Set = data_map("publishers", &[Mark, Mark, Mark, Mark, Mark], &[Mark, Protocol, Port]);

pub(crate) const fn maps(family: Family) -> &'static PortMaps {
    if family.is_v6() { &V6 } else { &V4 }
}

/// The chain with the DNAT rules.
const PUBLISH: &str = "publish";
/// The chain with the rules for ports that have portmap's `conditionsV4` or `conditionsV6`.
pub(crate) const CONDITIONAL_CHAIN: &str = "publish-conditional";

pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[
        &V4.published,
        &V4.ports,
        &V4.host_ports,
        &V4.interface_ports,
        &V4.interface_host_ports,
        &V4.hairpins,
        &V4.masqueraded,
        &V6.published,
        &V6.ports,
        &V6.host_ports,
        &V6.interface_ports,
        &V6.interface_host_ports,
        &V6.hairpins,
        &V6.masqueraded,
        &PUBLISHERS,
    ],
    // This chain is created empty. Other modules add its rules.
    empty_chains: &[CONDITIONAL_CHAIN],
    chains: || {
        let jump = |reason| Rule::default().daddr_local().verdict(Verdict::Jump(PUBLISH.into())).comment(reason);

        let label = Rule::default().set_label(TO_HOST_LABEL).comment("for publish-postrouting");
        let conditional =
            Rule::default().verdict(Verdict::Jump(CONDITIONAL_CHAIN.into())).comment("ports with conditions");
        let rules = [vec![label, conditional], dnat_rules(Family::V4), dnat_rules(Family::V6)].concat();

        vec![
            Chain { table: INET, name: PUBLISH.into(), hook: None, rules },
            // Only the first DNAT of a connection counts. With the priority -99, these chains run after iptables
            // (-100), so the reference plugins' ports and kube-proxy's services take precedence.
            Chain::with_hook(
                "publish-prerouting",
                Hook::nat(HookPoint::Prerouting, -99),
                vec![jump("from others to an address of the host")],
            ),
            Chain::with_hook(
                "publish-output",
                Hook::nat(HookPoint::Output, -99),
                vec![jump("from the host to its own address")],
            ),
            // Runs before `ipmasq-postrouting`, because only the first source NAT of a connection counts.
            Chain::with_hook("publish-postrouting", Hook::nat(HookPoint::Postrouting, 99), masquerade_rules()),
            // Drops packets from outside that are addressed to 127.0.0.0/8. This chain must run before all DNAT chains,
            // because the kernel calls no further NAT chain after a redirection.
            Chain::with_hook(
                "publish-loopback-prerouting",
                Hook::nat(HookPoint::Prerouting, -102),
                vec![drop_forged(Rule::default().daddr(LOOPBACK))],
            ),
            Chain::with_hook("publish-loopback-input", Hook::filter(HookPoint::Input, -300), input_rules()),
        ]
    },
};

/// Returns the packet fields for a set look-up: `interface`, destination address, protocol and destination port.
const fn key_fields(interface: Selector, family: Family) -> [Selector; 4] {
    [interface, Selector::daddr(family), Selector::L4PROTO, Selector::DPORT]
}

/// Returns the DNAT rules. The first match wins, so the most specific map comes first.
fn dnat_rules(family: Family) -> Vec<Rule> {
    const FROM_NETWORK: &str = "from another network of the container";
    let maps = maps(family);
    let [interface, address, protocol, port] = key_fields(Selector::IIFNAME, family);
    let dnat = |key: &[Selector], map, reason| {
        Rule::default().family(family).lookup(key, map).then([Expression::Dnat { family }]).comment(reason)
    };
    vec![
        dnat(&[interface, address, protocol, port], &maps.interface_host_ports, FROM_NETWORK),
        dnat(&[interface, protocol, port], &maps.interface_ports, FROM_NETWORK),
        dnat(&[address, protocol, port], &maps.host_ports, "to a port with hostIP"),
        // Exempt addresses like 127.0.0.53 only after the look-ups for ports with a hostIP, so that a port can still be
        // published explicitly at such an address.
        loopback_exemption(family),
        dnat(&[protocol, port], &maps.ports, "to a port of all addresses"),
    ]
}

/// Returns the rule that exempts loopback addresses from the DNAT of published ports:
///
/// - IPv4: all except 127.0.0.1, so that a host service like the resolver at 127.0.0.53 stays reachable.
/// - IPv6: `::1`, because the kernel cannot forward packets with that address.
pub(super) fn loopback_exemption(family: Family) -> Rule {
    let rule = if family.is_v6() {
        Rule::default().daddr(IpAddr::from(Ipv6Addr::LOCALHOST).into())
    } else {
        Rule::default().daddr(LOOPBACK).address(
            Selector::daddr(Family::V4),
            IpAddr::from(Ipv4Addr::LOCALHOST).into(),
            Operator::NotEqual,
        )
    };
    rule.verdict(Verdict::Return).comment("other loopback addresses belong to programs of the host")
}

/// Returns the rules that masquerade hairpin and `masqAll` connections to published ports. They do not affect
/// connections to a container's own address, or connections that other programs redirect, such as Kubernetes services.
fn masquerade_rules() -> Vec<Rule> {
    let mut rules = Vec::new();
    for family in Family::BOTH {
        let output_key = key_fields(Selector::OIFNAME, family);
        let input_key = key_fields(Selector::IIFNAME, family);
        let hairpins = &maps(family).hairpins;
        let redirected = || Rule::default().family(family).redirected().has_label(TO_HOST_LABEL);

        rules.push((redirected().lookup(&output_key, &maps(family).masqueraded), "masqAll"));
        rules.push((redirected().lookup(&input_key, hairpins), "from the container's own network"));
        // With `bridge-nf-call-iptables`, a packet from a container on the same bridge is bridged after DNAT, and has
        // no input interface in postrouting (index 0). The host's own packets have none either, so exclude local source
        // addresses.
        let bridged = redirected().is(Selector::IIF, [0; 4]).saddr_not_local();
        rules.push((
            bridged.lookup(&output_key, hairpins),
            "the same with bridge-nf-call-iptables, which hides the interface",
        ));
        if !family.is_v6() {
            // Only IPv4 needs this rule: the kernel never sends packets from ::1 to other interfaces.
            let loopback = Rule::default().saddr(LOOPBACK).redirected().has_label(TO_HOST_LABEL);
            rules.push((loopback.lookup(&output_key, hairpins), "from a loopback address of the host"));
        }
    }

    let skip_unredirected =
        Rule::default().not_redirected().verdict(Verdict::Return).comment("not to a published port");
    let rules = rules.into_iter().map(|(rule, reason)| rule.then([Expression::Masquerade]).comment(reason));
    std::iter::once(skip_unredirected).chain(rules).collect()
}

/// The index of `lo` in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// Makes `rule`, which matches a loopback address, drop the packets that did not arrive on `lo`.
///
/// The kernel's own check is not enough: it runs only after DNAT, and `route_localnet` switches it off.
///
/// Several chains have such a rule. A single filter chain in the prerouting hook would be simpler, but would cost each
/// forwarded packet 2 % more CPU time. A NAT chain, in contrast, sees only a connection's first packet.
fn drop_forged(rule: Rule) -> Rule {
    rule.differs(Selector::IIF, LOOPBACK_INDEX.to_ne_bytes()).verdict(Verdict::Drop).comment(FORGED_LOOPBACK)
}

/// Drops packets to the host with forged loopback addresses.
fn input_rules() -> Vec<Rule> {
    let translated = Rule::default().daddr(LOOPBACK).translated().verdict(Verdict::Return);
    vec![
        drop_forged(Rule::default().saddr(LOOPBACK)),
        translated.comment("NAT has set the address, for example in a response to 127.0.0.1"),
        drop_forged(Rule::default().daddr(LOOPBACK)),
    ]
}

/// Returns rules, without verdicts, that match packets whose destination is the container side of a published port:
/// for `-p 8080:80`, the container's address and port 80.
///
/// The rules reuse the two sets for masquerading, so they miss a port that is published with `"snat": false`.
pub(crate) fn match_published_ports(family: Family) -> [Rule; 2] {
    let rule = |set| Rule::default().family(family).lookup(&key_fields(Selector::OIFNAME, family), set);
    [rule(&maps(family).hairpins), rule(&maps(family).masqueraded)]
}
