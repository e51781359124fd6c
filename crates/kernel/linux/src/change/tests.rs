//! The crate `rtnetlink` decodes the changes of links, addresses, routes, rules and neighbours to the values that cnm
//! has encoded.

use ipnet::IpNet;
use model::{Address, FdbEntry, Flood, Neighbour, PortFlags, Route, RoutingRule, RuleAction, SourceRule};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use rtnetlink::packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use rtnetlink::packet_route::RouteNetlinkMessage::{
    DelAddress, DelLink, DelNeighbour, DelRoute, DelRule, NewAddress, NewNeighbour, NewRoute, NewRule, SetLink,
};
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoBridgePort, LinkAttribute, LinkFlags};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric, RouteMetricLock, RouteProtocol, RouteType,
};
use rtnetlink::packet_route::rule::{RuleAction as Action, RuleAttribute, RuleMessage, RulePortRange};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

use super::*;
use crate::neighbour::{BROADCAST, Entry};
use crate::rtnetlink::testing::{
    addresses, assert_encodes, family_of, link_message, macs, names, nonzero, numbers, prefix_lengths, present,
    with_prefix,
};

const INDEX: u32 = 0x0102_0304;
const LINK: LinkName = LinkName::Index(INDEX);

#[track_caller]
fn assert_change(change: Change, flags: u16, expected: RouteNetlinkMessage) {
    assert_encodes(|batch| encode(batch, &change, INDEX), flags, expected);
}

fn neighbour_message(family: AddressFamily, attributes: Vec<NeighbourAttribute>) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family;
    message.header.ifindex = INDEX;
    message.attributes = attributes;
    message
}

prop_compose! {
    fn routes()(
        [dst, gateway, source] in addresses(),
        length in prefix_lengths(),
        [has_gateway, has_source, onlink] in any::<[bool; 3]>(),
        [link, priority, mtu, advmss] in [numbers(), numbers(), numbers(), numbers()],
        table in option::of(numbers()),
        scope in any::<Option<u8>>(),
    ) -> Route {
        let gateway = has_gateway.then_some(gateway);
        let source = has_source.then_some(source);
        Route { dst: with_prefix(dst, length), gateway, onlink, source, link, priority, table, scope, mtu, advmss }
    }
}

#[test]
fn the_deletion_of_a_link_is_decoded() {
    assert_change(Change::DeleteLink(LINK), 0, DelLink(link_message(INDEX, Vec::new())));
}

