//! The crate `rtnetlink` decodes the requests for each kind of link to the values that cnm has encoded.

use model::{IpvlanFlag, IpvlanMode, MacvlanMode, Parent, Tap, Vxlan};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_ECHO, NLM_F_EXCL};
use rtnetlink::packet_route::RouteNetlinkMessage::{NewLink, SetLink};
use rtnetlink::packet_route::link::{
    InfoBridge, InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoVeth, InfoVlan, InfoVrf, InfoVxlan, IpVlanFlags,
    IpVlanMode, LinkAttribute, LinkFlags, LinkInfo, MacVlanMode, VxlanPortRange,
};

use super::*;
use crate::rtnetlink::testing::{addresses, assert_encodes, link_message, macs, names, nonzero, numbers, present};

const SANDBOX_FD: RawFd = 7;

fn namespaces() -> impl Strategy<Value = Netns> {
    select(&[Netns::Host, Netns::Sandbox])
}

prop_compose! {
    /// Generates the settings that all kinds of links have, and the index of the link's parent or bridge.
    fn links()(
        name in names(),
        netns in namespaces(),
        parent in option::of((names(), namespaces())),
        mtu in option::of(numbers()),
        mac in option::of(macs()),
        group in numbers(),
        up in any::<bool>(),
        promisc in any::<bool>(),
        attached_to in numbers(),
    ) -> (LinkSpec, u32) {
        // A link on the host never has its parent in the sandbox.
        let parent = parent.filter(|(_, parent_netns)| netns == Netns::Sandbox || *parent_netns == Netns::Host);
        let parent = parent.map(|(name, netns)| Parent { name, netns });
        (LinkSpec { name, netns, parent, mtu, mac, group, up, promisc, ..LinkSpec::default() }, attached_to)
    }
}

fn link_info(kind: InfoKind, data: InfoData) -> LinkAttribute {
    LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(data)])
}

fn local_address(address: IpAddr) -> InfoVxlan {
    match address {
        IpAddr::V4(address) => InfoVxlan::Local(address),
        IpAddr::V6(address) => InfoVxlan::Local6(address),
    }
}

/// Asserts that the request for a link of one `kind` has the link's common settings, and the attribute `info`.
#[track_caller]
fn assert_creates((spec, attached_to): (LinkSpec, u32), kind: LinkKind, info: LinkAttribute) {
    let spec = LinkSpec { kind, ..spec };
    let leaves_host = spec.netns == Netns::Sandbox && spec.parent.as_ref().is_some_and(|p| p.netns == Netns::Host);
    let attributes = present([
        Some(LinkAttribute::IfName(spec.name.clone())),
        spec.mac.map(|mac| LinkAttribute::Address(mac.0.into())),
        spec.mtu.map(LinkAttribute::Mtu),
        nonzero(attached_to).map(if spec.parent.is_some() { LinkAttribute::Link } else { LinkAttribute::Controller }),
        nonzero(spec.group).map(LinkAttribute::Group),
        spec.peer.as_ref().map(|_| LinkAttribute::NumTxQueues(1)),
        spec.peer.as_ref().map(|_| LinkAttribute::NumRxQueues(1)),
        leaves_host.then_some(LinkAttribute::NetNsFd(SANDBOX_FD)),
        Some(info),
    ]);
    let mut expected = link_message(0, attributes);
    expected.header.flags.set(LinkFlags::Up, spec.up);
    expected.header.flags.set(LinkFlags::Promisc, spec.promisc);
    expected.header.change_mask = expected.header.flags;

    let references = References { attached_to, sandbox: Some(SANDBOX_FD) };
    let flags = NLM_F_CREATE | NLM_F_EXCL | NLM_F_ECHO;
    assert_encodes(|batch| create(batch, &spec, &spec.name, references), flags, NewLink(expected));
}

