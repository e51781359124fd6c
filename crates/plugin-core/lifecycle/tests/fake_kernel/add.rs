//! ADD: what it creates, and with which calls.

use fake_kernel::{FakeKernel, Fault, Faults, FaultyKernel};
use model::errno::{EBUSY, EOPNOTSUPP, EROFS};
use model::interface::sandbox_sysctl;
use model::{
    Address, Change, ExistingLinks, Family, Kernel, KernelNames, LinkKind, LinkLifetime, LinkSpec, Mac, MacvlanMode,
    Netns, Peer, Resource, Route, RoutingRule, SharedResource, Sysctl,
};

use crate::described::{Described, bridge, calls, eth0, refuse};
use crate::{add_card, change, change_in, name};

/// Docker's default network: the host is the gateway, and masquerades.
fn default_bridge() -> Described {
    let mut driver = Described::bridge();
    let gateway = Address::without_dad("10.1.0.1/24".parse().unwrap());
    driver.join.network = vec![
        SharedResource::IpForwarding { family: Family::V4 },
        SharedResource::Address { link: "cni0".into(), address: gateway, force: false },
    ];
    let route = Route::new("0.0.0.0/0".parse().unwrap(), Some("10.1.0.1".parse().unwrap()));
    driver.join.endpoint.push(Resource::Route { netns: Netns::Sandbox, link: "eth0".into(), route });
    driver.join.mac = Some(Mac([0x0a, 0x58, 10, 1, 0, 2]));
    driver.join.port = Some(eth0().host_link());
    driver.addresses = vec!["10.1.0.2/24"];
    driver.masquerade = true;
    driver
}

/// Each call takes time. The second endpoint needs fewer, because the network exists.
#[test]
fn add_makes_only_these_calls() {
    let driver = default_bridge();
    let mut memory = FakeKernel::new();
    let (result, first) = calls(&mut memory, |kernel| driver.add(kernel));
    result.unwrap();
    memory.add_sandbox();
    let other = model::AttachmentId::new("web", "decaf", "eth0");
    let mut driver = driver.clone();
    driver.addresses = vec!["10.1.0.3/24"];
    driver.join.port = Some(other.host_link());
    driver.join.result.interfaces[1].name = other.host_link();
    let (result, second) = calls(&mut memory, |kernel| driver.add_as(&other, kernel));
    result.unwrap();
    assert_eq!(first, FIRST_ADD);
    assert_eq!(second, SECOND_ADD);
}

const FIRST_ADD: [&str; 22] = [
    "look up cni0 on the host",
    "create bridge cni0 on the host",
    "look up cni0 on the host",
    "set the alias of link 2 on the host",
    "bring link 2 up on the host",
    "create veth veth4t543x2ervc on the host",
    "set the alias of link 3 on the host",
    "set the MAC of link 2 to 0a:58:0a:01:00:02 in the sandbox",
    "take the host lock, Shared",
    "install 1 firewall rules of c0ffee",
    "read the sysctl net/ipv4/ip_forward on the host",
    "set the sysctl net/ipv4/ip_forward to 1 on the host",
    "look up cni0 on the host",
    "look up the route to 10.1.0.1 on the host",
    "list all addresses on the host",
    "list default routes on the host",
    "create address 10.1.0.1/24 on link 2 on the host",
    "list addresses on the host",
    "create address 10.1.0.2/24 on link 2 in the sandbox",
    "bring link 2 up in the sandbox",
    "create route 0.0.0.0/0 via 10.1.0.1 in the sandbox",
    "wait for link 3 to come up",
];

const SECOND_ADD: [&str; 12] = [
    "look up cni0 on the host",
    "create veth veth4gkuqi24apl on the host",
    "set the alias of link 4 on the host",
    "set the MAC of link 2 to 0a:58:0a:01:00:02 in the sandbox",
    "take the host lock, Shared",
    "install 1 firewall rules of decaf",
    "read the sysctl net/ipv4/ip_forward on the host",
    "create address 10.1.0.1/24 on link 2 on the host",
    "create address 10.1.0.3/24 on link 2 in the sandbox",
    "bring link 2 up in the sandbox",
    "create route 0.0.0.0/0 via 10.1.0.1 in the sandbox",
    "wait for link 4 to come up",
];