proptest! {
    #[test]
    fn the_attributes_of_a_link_are_decoded(number in numbers(), mac in macs(), name in names()) {
        for (change, attribute) in [
            (Change::QueueLength(LINK, number), LinkAttribute::TxQueueLen(number)),
            (Change::Mtu(LINK, number), LinkAttribute::Mtu(number)),
            (Change::Group(LINK, number), LinkAttribute::Group(number)),
            (Change::Master(LINK, number), LinkAttribute::Controller(number)),
            (Change::Mac(LINK, mac), LinkAttribute::Address(mac.0.into())),
            (Change::Alias(LINK, name.clone()), LinkAttribute::IfAlias(name.clone())),
            (Change::Rename(LINK, name.clone()), LinkAttribute::IfName(name.clone())),
        ] {
            assert_change(change, 0, SetLink(link_message(INDEX, vec![attribute])));
        }
    }

    #[test]
    fn the_flags_of_a_link_are_decoded(on: bool) {
        for (change, flag) in [
            (Change::Up(LINK, on), LinkFlags::Up),
            (Change::Promisc(LINK, on), LinkFlags::Promisc),
            (Change::AllMulticast(LINK, on), LinkFlags::AllMulti),
        ] {
            let mut expected = link_message(INDEX, Vec::new());
            expected.header.flags.set(flag, on);
            expected.header.change_mask = flag;
            assert_change(change, 0, SetLink(expected));
        }
    }

    #[test]
    fn the_flags_of_a_bridge_port_are_decoded(
        [hairpin, isolated, suppress, no_learning] in any::<[bool; 4]>(),
        flood in select(&[Flood::All, Flood::Multicast, Flood::Nothing]),
    ) {
        let mut expected = link_message(INDEX, vec![LinkAttribute::ProtoInfoBridge(vec![
            InfoBridgePort::HairpinMode(hairpin),
            InfoBridgePort::Isolated(isolated),
            InfoBridgePort::NeighSuppress(suppress),
            InfoBridgePort::Learning(!no_learning),
            InfoBridgePort::UnicastFlood(flood == Flood::All),
            InfoBridgePort::MulticastFlood(flood != Flood::Nothing),
            InfoBridgePort::BroadcastFlood(flood != Flood::Nothing),
        ])]);
        expected.header.interface_family = AddressFamily::Bridge;
        let flags = PortFlags { hairpin, isolated, suppress, no_learning, flood };
        assert_change(Change::Port(LINK, flags), 0, SetLink(expected));
    }

    #[test]
    fn an_address_is_decoded([ip] in addresses(), length in prefix_lengths(), nodad: bool, noprefixroute: bool) {
        let net = with_prefix(ip, length);
        let address = Address { net, nodad, noprefixroute };
        let mut expected = AddressMessage::default();
        expected.header.family = family_of(ip);
        expected.header.prefix_len = net.prefix_len();
        expected.header.index = INDEX;
        expected.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
        assert_change(Change::DeleteAddress(LINK, address), 0, DelAddress(expected.clone()));

        if let IpNet::V4(net) = net && net.prefix_len() <= 30 {
            expected.attributes.push(AddressAttribute::Broadcast(net.broadcast()));
        }
        let mut flags = AddressFlags::empty();
        flags.set(AddressFlags::NoDad, nodad && ip.is_ipv6());
        flags.set(AddressFlags::NoPrefixRoute, noprefixroute);
        if !flags.is_empty() {
            expected.attributes.push(AddressAttribute::Flags(flags));
        }
        assert_change(Change::AddAddress(LINK, address), NLM_F_CREATE | NLM_F_EXCL, NewAddress(expected));
    }

    #[test]
    fn a_route_is_decoded(route in routes()) {
        let table = route.table.unwrap_or(RouteHeader::RT_TABLE_MAIN.into());
        let mut expected = RouteMessage::default();
        expected.header.address_family = family_of(route.dst.addr());
        expected.header.destination_prefix_length = route.dst.prefix_len();
        expected.header.table = table.try_into().unwrap_or(RouteHeader::RT_TABLE_UNSPEC);
        expected.header.protocol = RouteProtocol::Unspec;
        expected.header.scope = route.scope.unwrap_or(0).into();
        expected.header.kind = if route.link == 0 { RouteType::Unreachable } else { RouteType::Unicast };
        expected.header.flags.set(RouteFlags::OnLink, route.onlink);
        expected.attributes = present([
            (route.dst.prefix_len() > 0).then(|| RouteAttribute::Destination(route.dst.network().into())),
            route.gateway.map(|gateway| RouteAttribute::Gateway(gateway.into())),
            nonzero(route.link).map(RouteAttribute::Oif),
            nonzero(route.priority).map(RouteAttribute::Priority),
            (table > 255).then_some(RouteAttribute::Table(table)),
        ]);
        assert_change(Change::DeleteRoute(route.clone()), 0, DelRoute(expected.clone()));

        expected.header.protocol = if route.link == 0 { RouteProtocol::Kernel } else { RouteProtocol::Boot };
        expected.attributes.extend(route.source.map(|source| RouteAttribute::PrefSource(source.into())));
        let metrics = present([
            nonzero(route.mtu).map(RouteMetric::Mtu),
            nonzero(route.advmss).map(RouteMetric::AdvMss),
        ]);
        if !metrics.is_empty() {
            expected.attributes.push(RouteAttribute::Metrics(metrics.clone()));
        }
        assert_change(Change::AddRoute(route.clone()), NLM_F_CREATE, NewRoute(expected.clone()));

        if route.mtu != 0 {
            expected.attributes.pop();
            expected.attributes.push(RouteAttribute::Metrics([metrics, vec![RouteMetric::Lock(RouteMetricLock::Mtu)]].concat()));
            assert_change(Change::AddRouteWithLockedMtu(route), NLM_F_CREATE, NewRoute(expected));
        }
    }

    #[test]
    fn a_routing_rule_is_decoded(
        [ip] in addresses(),
        length in prefix_lengths(),
        iif in option::of(names()),
        table in option::of(numbers()),
        [priority, network] in [numbers(), numbers()],
    ) {
        let dst = with_prefix(ip, length);
        let mut expected = RuleMessage::default();
        expected.header.family = family_of(ip);
        expected.header.dst_len = dst.prefix_len();
        expected.header.action = if table.is_some() { Action::ToTable } else { Action::Prohibit };
        expected.attributes = present([
            (length > 0).then_some(RuleAttribute::Destination(ip)),
            iif.clone().map(RuleAttribute::IifName),
            Some(RuleAttribute::Priority(priority)),
            table.map(RuleAttribute::Table),
            Some(RuleAttribute::Protocol(RouteProtocol::Kernel)),
            Some(RuleAttribute::FwMark(network)),
            Some(RuleAttribute::FwMask(0)),
        ]);

        let action = table.map_or(RuleAction::Prohibit, RuleAction::Lookup);
        let rule = RoutingRule { priority, iif: iif.unwrap_or_default(), dst, action, network };
        assert_change(Change::DeleteRule(rule.clone()), 0, DelRule(expected.clone()));
        assert_change(Change::AddRule(rule), NLM_F_CREATE | NLM_F_EXCL, NewRule(expected));
    }

    #[test]
    fn a_source_rule_is_decoded(
        [source] in addresses(),
        ports: Option<(u16, u16)>,
        [skipped_marks, table] in [numbers(), numbers()],
    ) {
        let rule = SourceRule { source, ports, skipped_marks, table };
        let mut expected = RuleMessage::default();
        expected.header.family = family_of(source);
        expected.header.src_len = if source.is_ipv4() { 32 } else { 128 };
        expected.header.action = Action::ToTable;
        expected.attributes = present([
            Some(RuleAttribute::Source(source)),
            ports.map(|(start, end)| RuleAttribute::SourcePortRange(RulePortRange::new(start, end))),
            nonzero(skipped_marks).map(RuleAttribute::FwMask),
            Some(RuleAttribute::Table(table)),
        ]);
        assert_change(Change::DeleteSourceRule(rule), 0, DelRule(expected.clone()));

        expected.attributes.push(RuleAttribute::Protocol(RouteProtocol::Kernel));
        assert_change(Change::AddSourceRule(rule), NLM_F_CREATE | NLM_F_EXCL, NewRule(expected));
    }

    #[test]
    fn a_neighbour_is_decoded([ip] in addresses(), mac in macs()) {
        let mut expected = neighbour_message(family_of(ip), vec![
            NeighbourAttribute::LinkLayerAddress(mac.0.into()),
            NeighbourAttribute::Destination(ip.into()),
        ]);
        expected.header.state = NeighbourState::Permanent;
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        assert_change(Change::SetNeighbour(LINK, Neighbour { ip, mac }), flags, NewNeighbour(expected.clone()));
        assert_change(Change::DeleteNeighbour(LINK, Neighbour { ip, mac }), 0, DelNeighbour(expected.clone()));

        expected.header.state = NeighbourState::NoArp;
        expected.header.flags = NeighbourFlags::ExtLearned;
        let set = |batch: &mut Batch| neighbour::set(batch, INDEX, Entry::Neighbour { ip, mac }, Origin::ControlPlane);
        assert_encodes(set, flags, NewNeighbour(expected));
    }

    #[test]
    fn a_forwarding_entry_is_decoded(
        mac in prop_oneof![macs(), Just(BROADCAST)],
        [ip] in addresses(),
        is_remote: bool,
    ) {
        let entry = FdbEntry { mac, vtep: is_remote.then_some(ip) };
        let mut expected = neighbour_message(AddressFamily::Bridge, present([
            Some(NeighbourAttribute::LinkLayerAddress(mac.0.into())),
            entry.vtep.map(|vtep| NeighbourAttribute::Destination(vtep.into())),
        ]));
        expected.header.state = NeighbourState::NoArp;
        expected.header.state.set(NeighbourState::Reachable, is_remote);
        expected.header.flags = if is_remote { NeighbourFlags::Own } else { NeighbourFlags::Controller };
        let flags = NLM_F_CREATE | if is_remote && mac == BROADCAST { NLM_F_APPEND } else { NLM_F_REPLACE };
        assert_change(Change::SetFdb(LINK, entry), flags, NewNeighbour(expected.clone()));
        assert_change(Change::DeleteFdb(LINK, entry), 0, DelNeighbour(expected.clone()));

        expected.header.flags |= NeighbourFlags::ExtLearned;
        let set = |batch: &mut Batch| neighbour::set(batch, INDEX, (&entry).into(), Origin::ControlPlane);
        assert_encodes(set, flags, NewNeighbour(expected));
    }
}