proptest! {
    #[test]
    fn a_bridge_is_decoded(link in links(), vlan_filtering: bool) {
        let data = present([vlan_filtering.then_some(InfoBridge::VlanFiltering(true))]);
        assert_creates(link, LinkKind::Bridge { vlan_filtering }, link_info(InfoKind::Bridge, InfoData::Bridge(data)));
    }

    #[test]
    fn a_veth_is_decoded(mut link in links(), name in names(), netns in namespaces(), mac in option::of(macs())) {
        let peer = link_message(0, present([
            Some(LinkAttribute::IfName(name.clone())),
            mac.map(|mac| LinkAttribute::Address(mac.0.into())),
            link.0.mtu.map(LinkAttribute::Mtu),
            Some(LinkAttribute::NumTxQueues(1)),
            Some(LinkAttribute::NumRxQueues(1)),
            (netns == Netns::Sandbox).then_some(LinkAttribute::NetNsFd(SANDBOX_FD)),
        ]));
        link.0.peer = Some(Peer { name, netns, mac });
        assert_creates(link, LinkKind::Veth, link_info(InfoKind::Veth, InfoData::Veth(vec![InfoVeth::Peer(peer)])));
    }

    #[test]
    fn a_vxlan_device_is_decoded(
        link in links(),
        vni in 0..1_u32 << 24,
        port: u16,
        [local, group] in addresses(),
        has_group: bool,
        underlay in numbers(),
        learning: bool,
    ) {
        let group = has_group.then_some(group);
        let data = present([
            Some(InfoVxlan::Id(vni)),
            Some(InfoVxlan::Port(port)),
            Some(InfoVxlan::PortRange(VxlanPortRange::new(49152, 49280))),
            Some(InfoVxlan::Learning(learning)),
            Some(local_address(local)),
            group.map(|group| match group {
                IpAddr::V4(group) => InfoVxlan::Group(group),
                IpAddr::V6(group) => InfoVxlan::Group6(group),
            }),
            nonzero(underlay).map(InfoVxlan::Link),
        ]);
        let kind = LinkKind::Vxlan(Vxlan { vni, port, local, group, underlay, learning });
        assert_creates(link, kind, link_info(InfoKind::Vxlan, InfoData::Vxlan(data)));
    }

    #[test]
    fn a_macvlan_is_decoded(
        link in links(),
        (mode, expected_mode) in select(&[
            (MacvlanMode::Private, MacVlanMode::Private),
            (MacvlanMode::Vepa, MacVlanMode::Vepa),
            (MacvlanMode::Bridge, MacVlanMode::Bridge),
            (MacvlanMode::Passthru, MacVlanMode::Passthrough),
            (MacvlanMode::Source, MacVlanMode::Source),
        ]),
        broadcast_queue in option::of(numbers()),
        broadcast_cutoff in option::of(-1..1000_i32),
    ) {
        let data = present([
            Some(InfoMacVlan::Mode(expected_mode)),
            broadcast_queue.map(InfoMacVlan::BcQueueLen),
            broadcast_cutoff.map(|cutoff| InfoMacVlan::BcCutoff(cutoff.into())),
        ]);
        let kind = LinkKind::Macvlan { mode, broadcast_queue, broadcast_cutoff };
        assert_creates(link, kind, link_info(InfoKind::MacVlan, InfoData::MacVlan(data)));
    }

    #[test]
    fn an_ipvlan_is_decoded(
        link in links(),
        (mode, expected_mode) in select(&[
            (IpvlanMode::L2, IpVlanMode::L2),
            (IpvlanMode::L3, IpVlanMode::L3),
            (IpvlanMode::L3s, IpVlanMode::L3S),
        ]),
        (flag, expected_flags) in select(&[
            (IpvlanFlag::Bridge, None),
            (IpvlanFlag::Private, Some(IpVlanFlags::Private)),
            (IpvlanFlag::Vepa, Some(IpVlanFlags::Vepa)),
        ]),
    ) {
        let data = present([Some(InfoIpVlan::Mode(expected_mode)), expected_flags.map(InfoIpVlan::Flags)]);
        assert_creates(link, LinkKind::Ipvlan { mode, flag }, link_info(InfoKind::IpVlan, InfoData::IpVlan(data)));
    }

    #[test]
    fn a_vlan_is_decoded(link in links(), id in 0..4095_u16) {
        assert_creates(link, LinkKind::Vlan { id }, link_info(InfoKind::Vlan, InfoData::Vlan(vec![InfoVlan::Id(id)])));
    }

    #[test]
    fn a_vrf_is_decoded(link in links(), table in numbers()) {
        let data = InfoData::Vrf(vec![InfoVrf::TableId(table)]);
        assert_creates(link, LinkKind::Vrf { table }, link_info(InfoKind::Vrf, data));
    }

    #[test]
    fn the_kinds_without_settings_are_decoded(link in links()) {
        assert_creates(link.clone(), LinkKind::Dummy, link_info(InfoKind::Dummy, InfoData::Other(Vec::new())));
        assert_creates(link.clone(), LinkKind::Ifb, link_info(InfoKind::Ifb, InfoData::Other(Vec::new())));
        let wireguard = link_info(InfoKind::Wireguard, InfoData::Wireguard(Vec::new()));
        assert_creates(link, LinkKind::Other("wireguard".into()), wireguard);
    }

    /// An ioctl creates a tap, so only these settings are netlink attributes.
    #[test]
    fn the_settings_of_a_tap_are_decoded((spec, attached_to) in links(), index: u32) {
        let spec = LinkSpec { kind: LinkKind::Tap(Tap::default()), ..spec };
        let expected = link_message(index, present([
            spec.mac.map(|mac| LinkAttribute::Address(mac.0.into())),
            spec.mtu.map(LinkAttribute::Mtu),
            nonzero(attached_to).map(LinkAttribute::Controller),
            nonzero(spec.group).map(LinkAttribute::Group),
        ]));
        let references = References { attached_to, sandbox: None };
        assert_encodes(|batch| configure(batch, index, &spec, references), 0, SetLink(expected));
    }

    #[test]
    fn a_move_to_the_sandbox_is_decoded(index: u32, name in names()) {
        let attributes = vec![LinkAttribute::IfName(name.clone()), LinkAttribute::NetNsFd(SANDBOX_FD)];
        assert_encodes(|batch| move_to(batch, index, SANDBOX_FD, &name), 0, SetLink(link_message(index, attributes)));
    }

    #[test]
    fn a_new_tunnel_address_is_decoded(index: u32, [address] in addresses()) {
        let info = link_info(InfoKind::Vxlan, InfoData::Vxlan(vec![local_address(address)]));
        assert_encodes(|batch| set_tunnel_address(batch, index, address), 0, NewLink(link_message(index, vec![info])));
    }

    #[test]
    fn the_firewall_switches_of_a_bridge_are_decoded(index: u32) {
        let data = InfoData::Bridge(vec![InfoBridge::NfCallIpTables(true), InfoBridge::NfCallIp6Tables(true)]);
        let expected = link_message(index, vec![link_info(InfoKind::Bridge, data)]);
        assert_encodes(|batch| set_nf_call_iptables(batch, index), 0, NewLink(expected));
    }
}