#[test]
fn the_result_has_the_kernels_mac_addresses_and_mtus() {
    let mut without_gateway = Described::bridge();
    without_gateway.endpoint.link.as_mut().unwrap().mtu = Some(1400);
    let macvlan = Described::on_parent(LinkKind::Macvlan {
        mode: MacvlanMode::Bridge,
        broadcast_queue: None,
        broadcast_cutoff: None,
    });
    for (driver, created_before) in
        [(default_bridge(), false), (default_bridge(), true), (without_gateway, true), (macvlan, false)]
    {
        let mut memory = FakeKernel::new();
        add_card(&mut memory, "up0", 1);
        if created_before {
            // The bridge's MAC address was never set, so the bridge takes its new port's address.
            memory.create(&bridge("cni0")).unwrap();
        }
        let result = driver.add(&mut memory).unwrap();
        for interface in &result.interfaces {
            let netns = if interface.sandbox.is_empty() { Netns::Host } else { Netns::Sandbox };
            let link = memory.link(netns, &name(&interface.name)).unwrap().unwrap();
            assert_eq!((&interface.mac, interface.mtu), (&link.mac.unwrap().to_string(), link.mtu), "{}", link.name);
        }
    }
    assert_eq!(default_bridge().add(&mut FakeKernel::new()).unwrap().interfaces[2].mac, "0a:58:0a:01:00:02");
}

/// A bridge without a set MAC address has only zeros after losing its last port. The kernel refuses to set that value.
#[test]
fn a_bridge_whose_last_port_was_deleted_gets_the_gateway_address() {
    let mut memory = FakeKernel::new();
    memory.create(&bridge("cni0")).unwrap();
    let peer = Peer { name: "other".into(), netns: Netns::Host, mac: None };
    memory.create(&LinkSpec { master: Some("cni0".into()), ..LinkSpec::veth("port", peer) }).unwrap();
    change(&mut memory, Change::DeleteLink(name("port")));
    assert_eq!(memory.link(Netns::Host, &name("cni0")).unwrap().unwrap().mac, Some(Mac([0; 6])));
    default_bridge().add(&mut memory).unwrap();
    assert!(memory.link(Netns::Host, &name("cni0")).unwrap().unwrap().mac.unwrap().is_assignable());
}

#[test]
fn add_fails_if_the_bridge_port_does_not_come_up() {
    let mut driver = default_bridge();
    driver.join.endpoint.clear();
    let mut memory = FakeKernel::new();
    let error = driver.add(&mut memory).unwrap_err();
    assert_eq!(error.msg, "bridge port in error state: down");
}

#[test]
fn new_addresses_are_announced_for_each_ip_version() {
    for (addresses, arp, ndisc) in [(vec!["10.1.0.2/24"], "1", "0"), (vec!["fd00::2/64"], "0", "1")] {
        let mut driver = Described::bridge();
        driver.join.announce = Some("eth0".into());
        driver.addresses = addresses;
        let mut memory = FakeKernel::new();
        let (result, calls) = calls(&mut memory, |kernel| driver.add(kernel));
        result.unwrap();
        // The kernel announces when the MAC address is set.
        assert!(calls.last().unwrap().starts_with("set the MAC of link "), "{calls:#?}");
        for (key, value) in [("ipv4/conf/eth0/arp_notify", arp), ("ipv6/conf/eth0/ndisc_notify", ndisc)] {
            let have = memory.sysctl(Netns::Sandbox, &format!("net/{key}")).unwrap();
            assert_eq!(have.as_deref(), Some(value), "{key}");
        }
    }
}

