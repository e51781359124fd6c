//! What ADD says when the kernel refuses something: which object is the reason, and what to do about it.

use cni_protocol::{Code, Error};
use fake_kernel::{FakeKernel, Fault, Faults, FaultyKernel};
use model::errno::{EBUSY, EINVAL, ENETUNREACH, EPERM, EXFULL};
use model::{
    Address, AttachmentId, Attributes, Change, IpvlanFlag, IpvlanMode, Kernel, KernelNames, LinkKind, LinkLifetime,
    LinkSpec, Mac, MacvlanMode, Netns, Peer, Resource, Route, SharedResource, Tuning, Vxlan, network_alias,
    shared_group,
};

use crate::described::{Described, bridge, eth0};
use crate::{add_card, change, change_in, name, parent};

/// Asserts that the error's message and details contain these strings. No details are expected if `details` is empty.
fn assert_says(error: &Error, message: &str, details: &str) {
    let found = if details.is_empty() { error.details.is_empty() } else { error.details.contains(details) };
    assert!(error.msg.contains(message) && found, "{error:?}");
}

fn macvlan(mode: MacvlanMode) -> LinkKind {
    LinkKind::Macvlan { mode, broadcast_queue: None, broadcast_cutoff: None }
}

/// A host with the network card up0.
fn host() -> FakeKernel {
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    memory
}

#[test]
fn add_explains_a_second_link_with_the_same_mac_address() {
    let mut driver = Described::on_parent(macvlan(MacvlanMode::Bridge));
    driver.endpoint.link.as_mut().unwrap().mac = Some(Mac([2, 0, 0, 0, 0, 1]));
    let error = driver.add(&mut host()).unwrap_err();
    assert_says(&error, "bring eth0 up in the sandbox: ", "this MAC address is already used by the master");
    // On the host, the same errno has another cause.
    let bridge = Described::bridge();
    let mut bridged = bridge.clone();
    bridged.join.network = vec![SharedResource::Up { link: "lo".into() }];
    let error = bridged.refused(&host(), "bring link 1 up on the host", model::errno::EADDRINUSE);
    assert_says(&error, "bring lo up on the host: ", "");
}

#[test]
fn ipv6_addresses_need_an_mtu_of_1280() {
    let mut driver = Described::bridge();
    driver.addresses = vec!["fd00::2/64", "10.1.0.2/24"];
    let advice = "IPv6 needs an MTU of 1280 bytes at least";
    for (mtu, v6) in [(1279, advice), (1280, "")] {
        driver.endpoint.link.as_mut().unwrap().mtu = Some(mtu);
        let mut v4_only = driver.clone();
        v4_only.addresses = vec!["10.1.0.2/24"];
        assert_says(
            &v4_only.refused(&FakeKernel::new(), "create address 10.1.0.2/24", EINVAL),
            "10.1.0.2/24 on eth0",
            "",
        );
        if mtu == 1279 {
            assert_says(&driver.add(&mut FakeKernel::new()).unwrap_err(), "fd00::2/64 on eth0", v6);
        } else {
            assert_says(&driver.refused(&FakeKernel::new(), "create address fd00::2/64", EINVAL), "fd00::2/64", v6);
        }
    }
}

/// setns(2) needs another capability than changes by netlink.
#[test]
fn add_names_the_capabilities_that_it_needs() {
    let error = Described::bridge().refused(&FakeKernel::new(), "in the sandbox", EPERM);
    assert_says(&error, "in the sandbox", "CAP_NET_ADMIN and CAP_SYS_ADMIN");
}

#[test]
fn add_explains_that_ipv6_is_disabled_on_the_host() {
    let mut memory = FakeKernel::new();
    memory.set_sysctl(Netns::Host, "net/ipv6/conf/all/disable_ipv6", "1").unwrap();
    let mut driver = Described::bridge();
    let address = Address::without_dad("fd00::1/64".parse().unwrap());
    driver.join.network = vec![SharedResource::Address { link: "cni0".into(), address, force: false }];
    let error = driver.add(&mut memory.clone()).unwrap_err();
    assert_says(&error, "create address fd00::1/64 on cni0 on the host", "net.ipv6.conf.all.disable_ipv6 to 0");
    memory.set_sysctl(Netns::Host, "net/ipv6/conf/all/disable_ipv6", "0").unwrap();
    driver.add(&mut memory).unwrap();
}

