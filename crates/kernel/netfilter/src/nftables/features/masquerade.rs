//! The nftables rules for `ipMasq`: source NAT for packets that leave a container subnet
//! ([`Intent::Masquerade`](model::Intent)).
//!
//! Each subnet has its own chain, such as `ipmasq-cni0-10.1.2.0/24`, which does the NAT. The base chain
//! `ipmasq-postrouting` sends a packet to its subnet's chain through a verdict map, whose key is the input interface
//! and the source address.
//!
//! Masqueraded subnets are also listed in the sets of [`forward_filter`], which drops the subnets' invalid packets, and
//! clamps their TCP MSS.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use model::Family;
use nf_tables::definition::{Chain, INET, map};
use nf_tables::wire::{DataType, Element, Expression, Hook, HookPoint, Key, Rule, Selector, Set, Verdict, octets};

use crate::nftables::definition::{Base, CHAIN_OWNERS, ChainKind, Scope, SharedChain};
use crate::nftables::features::forward_filter;

const MULTICAST4: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4);
const MULTICAST6: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8);

/// The verdict map that sends an IPv4 packet to the NAT chain of the subnet that it comes from. The key is the packet's
/// input interface and source address.
static SUBNETS4: Set = Set { intervals: true, ..map("ipmasq4", &[DataType::Ifname, DataType::Ipv4]) };
static SUBNETS6: Set = Set { intervals: true, ..map("ipmasq6", &[DataType::Ifname, DataType::Ipv6]) };

/// The base chain and the maps, which all masqueraded subnets share.
pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &SUBNETS4, &SUBNETS6],
    empty_chains: &[],
    chains: || {
        let multicast =
            |net| Rule::default().daddr(net).verdict(Verdict::Return).comment("do not masquerade multicast packets");
        let lookup = |family: Family| {
            let set = if family.is_v6() { &SUBNETS6 } else { &SUBNETS4 };
            let rule = Rule::default().family(family).lookup(&[Selector::IIFNAME, Selector::saddr(family)], set);
            rule.comment("find the chain that masquerades the source subnet (ipMasq)")
        };
        let rules = vec![multicast(MULTICAST4), multicast(MULTICAST6), lookup(Family::V4), lookup(Family::V6)];
        vec![Chain::with_hook("ipmasq-postrouting", Hook::nat(HookPoint::Postrouting, 100), rules)]
    },
};

/// Masquerades packets that leave a subnet.
pub(crate) static SUBNET: ChainKind = ChainKind {
    prefix: "ipmasq",
    scope: Scope::Subnet,
    base: &BASE,
    rules: |chain| {
        subnet_rules(chain, [Expression::Masquerade], "give packets that leave the subnet the host's address")
    },
    elements,
    purpose: "masquerade",
    conflict: CONFLICT,
};

/// Changes the source of packets that leave a subnet to a fixed address (SNAT). The chain's name ends with that
/// address.
pub(crate) static TO_ADDRESS: ChainKind = ChainKind {
    prefix: "snat",
    rules: |chain| {
        let address = chain.arguments.first().and_then(|text| text.replace('_', ":").parse::<IpAddr>().ok());
        let Some(address) = address else { return Vec::new() };
        let snat = [Expression::Immediate(octets(address)), Expression::Snat { family: Family::of(address) }];
        subnet_rules(chain, snat, "give packets that leave the subnet the network's outbound address")
    },
    ..SUBNET
};

/// The template of an empty chain, for a subnet that is masqueraded by iptables instead of nftables.
///
/// Such a subnet is in the sets of [`forward_filter`], too. cnm always creates and deletes a subnet's set element
/// together with the subnet's chain, so the empty chain exists only to manage that element.
pub(crate) static BESIDE_IPTABLES: ChainKind = ChainKind {
    prefix: "nftmasq",
    base: &forward_filter::BASE,
    rules: |_| Vec::new(),
    elements: |chain| Vec::from_iter(filter_element(chain)),
    ..SUBNET
};

const CONFLICT: &str = "this network's subnet overlaps a subnet of {networks} (chain {other}) on the same interface; \
                        give each network a bridge or a subnet of its own. If you are changing a network's subnet or \
                        outbound address, disconnect its containers first";

/// Returns the chain that masquerades a subnet. `outbound` is the source address to use instead of the outgoing
/// interface's address.
pub(crate) fn chain(device: &str, address: IpNet, outbound: Option<IpAddr>) -> SharedChain {
    let kind = if outbound.is_some() { &TO_ADDRESS } else { &SUBNET };
    // The outbound address becomes a part of the chain's name. A name cannot contain the colons of an IPv6 address, so
    // replace them with `_`.
    let outbound = outbound.map(|address| address.to_string().replace(':', "_"));
    SharedChain::of_subnet(kind, device, address).with_arguments(outbound)
}

/// Returns the two rules of a subnet's chain. `reason` is the comment of the rule with `source_nat`.
fn subnet_rules(chain: &SharedChain, source_nat: impl IntoIterator<Item = Expression>, reason: &str) -> Vec<Rule> {
    let mut rules = Vec::new();
    if let Some(subnet) = chain.subnet {
        // Skip NAT for packets that stay inside the subnet, so that a container sees its peer's real address.
        let inside = Rule::default().daddr(subnet).verdict(Verdict::Return);
        rules.push(inside.comment("keep the source address of packets that stay in the subnet"));
    }
    rules.push(Rule::default().then(source_nat).comment(reason));
    rules
}

/// Whether a chain masquerades a subnet.
pub(crate) fn is_masquerading_chain(chain: &SharedChain) -> bool {
    std::ptr::eq(chain.kind.base, &BASE)
}

/// Returns the two elements that are created together with a subnet's chain:
///
/// - A verdict map element, which sends the subnet's packets to the chain.
/// - The [`filter_element`].
fn elements(chain: &SharedChain) -> Vec<Element> {
    let jump = chain.subnet.map(|subnet| {
        let set = if subnet.addr().is_ipv6() { &SUBNETS6 } else { &SUBNETS4 };
        Element { verdict: Some(Verdict::Goto(chain.name())), ..subnet_element(set, &chain.device, subnet) }
    });
    jump.into_iter().chain(filter_element(chain)).collect()
}

/// Returns the set element that makes [`forward_filter`] drop invalid packets and clamp the MSS for the chain's subnet.
pub(crate) fn filter_element(chain: &SharedChain) -> Option<Element> {
    let subnet = chain.subnet?;
    Some(subnet_element(forward_filter::masqueraded(Family::of(subnet.addr())), &chain.device, subnet))
}

/// Returns an element for `set` that matches the packets that come from `subnet` through the interface `device`.
///
/// Both fields of the element's key are intervals. One covers the subnet's addresses. The other covers all interface
/// names that match `device`, which may be a wildcard like `veth*`.
fn subnet_element(set: &'static Set, device: &str, subnet: IpNet) -> Element {
    Element {
        end: Some(Key::default().last_ifname(device).address(subnet.broadcast()).into_bytes()),
        ..Element::new(set, Key::default().first_ifname(device).address(subnet.network()))
    }
}