#[test]
fn add_creates_the_bridge_again_if_gc_deletes_it_meanwhile() {
    let mut deletions = 2;
    let delete_bridge = move |what: &str, memory: &mut FakeKernel| {
        if what.starts_with("create veth") && deletions > 0 {
            deletions -= 1;
            change(memory, Change::DeleteLink(name("cni0")));
        }
    };
    let mut kernel = FaultyKernel::new(FakeKernel::new(), Faults::new(Fault::Never)).with_hook(Box::new(delete_bridge));
    default_bridge().add(&mut kernel).unwrap();
}

/// Without the host lock, a concurrent GC or DEL would delete the link, or what it needs.
#[test]
fn add_holds_the_host_lock_until_the_endpoint_can_be_found() {
    let macvlan = Described::on_parent(LinkKind::Macvlan {
        mode: MacvlanMode::Bridge,
        broadcast_queue: None,
        broadcast_cutoff: None,
    });
    let mut overlay = Described::bridge();
    overlay.network.lifetime = LinkLifetime::UntilLastEndpoint;
    for (driver, is_locked) in [(macvlan, true), (overlay, true), (Described::bridge(), false)] {
        let mut memory = FakeKernel::new();
        add_card(&mut memory, "up0", 1);
        let (result, calls) = calls(&mut memory, |kernel| driver.add(kernel));
        result.unwrap();
        assert_eq!(calls[0] == "take the host lock, Shared", is_locked, "{calls:#?}");
    }
}

/// Kernels before 6.15 refuse the name of a macvlan if a link in the namespace of its parent has it.
#[test]
fn a_macvlan_may_have_the_name_of_its_parent() {
    let mut driver = Described::on_parent(LinkKind::Macvlan {
        mode: MacvlanMode::Bridge,
        broadcast_queue: None,
        broadcast_cutoff: None,
    });
    driver.endpoint.link.as_mut().unwrap().parent = crate::parent("eth0");
    let mut memory = FakeKernel::new().before_6_15();
    add_card(&mut memory, "eth0", 1);
    driver.add(&mut memory).unwrap();
}

#[test]
fn add_gives_up_after_three_tries_without_a_bridge() {
    let mut driver = default_bridge();
    driver.network.resources.clear();
    let (result, calls) = calls(&mut FakeKernel::new(), |kernel| driver.add(kernel));
    let error = result.unwrap_err().to_string();
    assert!(error.contains("no such master"), "{error}");
    assert_eq!(calls.iter().filter(|call| call.starts_with("create veth")).count(), 3);
}

#[test]
fn the_result_shows_links_that_add_has_not_created() {
    let mut driver = Described::default();
    driver.join.existing_links = Some(ExistingLinks::Loopback);
    driver.endpoint.resources =
        vec![Resource::Up { netns: Netns::Sandbox, link: "lo".into() }, Resource::OnlyLoopbackAddresses];
    let mut memory = FakeKernel::new();
    let result = driver.add(&mut memory).unwrap();
    let [lo] = &result.interfaces[..] else { panic!("{result:?}") };
    assert_eq!((lo.name.as_str(), lo.sandbox.as_str()), ("lo", crate::described::SANDBOX));
    let addresses: Vec<String> = result.ips.iter().map(|ip| ip.address.to_string()).collect();
    assert_eq!(addresses, ["127.0.0.1/8", "::1/128"]);
    assert!(result.ips.iter().all(|ip| ip.interface == Some(0)));

    memory.create(&LinkSpec::new("dummy0", LinkKind::Dummy)).unwrap();
    let mut driver = Described::default();
    driver.join.existing_links = Some(ExistingLinks::Host);
    let names: Vec<String> =
        driver.add(&mut memory).unwrap().interfaces.into_iter().map(|interface| interface.name).collect();
    assert_eq!(names, ["lo", "dummy0"]);
}

#[test]
fn a_loopback_network_refuses_other_addresses_on_lo() {
    let mut driver = Described::default();
    driver.endpoint.resources = vec![Resource::OnlyLoopbackAddresses];
    let mut memory = FakeKernel::new();
    let address = Address::without_dad("10.9.9.9/32".parse().unwrap());
    change_in(&mut memory, Netns::Sandbox, Change::AddAddress(name("lo"), address));
    let error = driver.add(&mut memory).unwrap_err();
    assert_eq!(error.msg, "loopback interface found with non-loopback address \"10.9.9.9\"");
}

