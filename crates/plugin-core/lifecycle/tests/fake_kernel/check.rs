//! CHECK: what it accepts, and what it reports.

use cni_protocol::{AddResult, Code, Interface, Ip};
use fake_kernel::FakeKernel;
use model::{
    Address, Change, FdbEntry, IpvlanFlag, IpvlanMode, Kernel, KernelNames, LinkKind, LinkSpec, Mac, MacvlanMode,
    Netns, Peer, PortFlags, Resource, Route, RoutingRule, SharedResource, VlanRange, Vxlan,
};

use crate::described::{Described, SANDBOX, bridge, calls, eth0, interface, refuse};
use crate::{add_card, change, change_in, name, parent};

/// A host with an endpoint on a bridge, and the result of its ADD.
fn attached(driver: &Described) -> (FakeKernel, AddResult) {
    let mut memory = FakeKernel::new();
    let result = driver.add(&mut memory).unwrap();
    driver.check(&memory, Some(&result)).unwrap();
    (memory, result)
}

#[test]
fn only_drivers_without_a_link_need_no_result() {
    let driver = Described::bridge();
    let (memory, _) = attached(&driver);
    assert_eq!(driver.check(&memory, None).unwrap_err().msg, "Required prevResult missing");
    Described::default().check(&memory, None).unwrap();
}

#[test]
fn the_sandbox_must_exist_and_be_that_of_the_result() {
    let driver = Described::bridge();
    let (mut memory, mut result) = attached(&driver);
    result.interfaces[2].sandbox = "/run/netns/other".into();
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert_eq!(error.msg, format!("Sandbox in prevResult /run/netns/other doesn't match configured netns: {SANDBOX}"));
    memory.destroy_sandbox();
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert_eq!((error.code, error.msg), (Code::InvalidNetns, format!("the network namespace {SANDBOX} is gone")));
}

/// Other plugins of the chain add interfaces to the result, also one of the host with the name eth0.
#[test]
fn only_the_endpoints_interface_in_the_result_is_compared() {
    let driver = Described::bridge();
    let (memory, mut result) = attached(&driver);
    let other = |name: &str, sandbox: &str| Interface { mac: "02:00:00:00:00:77".into(), ..interface(name, sandbox) };
    result.interfaces.extend([other("eth0", ""), other("eth1", SANDBOX)]);
    result.interfaces.rotate_right(2);
    driver.check(&memory, Some(&result)).unwrap();
    result.interfaces[4].mac = "02:00:00:00:00:77".into();
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert!(error.msg.contains("veth eth0 in the sandbox has MAC "), "{error}");
}

#[test]
fn addresses_of_the_interface_in_the_result_must_exist() {
    let driver = Described::bridge();
    let (mut memory, mut result) = attached(&driver);
    let address = Address::without_dad("10.1.0.2/24".parse().unwrap());
    change_in(&mut memory, Netns::Sandbox, Change::AddAddress(name("eth0"), address));
    let on = |interface, address: &str| Ip { interface, address: address.parse().unwrap(), gateway: None };
    result.interfaces.extend([interface("eth0", ""), interface("eth1", SANDBOX)]);
    result.ips = [(Some(3), "10.7.0.1/24"), (Some(4), "10.7.0.2/24"), (Some(9), "10.7.0.3/24"), (None, "10.7.0.4/24")]
        .map(|(interface, address)| on(interface, address))
        .to_vec();
    result.ips.push(on(Some(2), "10.1.0.2/24"));
    driver.check(&memory, Some(&result)).unwrap();
    change_in(&mut memory, Netns::Sandbox, Change::DeleteAddress(name("eth0"), address));
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert_eq!(error.msg, "address 10.1.0.2/24 on eth0 in the sandbox is missing");
}

