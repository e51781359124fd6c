//! Defines the maps in `table inet cnm` that hold the published ports, and the fixed rules that use these maps.
//!
//! For example, `-p 8080:80` becomes the element `tcp . 8080 : 10.1.2.3 . 80` in the map `ports4`. The module `ports`
//! writes the elements. One DNAT rule serves all ports in a map, so the cost per packet does not depend on the number
//! of ports.
//!
//! The maps hold the containers' addresses and ports directly. The alternative, a verdict map that jumps to DNAT
//! chains, would make publishing a port slower: the kernel validates all elements of a verdict map whenever one is
//! added.
//!
//! A *hairpin* connection is a connection to a published port from the container's own network. It is masqueraded,
//! because the container would otherwise respond directly to the client, and the host could not undo the DNAT.
//!
//! Fields of the type `Mark` hold plain 32-bit numbers here, not packet marks.

use model::Family;
use nf_tables::definition::{Chain, INET, map, set};
use nf_tables::wire::{DataType, Expression, Hook, HookPoint, Operator, Rule, Selector, Set, Value, Verdict};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use DataType::{Ifname, Ipv4, Ipv6, Mark, Port, Protocol};

use crate::nftables::definition::Base;
use crate::nftables::features::forward_filter::{FORGED_LOOPBACK, LOOPBACK};

/// The conntrack label for connections that were sent to an address of the host. It is set before DNAT, because later
/// rules do not see the original destination.
///
/// The labels that have a name in `connlabel.conf` are numbered from 0, so another program is unlikely to use 126.
pub(crate) const TO_HOST_LABEL: u8 = 126;

/// The sets and maps for the published ports of one address family.
#[derive(Debug)]
pub(crate) struct PortMaps {
    /// Lists which attachments publish a host port. No rule uses this map; the other sets are derived from it.
    ///
    /// Several attachments can publish the same host port. The map has one element for each of them:
    ///
    /// - Key: protocol, host port, and an index (0 for the first attachment, 1 for the second, and so on).
    /// - Value: host address, container address, container port, the host's interface to the container, and flags.
    pub(crate) published: Set,
    /// Maps protocol and host port to a container's address and port.
    pub(crate) ports: Set,
    /// Maps host address (`hostIP`), protocol and host port to a container's address and port.
    pub(crate) host_ports: Set,
    /// Maps input interface, protocol and host port to a container's address and port.
    ///
    /// This map is for a container that is connected to several networks, and publishes the same port in each. A client
    /// in network A is then redirected to the container's address in A, and a client in B to its address in B.
    pub(crate) interface_ports: Set,
    /// Maps input interface, host address, protocol and host port to a container's address and port.
    pub(crate) interface_host_ports: Set,
    /// The published ports for which connections from the container's own network are masqueraded (hairpin NAT).
    ///
    /// An element consists of the host's interface to the container, the container's address, the protocol and the
    /// container's port.
    pub(crate) hairpins: Set,
    /// The published ports for which connections from all clients are masqueraded (portmap's key `masqAll`).
    ///
    /// An element has the same fields as in `hairpins`.
    pub(crate) masqueraded: Set,
    /// Opens or closes ports at the container's own address (see `ports::direct`). The key is as in `hairpins`.
    pub(crate) direct_ports: Set,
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
    direct_ports: map("direct_ports4", &[Ifname, Ipv4, Protocol, Port]),
};

static V6: PortMaps = PortMaps {
    published: data_map("published6", &[Protocol, Port, Mark], &[Ipv6, Ipv6, Port, Ifname, Mark]),
    ports: data_map("ports6", &[Protocol, Port], &[Ipv6, Port]),
    host_ports: data_map("host_ports6", &[Ipv6, Protocol, Port], &[Ipv6, Port]),
    interface_ports: data_map("interface_ports6", &[Ifname, Protocol, Port], &[Ipv6, Port]),
    interface_host_ports: data_map("interface_host_ports6", &[Ifname, Ipv6, Protocol, Port], &[Ipv6, Port]),
    hairpins: set("hairpins6", &[Ifname, Ipv6, Protocol, Port]),
    masqueraded: set("masqueraded6", &[Ifname, Ipv6, Protocol, Port]),
    direct_ports: map("direct_ports6", &[Ifname, Ipv6, Protocol, Port]),
};

/// Lists each attachment's ranges of host ports, so that DEL finds them without listing all ports of the host.
///
/// The map has one element for each range:
///
/// - Key: the 128-bit hash that identifies the attachment (`OwnerTag`), split into four 32-bit fields. The fifth field
///   is an index (0 for the attachment's first range, 1 for the second, and so on).
/// - Value: a 32-bit field that combines the IP version and the number of ports, then the protocol and the first port.
pub(crate) static PUBLISHERS: Set = data_map("publishers", &[Mark, Mark, Mark, Mark, Mark], &[Mark, Protocol, Port]);

pub(crate) const fn maps(family: Family) -> &'static PortMaps {
    if family.is_v6() { &V6 } else { &V4 }
}