#[test]
fn the_gateway_of_a_route_must_be_in_a_subnet_of_the_interface() {
    let mut driver = Described::bridge();
    driver.addresses = vec!["10.1.0.2/24"];
    let mut route = |gateway: Option<&str>| {
        let route = Route::new("10.9.0.0/16".parse().unwrap(), gateway.map(|gateway| gateway.parse().unwrap()));
        driver.join.endpoint.truncate(1);
        driver.join.endpoint.push(Resource::Route { netns: Netns::Sandbox, link: "eth0".into(), route });
        driver.clone()
    };
    let error = route(Some("10.2.0.1")).add(&mut FakeKernel::new()).unwrap_err();
    assert_says(&error, "create route 10.9.0.0/16 via 10.2.0.1", "the gateway must be in a subnet");
    assert_says(&route(None).refused(&FakeKernel::new(), "create route", ENETUNREACH), "create route 10.9.0.0/16", "");
}

#[test]
fn add_explains_a_sysctl_that_the_kernel_does_not_have() {
    let mut driver = Described::bridge();
    driver.join.endpoint.push(Resource::Tuning(Tuning {
        attachment: eth0(),
        variables: vec![("net/ipv4/conf/eth7/arp_filter".into(), "1".into())],
        attributes: Attributes::default(),
        directory: String::new(),
    }));
    let error = driver.add(&mut FakeKernel::new()).unwrap_err();
    assert_says(
        &error,
        "net/ipv4/conf/eth7/arp_filter",
        "the kernel has no net/ipv4/conf/eth7/arp_filter in the container",
    );
}

#[test]
fn add_explains_a_full_bridge() {
    let error = Described::bridge().refused(&FakeKernel::new(), "create veth", EXFULL);
    assert_says(&error, "bridge cni0 is full", "attach further containers to a network on another bridge");
}

#[test]
fn add_explains_an_interface_name_that_is_taken_in_the_sandbox() {
    let taken = LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new("eth0", LinkKind::Dummy) };
    let advice = "the container has an interface eth0 already; choose another CNI_IFNAME";
    for driver in [Described::bridge(), Described::on_parent(macvlan(MacvlanMode::Bridge))] {
        let mut memory = host();
        memory.create(&taken).unwrap();
        assert_says(&driver.add(&mut memory).unwrap_err(), "exist", advice);

        let mut memory = host();
        driver.add(&mut memory).unwrap();
        let error = driver.add(&mut memory).unwrap_err();
        assert_says(&error, "container c0ffee is already attached to network web as eth0", "disconnect the container");
    }
}

#[test]
fn add_explains_another_link_with_the_name_of_the_bridge() {
    let mut memory = FakeKernel::new();
    memory.create(&LinkSpec::new("cni0", LinkKind::Dummy)).unwrap();
    let error = Described::bridge().add(&mut memory).unwrap_err();
    assert_says(&error, "\"cni0\" already exists but is not a bridge but dummy", "this network needs a bridge");
}

#[test]
fn add_explains_a_bridge_without_the_vlan_filtering_that_the_network_needs() {
    let mut driver = Described::bridge();
    let filtering = LinkSpec::new("cni0", LinkKind::Bridge { vlan_filtering: true });
    driver.network.resources = vec![SharedResource::Link(filtering)];
    let error = driver.add(&mut FakeKernel::new()).unwrap_err();
    assert_says(&error, "this kernel has no VLAN filtering", "CONFIG_BRIDGE_VLAN_FILTERING");
    assert_eq!(error.code, Code::UnsupportedField);

    for (group, advice) in [(shared_group("web"), "remove the link with: ip link del cni0"), (0, "")] {
        let mut memory = FakeKernel::new().with_vlan_filtering();
        memory.create(&LinkSpec { group, ..bridge("cni0") }).unwrap();
        assert_says(
            &driver.add(&mut memory).unwrap_err(),
            "\"cni0\" already exists but has VLAN filtering off",
            advice,
        );
    }
}