/// The reference plugin gives the host's end another name, and checks MAC addresses in a table of its own.
#[test]
fn an_endpoint_that_the_reference_plugin_created_is_accepted() {
    let mut driver = Described { spoof_check: true, ..Described::bridge() };
    let flags = PortFlags { hairpin: true, ..PortFlags::default() };
    driver.endpoint.resources = vec![Resource::Port { link: eth0().host_link(), flags }];
    let mut memory = FakeKernel::new();
    memory.create(&bridge("cni0")).unwrap();
    let peer = Peer { name: "eth0".into(), netns: Netns::Sandbox, mac: None };
    let veth = LinkSpec { master: Some("cni0".into()), up: true, ..LinkSpec::veth("veth1a2b3c4d", peer) };
    memory.create(&veth).unwrap();
    change_in(&mut memory, Netns::Sandbox, Change::Up(name("eth0"), true));
    let interfaces = vec![interface("cni0", ""), interface("veth1a2b3c4d", ""), interface("eth0", SANDBOX)];
    let result = AddResult { interfaces, ..AddResult::default() };
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert!(error.msg.starts_with("bridge port veth1a2b3c4d on the host has hairpin off"), "{error}");
    change(&mut memory, Change::Port(name("veth1a2b3c4d"), flags));
    driver.check(&memory, Some(&result)).unwrap();
    change(&mut memory, Change::Up(name("veth1a2b3c4d"), false));
    assert_eq!(driver.check(&memory, Some(&result)).unwrap_err().msg, "veth veth1a2b3c4d on the host is down");

    // If the veth has cnm's name, the `macspoofchk` rules must exist.
    let mut memory = FakeKernel::new();
    let result = driver.add(&mut memory).unwrap();
    driver.check(&memory, Some(&result)).unwrap();
    memory.firewall_state_mut().clone_from(&fake_kernel::FakeFirewall::default());
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert!(error.msg.starts_with("source check of "), "{error}");
}

/// If no table is configured, a route in any table is accepted: a later plugin (vrf) may have moved it.
#[test]
fn a_route_must_be_in_the_table_that_the_configuration_names() {
    let mut driver = Described { addresses: vec!["10.1.0.2/24"], ..Described::bridge() };
    let to = |table| Route { table, ..Route::new("10.9.0.0/16".parse().unwrap(), None) };
    let mut described = |table| {
        let route = Resource::Route { netns: Netns::Sandbox, link: "eth0".into(), route: to(table) };
        driver.join.endpoint.truncate(1);
        driver.join.endpoint.push(route);
        driver.clone()
    };
    let (memory, result) = attached(&described(Some(100)));
    for (table, is_accepted) in [(None, true), (Some(0), true), (Some(100), true), (Some(101), false)] {
        let checked = described(table).check(&memory, Some(&result));
        assert_eq!(checked.is_ok(), is_accepted, "table {table:?}: {checked:?}");
    }
}

#[test]
fn a_network_without_interfaces_has_only_lo() {
    let mut driver = Described::default();
    driver.endpoint.resources = vec![Resource::OnlyLoopbackLink];
    let mut memory = FakeKernel::new();
    driver.check(&memory, None).unwrap();
    change_in(&mut memory, Netns::Sandbox, Change::Up(name("lo"), true));
    let dummy = LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new("tunl0", LinkKind::Dummy) };
    memory.create(&dummy).unwrap();
    driver.check(&memory, None).unwrap();
    change_in(&mut memory, Netns::Sandbox, Change::Up(name("tunl0"), true));
    let error = driver.check(&memory, None).unwrap_err();
    assert!(error.msg.starts_with("link tunl0 in the sandbox is up"), "{error}");
}