/// The chain with the DNAT rules.
const PUBLISH: &str = "publish";
/// The chain with the rules for ports that have portmap's `conditionsV4` or `conditionsV6`.
pub(crate) const CONDITIONAL_CHAIN: &str = "publish-conditional";

/// The chain that drops other machines' packets to the host's loopback addresses.
pub(crate) const LOOPBACK_INPUT_CHAIN: &str = "publish-loopback-input";

/// The sets and chains that the published ports of all containers share.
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
        &V4.direct_ports,
        &V6.published,
        &V6.ports,
        &V6.host_ports,
        &V6.interface_ports,
        &V6.interface_host_ports,
        &V6.hairpins,
        &V6.masqueraded,
        &V6.direct_ports,
        &PUBLISHERS,
    ],
    // `CONDITIONAL_CHAIN` is created without rules. The modules `ports::conditions` and `ingress::ports` add them.
    empty_chains: &[CONDITIONAL_CHAIN],
    chains: || {
        let jump = |reason| Rule::default().daddr_local().verdict(Verdict::Jump(PUBLISH.into())).comment(reason);

        // Label the connection before DNAT. The chain `publish-postrouting` masquerades only labelled connections.
        let label = Rule::default()
            .set_label(TO_HOST_LABEL)
            .comment("label connections to the host's addresses, which publish-postrouting may masquerade");
        let conditional = Rule::default()
            .verdict(Verdict::Jump(CONDITIONAL_CHAIN.into()))
            .comment("redirect ingress ports, and published ports with conditions");
        let rules = [vec![label, conditional], dnat_rules(Family::V4), dnat_rules(Family::V6)].concat();

        vec![
            Chain { table: INET, name: PUBLISH.into(), hook: None, rules },
            // Only the first DNAT of a connection counts. With the priority -99, these chains run after iptables
            // (-100), so the reference plugins' ports and kube-proxy's services take precedence.
            Chain::with_hook(
                "publish-prerouting",
                Hook::nat(HookPoint::Prerouting, -99),
                vec![jump("look up published ports for connections to an address of the host")],
            ),
            Chain::with_hook(
                "publish-output",
                Hook::nat(HookPoint::Output, -99),
                vec![jump("look up published ports for the host's connections to its own addresses")],
            ),
            // Runs before `ipmasq-postrouting`, because only the first source NAT of a connection counts.
            Chain::with_hook("publish-postrouting", Hook::nat(HookPoint::Postrouting, 99), masquerade_rules()),
            // The next two chains drop forged packets, which have a loopback address but did not arrive on `lo`. One
            // filter chain in the prerouting hook could replace both, but would cost 2 % more CPU time for each
            // forwarded packet. A NAT chain avoids that cost, because it sees only the first packet of a connection.
            //
            // This NAT chain drops packets from outside that are addressed to 127.0.0.0/8. It must run before all DNAT
            // chains: once a chain has redirected a packet, the kernel skips the remaining NAT chains.
            Chain::with_hook(
                "publish-loopback-prerouting",
                Hook::nat(HookPoint::Prerouting, -102),
                vec![drop_forged(Rule::default().daddr(LOOPBACK))],
            ),
            Chain::with_hook(LOOPBACK_INPUT_CHAIN, Hook::filter(HookPoint::Input, -300), input_rules()),
        ]
    },
};

/// Returns the packet fields for a set look-up: `interface`, destination address, protocol and destination port.
const fn key_fields(interface: Selector, family: Family) -> [Selector; 4] {
    [interface, Selector::daddr(family), Selector::L4PROTO, Selector::DPORT]
}

/// Returns the DNAT rules. The first match wins, so the most specific map comes first.
fn dnat_rules(family: Family) -> Vec<Rule> {
    const FROM_NETWORK: &str = "redirect a published port to the container's address in the client's network";
    let maps = maps(family);
    let [interface, address, protocol, port] = key_fields(Selector::IIFNAME, family);
    let dnat = |key: &[Selector], map, reason| {
        Rule::default().family(family).lookup(key, map).then([Expression::Dnat { family }]).comment(reason)
    };
    vec![
        // The input interface identifies the client's network (see `PortMaps::interface_ports`).
        dnat(&[interface, address, protocol, port], &maps.interface_host_ports, FROM_NETWORK),
        dnat(&[interface, protocol, port], &maps.interface_ports, FROM_NETWORK),
        dnat(&[address, protocol, port], &maps.host_ports, "redirect a port that is published at one address (hostIP)"),
        // Exempt addresses like 127.0.0.53 only after the look-ups for ports with a hostIP, so that a port can still be
        // published explicitly at such an address.
        loopback_exemption(family),
        dnat(&[protocol, port], &maps.ports, "redirect a port that is published at all addresses"),
    ]
}

/// Returns the rule that exempts loopback addresses from the DNAT of published ports:
///
/// - IPv4: all except 127.0.0.1, so that a host service like systemd-resolved at 127.0.0.53 stays reachable.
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
    rule.verdict(Verdict::Return).comment("leave loopback addresses other than 127.0.0.1 to the host's programs")
}