#[test]
fn add_refuses_links_of_another_network_that_deletes_them_with_its_last_endpoint() {
    let mut driver = Described::bridge();
    driver.network.lifetime = LinkLifetime::UntilLastEndpoint;
    let create = |group, alias: String| {
        let mut memory = FakeKernel::new();
        memory.create(&LinkSpec { group, ..bridge("cni0") }).unwrap();
        change(&mut memory, Change::Alias(name("cni0"), alias));
        memory
    };
    for (mut taken, message) in [
        (create(shared_group("db"), String::new()), "belongs to another network"),
        (create(0, network_alias("db")), "belongs to another network (the link's alias is \"cnm network "),
    ] {
        assert_says(&driver.add(&mut taken).unwrap_err(), message, "give each network devices of its own");
    }
    for mut free in [
        create(shared_group("web"), String::new()),
        create(shared_group("db"), network_alias("web")),
        create(0, "the administrator's".into()),
    ] {
        driver.add(&mut free).unwrap();
    }
}

#[test]
fn add_explains_a_vni_that_another_device_has() {
    let vxlan = |vni, port| {
        let local = "192.0.2.1".parse().unwrap();
        LinkKind::Vxlan(Vxlan { vni, port, local, group: None, underlay: 0, learning: false })
    };
    let mut memory = FakeKernel::new();
    for (name, network, kind) in
        [("vx1", "db", vxlan(7, 8472)), ("vx2", "", vxlan(8, 4789)), ("vx3", "db", vxlan(7, 4789))]
    {
        memory.create(&LinkSpec::new(name, kind)).unwrap();
        let alias = if network.is_empty() { String::new() } else { network_alias(network) };
        change(&mut memory, Change::Alias(crate::name(name), alias));
    }
    let mut driver = Described::bridge();
    let mut error = |vni| {
        driver.network.resources = vec![SharedResource::Link(LinkSpec::new("vx", vxlan(vni, 4789)))];
        driver.add(&mut memory.clone()).unwrap_err()
    };
    assert_says(
        &error(7),
        "vni: VNI 7 on UDP port 4789 is taken by the device vx3 of another network (",
        "a VNI of its own",
    );
    let error = error(8);
    assert_eq!(error.msg, "vni: VNI 8 on UDP port 4789 is taken by the device vx2");
}

/// The gateway of a VLAN is one end of a veth pair, `cni0.100`. The other end is a port of the bridge.
#[test]
fn add_explains_another_link_with_the_name_of_a_vlan_gateway() {
    let mut driver = Described::bridge();
    let peer = Peer { name: "cni0.100".into(), netns: Netns::Host, mac: None };
    driver.network.resources.push(SharedResource::Link(LinkSpec::veth("port", peer)));
    let mut memory = FakeKernel::new();
    memory.create(&LinkSpec::new("cni0.100", LinkKind::Dummy)).unwrap();
    let error = driver.add(&mut memory).unwrap_err();
    assert_says(
        &error,
        "\"cni0.100\" already exists but is not an end of a veth pair",
        "remove the existing interface",
    );
    // A link was deleted just after the kernel had said that it exists.
    let error = driver.refused(&FakeKernel::new(), "create veth port", model::errno::EEXIST);
    assert_says(&error, "port was created and deleted meanwhile; try again", "");
    assert_eq!(error.code, Code::TryAgain);
}

#[test]
fn add_explains_a_vlan_id_that_another_interface_has() {
    let vlan = |name: &str, on: &str, id| LinkSpec { parent: parent(on), ..LinkSpec::new(name, LinkKind::Vlan { id }) };
    let mut driver = Described::on_parent(macvlan(MacvlanMode::Bridge));
    driver.network.resources = vec![SharedResource::Parent {
        netns: Netns::Host,
        name: "up0.10".into(),
        mtu: None,
        created_as: Some(vlan("up0.10", "up0", 10)),
    }];
    let mut memory = host();
    add_card(&mut memory, "up1", 2);
    let error = driver.refused(&memory, "create vlan", EBUSY);
    assert_says(&error, "create vlan up0.10 on the host", "");
    for other in [vlan("first", "up1", 10), vlan("second", "up0", 20), vlan("taken", "up0", 10)] {
        memory.create(&other).unwrap();
    }
    let error = driver.add(&mut memory).unwrap_err();
    assert_says(&error, "VLAN 10 of up0 already exists as the interface taken", "set the key `master` to taken");
}