#[test]
fn forwarding_entries_may_name_more_hosts_unless_the_list_is_exact() {
    let vxlan =
        Vxlan { vni: 7, port: 4789, local: "192.0.2.1".parse().unwrap(), group: None, underlay: 0, learning: false };
    let to = |host: &str| FdbEntry::flood_to(host.parse().unwrap());
    let described = |floods_only_to_listed| {
        let mut driver = Described::default();
        driver.network.resources = vec![
            SharedResource::Link(LinkSpec::new("vx", LinkKind::Vxlan(vxlan))),
            SharedResource::Fdb { link: "vx".into(), entries: vec![to("192.0.2.2")], floods_only_to_listed },
        ];
        driver
    };
    let (mut memory, result) = attached(&described(true));
    change(&mut memory, Change::SetFdb(name("vx"), to("192.0.2.3")));
    described(false).check(&memory, Some(&result)).unwrap();
    let error = described(true).check(&memory, Some(&result)).unwrap_err();
    assert!(error.msg.ends_with("to a host that is not a peer of this network"), "{error}");
    // This entry does not flood.
    let container = FdbEntry { mac: Mac([2, 0, 0, 0, 0, 7]), vtep: Some("192.0.2.2".parse().unwrap()) };
    change(&mut memory, Change::SetFdb(name("vx"), container));
    // ADD deletes the extra flood entry only with `floods_only_to_listed`.
    described(false).add(&mut memory).unwrap();
    let error = described(true).check(&memory, Some(&result)).unwrap_err();
    assert!(error.to_string().contains("not a peer of this network"), "{error}");
    described(true).add(&mut memory).unwrap();
    described(true).check(&memory, Some(&result)).unwrap();
    let index = memory.link(Netns::Host, &name("vx")).unwrap().unwrap().index;
    assert!(memory.fdb(Netns::Host, index).unwrap().contains(&container));
    change(&mut memory, Change::SetFdb(name("vx"), to("192.0.2.3")));
    let error = described(true).refused(&memory, "delete the forwarding entry", model::errno::EBUSY);
    assert!(error.msg.starts_with("delete the forwarding entry"), "{error}");
    refuse(&memory, "delete the forwarding entry", model::errno::ENOENT, |kernel| described(true).add(kernel)).unwrap();
}

#[test]
fn the_interface_must_be_the_other_end_of_the_hosts_link() {
    let driver = Described::bridge();
    let (_, mut result) = attached(&driver);
    result.interfaces[2].mac.clear();
    let mut memory = FakeKernel::new();
    memory.create(&bridge("cni0")).unwrap();
    for (host_end, interface) in [(eth0().host_link(), "renamed"), ("other".into(), "eth0")] {
        let peer = Peer { name: interface.into(), netns: Netns::Sandbox, mac: None };
        let veth = LinkSpec { master: Some("cni0".into()), up: true, ..LinkSpec::veth(host_end, peer) };
        memory.create(&veth).unwrap();
    }
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert_eq!(error.msg, format!("veth eth0 in the sandbox is not the other end of {}", eth0().host_link()));
}

/// The plugin tuning changes the MAC address after the driver has set it. The result has the new one.
#[test]
fn a_mac_address_that_a_later_plugin_has_set_is_accepted() {
    let mut driver = Described::on_parent(LinkKind::Macvlan {
        mode: MacvlanMode::Bridge,
        broadcast_queue: None,
        broadcast_cutoff: None,
    });
    driver.endpoint.link.as_mut().unwrap().mac = Some(Mac([2, 0, 0, 0, 0, 5]));
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    let mut result = driver.add(&mut memory).unwrap();
    change_in(&mut memory, Netns::Sandbox, Change::Mac(name("eth0"), Mac([2, 0, 0, 0, 0, 6])));
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert!(error.to_string().contains("has MAC 02:00:00:00:00:06"), "{error}");
    result.interfaces[0].mac = "02:00:00:00:00:06".into();
    driver.check(&memory, Some(&result)).unwrap();
}

/// A later plugin of the chain may isolate the port.
#[test]
fn a_port_may_be_isolated_later() {
    let with = |isolated| {
        let mut driver = Described::bridge();
        let flags = PortFlags { hairpin: true, isolated, ..PortFlags::default() };
        driver.endpoint.resources = vec![Resource::Port { link: eth0().host_link(), flags }];
        (driver, Change::Port(name(&eth0().host_link()), PortFlags { isolated: !isolated, ..flags }))
    };
    for (wanted, is_accepted) in [(false, true), (true, false)] {
        let (driver, other_flags) = with(wanted);
        let (mut memory, result) = attached(&driver);
        change(&mut memory, other_flags);
        assert_eq!(driver.check(&memory, Some(&result)).is_ok(), is_accepted, "wanted isolated: {wanted}");
    }
}