#[test]
fn only_optional_sysctls_may_be_missing() {
    let sysctl = |optional| Sysctl {
        netns: Netns::Host,
        key: "net/ipv4/conf/nothing/arp_ignore".into(),
        value: "1".into(),
        optional,
    };
    let mut driver = Described::default();
    for (optional, is_accepted) in [(true, true), (false, false)] {
        driver.network.resources = vec![SharedResource::Sysctl(sysctl(optional))];
        driver.endpoint.resources.clear();
        assert_eq!(driver.add(&mut FakeKernel::new()).is_ok(), is_accepted);
        driver.network.resources.clear();
        driver.endpoint.resources = vec![Resource::Sysctl(sysctl(optional))];
        assert_eq!(driver.add(&mut FakeKernel::new()).is_ok(), is_accepted);
    }
}

/// In containers, /proc/sys is usually read-only.
#[test]
fn add_writes_only_sysctls_that_it_needs_if_they_are_read_only() {
    let add = |memory: &FakeKernel, on_bridge: &str, value: &str, refused: &str| {
        let mut driver = Described::bridge();
        let initial_sysctls = vec![(on_bridge.into(), value.into())];
        driver.network.resources = vec![SharedResource::Link(LinkSpec { initial_sysctls, ..bridge("cni0") })];
        driver.join.endpoint.push(sandbox_sysctl("net/ipv6/conf/eth0/accept_dad", "0"));
        refuse(memory, &format!("set the sysctl {refused}"), EROFS, |kernel| driver.add(kernel))
    };
    let (accept_ra, accept_dad) = ("net/ipv6/conf/cni0/accept_ra", "net/ipv6/conf/cni0/accept_dad");
    let memory = FakeKernel::new();
    add(&memory, accept_ra, "0", "net/ipv6/conf/eth0/accept_dad").unwrap();
    add(&memory, accept_dad, "0", accept_dad).unwrap();
    // The firewall drops router advertisements instead.
    add(&memory, accept_ra, "0", accept_ra).unwrap();

    let arp_ignore = "net/ipv4/conf/cni0/arp_ignore";
    // The bridge has this value already.
    add(&memory, arp_ignore, "0", arp_ignore).unwrap();
    let error = add(&memory, arp_ignore, "1", arp_ignore).unwrap_err();
    assert!(error.msg.contains(arp_ignore) && error.details.contains("mount /proc/sys read-write"), "{error:?}");
}

#[test]
fn a_shared_sysctl_is_written_only_if_it_differs() {
    let sysctl = Sysctl::optional(Netns::Host, "net/ipv4/conf/all/arp_ignore", "1");
    let mut driver = Described::default();
    driver.network.resources = vec![SharedResource::Sysctl(sysctl)];
    let mut memory = FakeKernel::new();
    let mut writes = || {
        let (result, calls) = calls(&mut memory, |kernel| driver.add(kernel));
        result.unwrap();
        calls.iter().filter(|call| call.starts_with("set the sysctl")).count()
    };
    assert_eq!([writes(), writes()], [1, 0]);
}

/// The bridge was created by the administrator, or by an ADD that was killed.
#[test]
fn add_completes_a_bridge_that_exists() {
    let mac = Some(Mac([2, 0, 0, 0, 0, 9]));
    let mut driver = Described::bridge();
    driver.network.resources = vec![SharedResource::Link(LinkSpec { mac, promisc: true, ..bridge("cni0") })];
    let mut memory = FakeKernel::new();
    memory.create(&LinkSpec { up: false, ..bridge("cni0") }).unwrap();
    driver.add(&mut memory).unwrap();
    let link = memory.link(Netns::Host, &name("cni0")).unwrap().unwrap();
    assert_eq!((link.mac, link.promisc, link.up), (mac, true, true));
    memory.add_sandbox();
    let other = model::AttachmentId::new("web", "decaf", "eth0");
    let (result, calls) = calls(&mut memory, |kernel| driver.add_as(&other, kernel));
    result.unwrap();
    let on_bridge = format!("of link {} ", link.index);
    assert!(!calls.iter().any(|call| call.contains(&on_bridge)), "{calls:#?}");
}