/// Returns the rules that masquerade two kinds of connections to a published port:
///
/// - Connections from the container's own network or from a loopback address of the host (hairpin NAT).
/// - All connections, if the port is published with portmap's key `masqAll`.
///
/// The rules do not affect connections that a client sends directly to a container's address, or connections that other
/// programs redirect, such as Kubernetes services.
fn masquerade_rules() -> Vec<Rule> {
    let mut rules = Vec::new();
    for family in Family::BOTH {
        let output_key = key_fields(Selector::OIFNAME, family);
        let input_key = key_fields(Selector::IIFNAME, family);
        let hairpins = &maps(family).hairpins;
        let of_family = || Rule::default().family(family);

        rules.push((
            of_family().lookup(&output_key, &maps(family).masqueraded),
            "masquerade every client of this published port (masqAll)",
        ));
        // Packets from the container's own network arrive on the same interface through which the host reaches the
        // container, for example the network's bridge.
        rules.push((
            of_family().lookup(&input_key, hairpins),
            "masquerade clients in the container's network, so that responses pass the host (hairpin)",
        ));
        // Masquerade connections from the container's own bridge if `bridge-nf-call-iptables` is on. Their packets are
        // then bridged after DNAT, and reach postrouting without an input interface (index 0), so a look-up by input
        // interface misses them. The host's own packets also have the index 0; `saddr_not_local` excludes them.
        let bridged = of_family().is(Selector::IIF, [0; 4]).saddr_not_local();
        rules.push((
            bridged.lookup(&output_key, hairpins),
            "masquerade hairpin clients whose interface bridge-nf-call-iptables hides",
        ));
        if !family.is_v6() {
            // Masquerade the host's own connections from 127.0.0.0/8, because the container cannot respond to such an
            // address. Only IPv4 needs this rule: the kernel never sends packets from ::1 to other interfaces.
            let loopback = Rule::default().saddr(LOOPBACK);
            rules.push((
                loopback.lookup(&output_key, hairpins),
                "masquerade clients at a loopback address, to which a container cannot respond",
            ));
        }
    }

    // Let connections without DNAT leave the chain at its first rule, which saves them the look-ups.
    let skip_unredirected = Rule::default()
        .not_redirected()
        .verdict(Verdict::Return)
        .comment("skip connections that were not redirected to a published port");
    // Compare the label last, because connections from other machines have it, too, and match no look-up.
    let masquerade = |rule: Rule| rule.has_label(TO_HOST_LABEL).then([Expression::Masquerade]);
    let rules = rules.into_iter().map(|(rule, reason)| masquerade(rule).comment(reason));
    std::iter::once(skip_unredirected).chain(rules).collect()
}

/// The index of `lo` in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// Turns `rule` into a rule that drops forged loopback packets. `rule` must match a loopback address as the source or
/// destination. This function adds the condition that the packet did not arrive on `lo`, and the verdict `drop`.
///
/// The kernel has its own check for such packets, but that check is not enough: it runs only after DNAT, and
/// `route_localnet` switches it off.
fn drop_forged(rule: Rule) -> Rule {
    rule.differs(Selector::IIF, LOOPBACK_INDEX.to_ne_bytes()).verdict(Verdict::Drop).comment(FORGED_LOOPBACK)
}

/// Returns the rules for the input hook. They drop packets that have a loopback address as their source or destination,
/// but did not arrive on `lo`.
fn input_rules() -> Vec<Rule> {
    // Exempt packets whose loopback destination comes from NAT. For example, if the host connects to a published port
    // at 127.0.0.1, NAT changes the destination of the container's response back to 127.0.0.1.
    let translated = Rule::default().daddr(LOOPBACK).translated().verdict(Verdict::Return);
    vec![
        drop_forged(Rule::default().saddr(LOOPBACK)),
        translated.comment("allow a loopback destination that NAT has set, as in a response to 127.0.0.1"),
        drop_forged(Rule::default().daddr(LOOPBACK)),
    ]
}

/// Returns rules, without verdicts, that match packets whose destination is the container side of a published port:
/// for `-p 8080:80`, the container's address and port 80.
///
/// The rules look up the destination in the sets `hairpins` and `masqueraded`. That is wrong for some ports,
/// so [`apply_direct_ports`] must come first.
pub(crate) fn match_published_ports(family: Family) -> [Rule; 2] {
    let rule = |set| Rule::default().family(family).lookup(&key_fields(Selector::OIFNAME, family), set);
    [rule(&maps(family).hairpins), rule(&maps(family).masqueraded)]
}

/// Returns the rule that applies the verdicts of the map `direct_ports4` or `direct_ports6`.
pub(crate) fn apply_direct_ports(rule: Rule, family: Family) -> Rule {
    let rule = rule.family(family).lookup(&key_fields(Selector::OIFNAME, family), &maps(family).direct_ports);
    rule.comment("decide about published ports with conditions, a loopback hostIP, iptables, or without snat")
}