#[test]
fn the_vlan_of_a_port_must_be_untagged_if_it_is_native() {
    let mut driver = Described::bridge();
    let vlan = |native| VlanRange { first: 5, last: 5, native };
    let (link, vlans) = (eth0().host_link(), vec![vlan(true)]);
    driver.endpoint.resources = vec![Resource::Vlans { link: link.clone(), vlans, keep_default: false }];
    let mut memory = FakeKernel::new().with_vlan_filtering();
    let result = driver.add(&mut memory).unwrap();
    driver.check(&memory, Some(&result)).unwrap();
    change(&mut memory, Change::AddVlan(name(&link), vlan(false)));
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert!(error.msg.ends_with("has VLAN 5 tagged, not VLAN 5 untagged"), "{error}");
}

/// A kernel without IPv6 has no IPv6 rules at all, not even its own.
#[test]
fn routing_rules_may_be_missing_if_the_kernel_has_none_of_that_ip_version() {
    let mut driver = Described::default();
    let rules = RoutingRule::of_internal_network("web", "cni0", &["10.1.0.0/24".parse().unwrap()]);
    driver.join.network = rules.into_iter().map(SharedResource::Rule).collect();
    let (mut memory, result) = attached(&driver);
    let rules = memory.rules().unwrap();
    let (v4, v6): (Vec<_>, Vec<_>) = rules.into_iter().partition(|rule| rule.dst.addr().is_ipv4());
    v6.into_iter().for_each(|rule| change(&mut memory, Change::DeleteRule(rule)));
    driver.check(&memory, Some(&result)).unwrap();
    change(&mut memory, Change::DeleteRule(v4.into_iter().find(|rule| rule.belongs_to("web")).unwrap()));
    assert!(driver.check(&memory, Some(&result)).unwrap_err().msg.starts_with("routing rule "));
}

/// `"gateway": "fe80::1"` in the configuration of several networks.
#[test]
fn bridges_may_have_the_same_link_local_gateway_address() {
    let mut driver = Described::bridge();
    for name in ["cni0", "cni1"] {
        let address = Address::without_dad("fe80::1/64".parse().unwrap());
        driver.network.resources.push(SharedResource::Link(bridge(name)));
        driver.join.network.push(SharedResource::Address { link: name.into(), address, force: false });
    }
    attached(&driver);
}

#[test]
fn the_route_to_the_subnet_of_the_gateway_address_must_exist() {
    let mut driver = Described::bridge();
    let gateway = Address::without_dad("10.1.0.1/24".parse().unwrap());
    driver.join.network = vec![SharedResource::Address { link: "cni0".into(), address: gateway, force: false }];
    let (mut memory, result) = attached(&driver);
    for address in [
        Change::DeleteAddress(name("cni0"), gateway),
        Change::AddAddress(name("cni0"), Address { noprefixroute: true, ..gateway }),
        // There is a route to another subnet, and one to this subnet by another host.
        Change::AddAddress(name("cni0"), Address::without_dad("10.7.0.1/24".parse().unwrap())),
    ] {
        change(&mut memory, address);
    }
    let link = memory.link(Netns::Host, &name("cni0")).unwrap().unwrap().index;
    let by_other = Route::new("10.1.0.0/24".parse().unwrap(), Some("10.7.0.9".parse().unwrap()));
    change(&mut memory, Change::AddRoute(Route { link, ..by_other }));
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert_eq!(error.msg, "route 10.1.0.0/24 on cni0 on the host is missing");
}

/// The kernel attaches a macvlan whose master is a macvlan to the underlying link. An ipvlan stays on the macvlan.
#[test]
fn the_master_may_be_a_macvlan_or_an_ipvlan() {
    let kinds = [
        LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None },
        LinkKind::Ipvlan { mode: IpvlanMode::L2, flag: IpvlanFlag::Bridge },
    ];
    for (kind, master) in kinds.iter().flat_map(|kind| kinds.iter().map(move |master| (kind, master))) {
        let mut driver = Described::on_parent(kind.clone());
        driver.endpoint.link.as_mut().unwrap().parent = parent("first");
        let mut memory = FakeKernel::new();
        add_card(&mut memory, "up0", 1);
        memory.create(&LinkSpec { parent: parent("up0"), ..LinkSpec::new("first", master.clone()) }).unwrap();
        let result = driver.add(&mut memory).unwrap();
        driver.check(&memory, Some(&result)).unwrap_or_else(|error| panic!("{kind:?} on {master:?}: {error}"));
    }
}