#[test]
fn sysctls_of_the_interface_are_set_by_netlink_or_by_file() {
    let mut driver = Described::bridge();
    driver.endpoint.resources =
        vec![Resource::ArpNotify { link: "eth0".into() }, Resource::Ipv6 { link: "eth0".into() }];
    let mut memory = FakeKernel::new();
    memory.set_sysctl(Netns::Sandbox, "net/ipv6/conf/all/disable_ipv6", "1").unwrap();
    memory.set_sysctl(Netns::Sandbox, "net/ipv6/conf/default/disable_ipv6", "1").unwrap();
    driver.add(&mut memory).unwrap();
    for (key, value) in
        [("ipv4/conf/eth0/arp_notify", "1"), ("ipv6/conf/eth0/disable_ipv6", "0"), ("ipv6/conf/lo/disable_ipv6", "0")]
    {
        let have = memory.sysctl(Netns::Sandbox, &format!("net/{key}")).unwrap();
        assert_eq!(have.as_deref(), Some(value), "{key}");
    }
}

/// A kernel without IPv6 or without policy routing has no rules.
#[test]
fn only_routing_rules_may_be_unsupported() {
    let mut driver = Described::bridge();
    let rules = RoutingRule::of_internal_network("web", "cni0", &["10.1.0.0/24".parse().unwrap()]);
    driver.join.network = rules.into_iter().map(SharedResource::Rule).collect();
    refuse(&FakeKernel::new(), "create rule", EOPNOTSUPP, |kernel| driver.add(kernel)).unwrap();
    driver.refused(&FakeKernel::new(), "create rule", EBUSY);
    driver.refused(&FakeKernel::new(), "bring link 2 up in the sandbox", EOPNOTSUPP);
}

/// Endpoints that are connected use the links.
#[test]
fn nothing_is_changed_if_one_of_the_networks_links_cannot_be_used() {
    let mut driver = Described::bridge();
    let with_mac = |last| SharedResource::Link(LinkSpec { mac: Some(Mac([2, 0, 0, 0, 0, last])), ..bridge("cni0") });
    driver.network.resources = vec![with_mac(1), SharedResource::Link(bridge("cni1"))];
    let mut memory = FakeKernel::new();
    driver.add(&mut memory).unwrap();
    memory.add_sandbox();
    let before = memory.snapshot();
    let filtering = LinkSpec::new("cni1", LinkKind::Bridge { vlan_filtering: true });
    driver.network.resources = vec![with_mac(2), SharedResource::Link(filtering)];
    let error = driver.add_as(&model::AttachmentId::new("web", "decaf", "eth0"), &mut memory).unwrap_err();
    assert!(error.to_string().contains("has VLAN filtering off"), "{error}");
    assert_eq!(before.difference(&memory.snapshot()), Vec::<String>::new());
}

#[test]
fn the_new_mac_of_a_bridge_is_announced_to_its_endpoints() {
    let mut driver = Described::bridge();
    let mut memory = FakeKernel::new();
    driver.add(&mut memory).unwrap();
    driver.network.resources =
        vec![SharedResource::Link(LinkSpec { mac: Some(Mac([2, 0, 0, 0, 0, 2])), ..bridge("cni0") })];
    memory.add_sandbox();
    let other = model::AttachmentId::new("web", "decaf", "eth0");
    let (result, calls) = calls(&mut memory, |kernel| driver.add_as(&other, kernel));
    result.unwrap();
    let at =
        |text: &str| calls.iter().position(|call| call.contains(text)).unwrap_or_else(|| panic!("{text}: {calls:#?}"));
    assert!(at("arp_notify") < at("02:00:00:00:00:02") && at("ndisc_notify") < at("02:00:00:00:00:02"));
}