#[test]
fn add_explains_a_parent_that_has_another_use() {
    for (kind, this, other) in [
        (macvlan(MacvlanMode::Bridge), "macvlan", "already the parent of an ipvlan"),
        (
            LinkKind::Ipvlan { mode: IpvlanMode::L2, flag: IpvlanFlag::Bridge },
            "ipvlan",
            "already the parent of a macvlan",
        ),
    ] {
        let error = Described::on_parent(kind).refused(&host(), &format!("create {this}"), EBUSY);
        assert_says(&error, &format!("failed to create {this}: up0 has another use"), other);
    }
}

#[test]
fn add_explains_an_mtu_above_that_of_the_parent() {
    let with_mtu = |mtu| {
        let mut driver = Described::on_parent(macvlan(MacvlanMode::Bridge));
        driver.endpoint.link.as_mut().unwrap().mtu = mtu;
        driver
    };
    with_mtu(Some(1500)).add(&mut host()).unwrap();
    assert_says(
        &with_mtu(Some(1501)).add(&mut host()).unwrap_err(),
        "invalid MTU 1501, must be [0, master MTU(1500)]",
        "lower mtu",
    );
    for mtu in [None, Some(1500)] {
        let error = with_mtu(mtu).refused(&host(), "create macvlan", EINVAL);
        assert_says(&error, "the kernel does not take up0 as master", "master must be an Ethernet interface");
    }
}

/// The kernel allows one macvlan in mode passthru on a parent, and no other macvlan beside it.
#[test]
fn add_explains_a_second_macvlan_on_the_parent_of_one_in_mode_passthru() {
    let (bridge, passthru) = (macvlan(MacvlanMode::Bridge), macvlan(MacvlanMode::Passthru));
    let on = |parent_name: &str, netns, kind| LinkSpec {
        netns,
        parent: parent(parent_name),
        ..LinkSpec::new("other", kind)
    };
    for (there, wanted, netns) in [
        (&bridge, &passthru, Netns::Host),
        (&bridge, &passthru, Netns::Sandbox),
        (&passthru, &bridge, Netns::Host),
        (&passthru, &bridge, Netns::Sandbox),
    ] {
        let mut memory = host();
        add_card(&mut memory, "up1", 2);
        // It is listed first, but has another parent.
        memory.create(&LinkSpec { name: "unrelated".into(), ..on("up1", netns, bridge.clone()) }).unwrap();
        memory.create(&on("up0", netns, there.clone())).unwrap();
        let driver = Described::on_parent(wanted.clone());
        let error = driver.add(&mut memory).unwrap_err();
        assert_says(
            &error,
            "mode passthru: up0 is already in use by the macvlan other",
            "must be the only one on its parent",
        );

        change_in(
            &mut memory,
            netns,
            Change::Alias(name("other"), AttachmentId::new("db", "decaf", "eth1").alias(&[])),
        );
        let error = driver.add(&mut memory).unwrap_err();
        assert_says(
            &error,
            "in use by another container (net: db, if: eth1, id: decaf)",
            "disconnect the other container",
        );
    }
}

/// The kernel attaches a macvlan whose master is a macvlan to the underlying link.
#[test]
fn add_explains_a_second_macvlan_if_the_master_is_a_macvlan() {
    let mut memory = host();
    let other = LinkSpec { parent: parent("up0"), ..LinkSpec::new("other", macvlan(MacvlanMode::Bridge)) };
    memory.create(&other).unwrap();
    let mut driver = Described::on_parent(macvlan(MacvlanMode::Passthru));
    driver.endpoint.link.as_mut().unwrap().parent = parent("other");
    assert_says(
        &driver.add(&mut memory).unwrap_err(),
        "mode passthru: other is already in use by the macvlan other",
        "disconnect the other container",
    );
}