#[test]
fn the_bridge_of_an_earlier_configuration_is_not_taken_for_the_endpoints_link() {
    let (mut memory, result) = attached(&Described::bridge());
    change(&mut memory, Change::DeleteLink(name(&eth0().host_link())));
    let mut driver = Described::bridge();
    driver.network.resources = vec![SharedResource::Link(bridge("cni1"))];
    driver.endpoint.link.as_mut().unwrap().master = Some("cni1".into());
    memory.create(&bridge("cni1")).unwrap();
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert_eq!(error.msg, format!("veth {} on the host is missing", eth0().host_link()));
}

/// The gateway of a VLAN is one end of a veth pair. The reference plugin gives the other end, a port of the bridge, a
/// random name.
#[test]
fn a_vlan_gateway_that_the_reference_plugin_created_is_used() {
    let mut driver = Described::bridge();
    let peer = |name: &str| Peer { name: name.into(), netns: Netns::Host, mac: None };
    let port = LinkSpec { master: Some("cni0".into()), up: true, ..LinkSpec::veth("ours", peer("cni0.100")) };
    driver.network.resources.extend([SharedResource::Link(port.clone()), SharedResource::Up { link: "ours".into() }]);
    let mut memory = FakeKernel::new();
    memory.create(&bridge("cni0")).unwrap();
    memory.create(&LinkSpec { name: "veth1a2b3c4d".into(), ..port }).unwrap();
    let result = driver.add(&mut memory).unwrap();
    driver.check(&memory, Some(&result)).unwrap();
    assert!(memory.link(Netns::Host, &name("ours")).unwrap().is_none());

    // The other end must be on the host.
    let mut memory = FakeKernel::new();
    let peer = Peer { name: "inside".into(), netns: Netns::Sandbox, mac: None };
    memory.create(&LinkSpec::veth("cni0.100", peer)).unwrap();
    let error = driver.add(&mut memory).unwrap_err();
    assert!(error.msg.contains("\"cni0.100\" already exists but is not an end of a veth pair"), "{error}");
}

#[test]
fn check_and_repair_do_not_list_the_routes_once_for_each_route() {
    let count_dumps = |routes: u8| {
        let mut driver = Described::bridge();
        for number in 0..routes {
            let route = Route::new(format!("10.9.{number}.0/24").parse().unwrap(), None);
            let unreachable = Route::unreachable("web", route.dst);
            driver.join.endpoint.push(Resource::Route { netns: Netns::Sandbox, link: "eth0".into(), route });
            driver.join.endpoint.push(Resource::Unreachable(unreachable));
        }
        let (mut memory, result) = attached(&driver);
        let link = memory.link(Netns::Sandbox, &name("eth0")).unwrap().unwrap().index;
        let existing = memory.routes(Netns::Sandbox, link).unwrap();
        for route in existing.into_iter().filter(|route| route.dst.addr().is_ipv4()).step_by(2) {
            change_in(&mut memory, Netns::Sandbox, Change::DeleteRoute(route));
        }
        let error = driver.check(&memory, Some(&result)).unwrap_err();
        assert!(error.to_string().contains("route 10.9.0.0/24 on eth0 in the sandbox is missing"), "{error}");

        let verbs = lifecycle::Verbs::new(&driver, Some(&driver));
        let ((), calls) = calls(&mut memory, |kernel| {
            verbs.repair(kernel, &eth0(), SANDBOX, Some(&result)).unwrap();
            verbs.check(kernel, &eth0(), SANDBOX, Some(&result)).unwrap();
        });
        calls.iter().filter(|call| call.contains("list routes")).count()
    };
    assert_eq!(count_dumps(100), count_dumps(2));
}