#[test]
fn a_macvlan_without_mode_passthru_is_no_conflict() {
    let mut memory = host();
    let other = LinkSpec { parent: parent("up0"), ..LinkSpec::new("other", macvlan(MacvlanMode::Private)) };
    memory.create(&other).unwrap();
    let error = Described::on_parent(macvlan(MacvlanMode::Bridge)).refused(&memory, "create macvlan", EINVAL);
    assert_says(&error, "the kernel does not take up0 as master", "master must be an Ethernet interface");
}

#[test]
fn the_error_of_add_says_what_the_clean_up_could_not_remove() {
    let mut driver = Described::bridge();
    driver.addresses = vec!["10.1.0.2/24"];
    let faults = Faults::new(Fault::KilledBefore { call: 8 });
    let error = driver.add(&mut FaultyKernel::new(FakeKernel::new(), faults)).unwrap_err();
    assert_says(&error, "create address 10.1.0.2/24 on eth0", "and the clean-up failed: ");
    assert_says(&error, "", "; also: ");
}

#[test]
fn add_explains_another_address_of_the_bridge() {
    let with_force = |force| {
        let mut driver = Described::bridge();
        let address = Address::without_dad("10.1.0.1/24".parse().unwrap());
        driver.join.network = vec![SharedResource::Address { link: "cni0".into(), address, force }];
        driver
    };
    let with_address = |address: &str| {
        let mut memory = FakeKernel::new();
        memory.create(&bridge("cni0")).unwrap();
        change(&mut memory, Change::AddAddress(name("cni0"), Address::without_dad(address.parse().unwrap())));
        memory
    };
    let addresses = |memory: &mut FakeKernel| -> Vec<String> {
        let index = memory.link(Netns::Host, &name("cni0")).unwrap().unwrap().index;
        memory.addresses(Netns::Host, index).unwrap().iter().map(ToString::to_string).collect()
    };
    let error = with_force(true).refused(&FakeKernel::new(), "create address 10.1.0.1/24", EBUSY);
    assert_says(&error, "create address 10.1.0.1/24", "");

    let mut memory = with_address("10.7.0.1/24");
    let error = with_force(false).add(&mut memory).unwrap_err();
    assert_says(
        &error,
        "\"cni0\" already has an IP address different from 10.1.0.1/24",
        "ip address del 10.7.0.1/24 dev cni0",
    );
    assert_eq!(addresses(&mut memory), ["10.7.0.1/24"]);
    with_force(true).add(&mut memory).unwrap();
    assert_eq!(addresses(&mut memory), ["10.1.0.1/24"]);

    // The kernel deletes all addresses of a subnet with its primary address.
    let mut memory = with_address("10.1.0.254/24");
    change(&mut memory, Change::AddAddress(name("cni0"), Address::without_dad("10.1.0.253/24".parse().unwrap())));
    with_force(true).add(&mut memory).unwrap();
    assert_eq!(addresses(&mut memory), ["10.1.0.1/24"]);

    // IPv6 addresses are in conflict only if their subnets overlap.
    for (there, wanted, is_conflict) in [
        ("fd00::1/64", "10.1.0.1/24", false),
        ("fd00::1/64", "fd00:1::1/64", false),
        ("fd00::9/64", "fd00::1/64", true),
        ("fd00::9/48", "fd00:0:0:7::1/64", true),
        ("fd00:0:0:7::9/64", "fd00::1/48", true),
    ] {
        let mut driver = with_force(false);
        let address = Address::without_dad(wanted.parse().unwrap());
        driver.join.network = vec![SharedResource::Address { link: "cni0".into(), address, force: false }];
        let mut memory = with_address(there);
        let error = driver.add(&mut memory).err();
        assert_eq!(error.is_some(), is_conflict, "{there}, {wanted}");
        assert!(error.as_ref().is_none_or(|error| error.msg.contains("already has an IP address")), "{error:?}");
        assert!(addresses(&mut memory).contains(&there.to_owned()), "{there}, {wanted}");
    }
}
