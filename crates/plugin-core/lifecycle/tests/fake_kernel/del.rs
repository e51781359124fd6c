//! DEL.

use cni_protocol::AddResult;
use fake_kernel::{EBUSY, ENODEV, FakeKernel, FaultyKernel};
use model::{
    AttachmentId, BridgeEntries, Change, EndpointLinks, Kernel, KernelNames, LinkKind, LinkLifetime, LinkSpec, Mac,
    MacvlanMode, Netns, Peer, Resource, RoutingRule, SharedResource,
};

use crate::described::{Described, bridge, calls, eth0, refuse};
use crate::{add_card, change, change_in, exists, name, parent};

/// The lines of the snapshot about the firewall.
fn firewall(memory: &FakeKernel) -> Vec<String> {
    memory.snapshot().lines().filter(|line| line.starts_with("firewall")).map(str::to_owned).collect()
}

/// The second interface of the same container.
fn eth1() -> AttachmentId {
    AttachmentId { ifname: "eth1".into(), ..eth0() }
}

/// The interfaces of a container have one iptables chain, so DEL must know which addresses are of its interface: from
/// the alias of the link, or from prevResult.
#[test]
fn del_of_one_interface_keeps_the_masquerading_of_the_other() {
    for (spoof_check, has_alias, has_result) in
        [(false, true, false), (false, true, true), (false, false, true), (true, true, true), (true, false, true)]
    {
        let mut driver = Described { masquerade: true, spoof_check, ..Described::bridge() };
        driver.addresses = vec!["10.1.0.2/24"];
        let mut memory = FakeKernel::new();
        let mut result = driver.add(&mut memory).unwrap();
        // Interfaces of other plugins: only eth0 in the sandbox tells the MAC address.
        let other = |name: &str, sandbox: &str| cni_protocol::Interface {
            mac: "02:00:00:00:00:77".into(),
            ..crate::described::interface(name, sandbox)
        };
        result.interfaces.splice(0..0, [other("eth0", ""), other("eth7", crate::described::SANDBOX)]);
        let mut second = driver.clone();
        second.addresses = vec!["10.1.0.3/24"];
        second.join.endpoint.clear();
        second.join.result = AddResult::default();
        second.add_as(&eth1(), &mut memory).unwrap();
        if !has_alias {
            change(&mut memory, Change::Alias(name(&eth0().host_link()), "the administrator's".into()));
        }
        driver.del(&mut memory, &eth0(), has_result.then_some(&result));
        let left = firewall(&memory);
        let what = format!("spoof check {spoof_check}, alias {has_alias}, prevResult {has_result}: {left:#?}");
        assert!(left.iter().any(|line| line.ends_with("masquerade 10.1.0.3/24")), "{what}");
        assert_eq!(left.len(), 1 + usize::from(spoof_check), "{what}");
    }
}

#[test]
fn del_without_alias_and_result_deletes_all_rules_of_the_container() {
    let driver =
        Described { masquerade: true, spoof_check: true, addresses: vec!["10.1.0.2/24"], ..Described::bridge() };
    let mut memory = FakeKernel::new();
    driver.add(&mut memory).unwrap();
    change(&mut memory, Change::Alias(name(&eth0().host_link()), String::new()));
    driver.del(&mut memory, &eth0(), None);
    assert_eq!(firewall(&memory), [""; 0]);
}

/// More addresses than an alias can hold.
#[test]
fn del_deletes_all_rules_of_an_endpoint_with_many_addresses() {
    let mut driver = Described { masquerade: true, ..Described::bridge() };
    driver.addresses = [
        "10.101.101.101/24",
        "10.101.102.101/24",
        "10.101.103.101/24",
        "10.101.104.101/24",
        "10.101.105.101/24",
        "10.101.106.101/24",
        "10.101.107.101/24",
        "10.101.108.101/24",
        "10.101.109.101/24",
        "10.101.110.101/24",
    ]
    .to_vec();
    let mut memory = FakeKernel::new();
    let result = driver.add(&mut memory).unwrap();
    assert_eq!(firewall(&memory).len(), 10);
    for previous in [None, Some(&result)] {
        let mut memory = memory.clone();
        driver.del(&mut memory, &eth0(), previous);
        assert_eq!(firewall(&memory), [""; 0]);
    }
}

#[test]
fn del_of_a_driver_without_a_link_brings_down_what_add_brought_up() {
    let mut driver = Described::default();
    driver.endpoint.resources = vec![Resource::Up { netns: Netns::Sandbox, link: "lo".into() }];
    let mut memory = FakeKernel::new();
    let is_up = |memory: &mut FakeKernel| memory.link(Netns::Sandbox, &name("lo")).unwrap().unwrap().up;
    driver.add(&mut memory).unwrap();
    assert!(is_up(&mut memory));
    driver.del(&mut memory, &eth0(), None);
    assert!(!is_up(&mut memory));
    memory.destroy_sandbox();
    driver.del(&mut memory, &eth0(), None);
}

/// Before an upgrade, the reference plugin has created the veth pair. Its names are `veth` and eight hexadecimal
/// digits.
#[test]
fn del_finds_the_link_that_the_reference_plugin_created() {
    let driver = Described::bridge();
    let result = |host_end: &str| AddResult {
        interfaces: vec![
            crate::described::interface("cni0", ""),
            crate::described::interface(host_end, ""),
            crate::described::interface("eth0", crate::described::SANDBOX),
        ],
        ..AddResult::default()
    };
    for (host_end, port, listed, is_found) in [
        ("veth1a2b3c4d", true, None, true),
        ("veth1a2b3c4d", false, Some("veth1a2b3c4d"), true),
        ("veth1a2b3c4d", false, None, false),
        ("mine", true, Some("mine"), true),
        ("mine", true, Some("other"), false),
        ("mine", true, None, false),
        ("veth1a2b3c4", true, None, false),
        ("vethwxyzwxyz", true, None, false),
    ] {
        let mut memory = FakeKernel::new();
        memory.create(&bridge("cni0")).unwrap();
        let peer = Peer { name: "eth0".into(), netns: Netns::Sandbox, mac: None };
        let master = port.then(|| "cni0".into());
        memory.create(&LinkSpec { master, ..LinkSpec::veth(host_end, peer) }).unwrap();
        driver.del(&mut memory, &eth0(), listed.map(result).as_ref());
        assert_eq!(!exists(&mut memory, Netns::Host, host_end), is_found, "{host_end}, port {port}, {listed:?}");
    }
}

/// Root in a container can choose the indices of its interfaces, so that they match the indices of a pair on the host.
#[test]
fn del_keeps_a_link_that_has_only_the_index_of_the_other_end() {
    let end = |name: &str, netns| Peer { name: name.into(), netns, mac: None };
    let pair = |name: &str, netns, peer| LinkSpec { netns, ..LinkSpec::veth(name, peer) };
    let listed = ["veth1", "veth2", "veth3"].map(|name| crate::described::interface(name, "")).to_vec();
    let result = AddResult { interfaces: listed, ..AddResult::default() };
    // eth0 is link 2 and its other end link 3 in the sandbox. On the host, 3 is the other end of 2, or of another
    // interface.
    let inside = pair("other", Netns::Sandbox, end("eth0", Netns::Sandbox));
    for on_host in [
        vec![pair("veth1", Netns::Host, end("veth2", Netns::Host))],
        vec![
            pair("veth1", Netns::Host, end("eth1", Netns::Sandbox)),
            pair("veth2", Netns::Host, end("eth2", Netns::Sandbox)),
        ],
    ] {
        let mut memory = FakeKernel::new();
        memory.create(&inside).unwrap();
        for spec in &on_host {
            memory.create(spec).unwrap();
        }
        Described::bridge().del(&mut memory, &eth0(), Some(&result));
        assert!(exists(&mut memory, Netns::Host, "veth1") && exists(&mut memory, Netns::Host, "veth2"));
    }
}

/// An internal network with two endpoints, and the second of them.
fn internal_network(lifetime: LinkLifetime) -> (Described, FakeKernel, AttachmentId) {
    let mut driver = Described::bridge();
    let rules = RoutingRule::of_internal_network("web", "cni0", &["10.1.0.0/24".parse().unwrap()]);
    driver.join.network = rules.into_iter().map(SharedResource::Rule).collect();
    driver.network.lifetime = lifetime;
    let mut memory = FakeKernel::new();
    driver.add(&mut memory).unwrap();
    let other = AttachmentId::new("web", "decaf", "eth0");
    memory.add_sandbox();
    driver.add_as(&other, &mut memory).unwrap();
    (driver, memory, other)
}

fn has_rules(memory: &mut FakeKernel) -> bool {
    memory.rules().unwrap().iter().any(|rule| rule.belongs_to("web"))
}

/// Routing rules are deleted with the last endpoint. The bridge is deleted with it, too, if the network says so.
#[test]
fn shared_objects_are_deleted_with_the_last_endpoint() {
    for (lifetime, keeps_bridge) in [(LinkLifetime::UntilGc, true), (LinkLifetime::UntilLastEndpoint, false)] {
        let (driver, mut memory, other) = internal_network(lifetime);
        let state = |memory: &mut FakeKernel| (has_rules(memory), exists(memory, Netns::Host, "cni0"));
        driver.del(&mut memory, &other, None);
        assert_eq!(state(&mut memory), (true, true), "{lifetime:?}");
        driver.del(&mut memory, &eth0(), None);
        assert_eq!(state(&mut memory), (false, keeps_bridge), "{lifetime:?}");
    }
}

/// The kernel deletes the veth of a dead container in the background.
#[test]
fn the_veth_of_a_dead_container_does_not_keep_the_shared_objects() {
    for (lifetime, keeps_bridge) in [(LinkLifetime::UntilGc, true), (LinkLifetime::UntilLastEndpoint, false)] {
        for bridge in [Some("cni0".into()), None] {
            let (mut driver, mut memory, dead) = internal_network(lifetime);
            driver.network.endpoint_links = EndpointLinks::OnHost { bridge };
            memory.abandon_sandbox();
            assert!(exists(&mut memory, Netns::Host, &dead.host_link()));

            driver.del(&mut memory, &eth0(), None);
            assert!(!has_rules(&mut memory), "{lifetime:?}");
            assert!(!exists(&mut memory, Netns::Host, &dead.host_link()), "{lifetime:?}");
            assert_eq!(exists(&mut memory, Netns::Host, "cni0"), keeps_bridge, "{lifetime:?}");
        }
    }
}

#[test]
fn a_live_container_after_a_dead_one_keeps_the_shared_objects() {
    let (driver, mut memory, _dead) = internal_network(LinkLifetime::UntilLastEndpoint);
    memory.abandon_sandbox();
    let live = AttachmentId::new("web", "facade", "eth0");
    memory.add_sandbox();
    driver.add_as(&live, &mut memory).unwrap();

    memory.select_sandbox(None);
    driver.del(&mut memory, &eth0(), None);
    assert!(has_rules(&mut memory) && exists(&mut memory, Netns::Host, &live.host_link()));
}

/// Runtimes call DEL with the current configuration. It may name another bridge than at the time of ADD.
#[test]
fn del_keeps_the_shared_rules_of_endpoints_on_the_previous_bridge() {
    let (mut driver, mut memory, other) = internal_network(LinkLifetime::UntilGc);
    driver.network.endpoint_links = EndpointLinks::OnHost { bridge: Some("cni1".into()) };
    driver.network.resources = vec![SharedResource::Link(bridge("cni1"))];
    driver.del(&mut memory, &other, None);
    assert!(has_rules(&mut memory));
    driver.del(&mut memory, &eth0(), None);
    assert!(!has_rules(&mut memory));
}

#[test]
fn a_failed_add_deletes_its_link() {
    for driver in [Described::bridge(), Described::on_parent(macvlan())] {
        let mut memory = FakeKernel::new();
        add_card(&mut memory, "up0", 1);
        let is_left = |kernel: &mut FaultyKernel<FakeKernel>| {
            (driver.add(kernel).is_ok(), exists(kernel.inner_mut(), Netns::Sandbox, "eth0"))
        };
        assert_eq!(refuse(&memory, "bring link 2 up in the sandbox", EBUSY, is_left), (false, false));
    }
}

fn macvlan() -> LinkKind {
    LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None }
}

/// The container may have renamed its interface. Then the alias says which interface belongs to the endpoint.
#[test]
fn del_finds_a_renamed_macvlan_by_its_alias() {
    let driver = Described::on_parent(macvlan());
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    let links = [("renamed", eth0().alias(&[])), ("other", eth1().alias(&[])), ("unmarked", String::new())];
    for (link, alias) in &links {
        let spec = LinkSpec { netns: Netns::Sandbox, parent: parent("up0"), ..LinkSpec::new(*link, macvlan()) };
        memory.create(&spec).unwrap();
        change_in(&mut memory, Netns::Sandbox, Change::Alias(name(link), alias.clone()));
    }
    driver.del(&mut memory, &eth0(), None);
    let left = links.map(|(link, _)| exists(&mut memory, Netns::Sandbox, link));
    assert_eq!(left, [false, true, true]);
}

#[test]
fn del_keeps_an_interface_that_is_not_the_endpoints() {
    let driver = Described::on_parent(macvlan());
    for (kind, attachment, is_deleted) in [
        (macvlan(), Some(eth0()), true),
        (macvlan(), None, true),
        (macvlan(), Some(eth1()), false),
        (LinkKind::Dummy, None, false),
    ] {
        let mut memory = FakeKernel::new();
        add_card(&mut memory, "up0", 1);
        let parent = parent("up0").filter(|_| kind != LinkKind::Dummy);
        memory.create(&LinkSpec { netns: Netns::Sandbox, parent, ..LinkSpec::new("eth0", kind.clone()) }).unwrap();
        let alias = attachment.as_ref().map(|attachment| attachment.alias(&[])).unwrap_or_default();
        change_in(&mut memory, Netns::Sandbox, Change::Alias(name("eth0"), alias));
        driver.del(&mut memory, &eth0(), None);
        assert_eq!(!exists(&mut memory, Netns::Sandbox, "eth0"), is_deleted, "{kind:?} {attachment:?}");
    }
}

#[test]
fn del_finds_a_macvlan_in_another_sandbox() {
    let driver = Described::on_parent(macvlan());
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    driver.add(&mut memory).unwrap();
    let moved_to = memory.sandbox();
    memory.add_sandbox();
    driver.del(&mut memory, &eth0(), None);
    memory.select_sandbox(moved_to);
    assert!(!exists(&mut memory, Netns::Sandbox, "eth0"));
}

/// If the interface is in the sandbox, DEL does not search other namespaces.
#[test]
fn del_of_a_macvlan_makes_only_these_calls() {
    let driver = Described::on_parent(macvlan());
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    driver.add(&mut memory).unwrap();
    let ((), calls) = calls(&mut memory, |kernel| driver.del(kernel, &eth0(), None));
    let wanted =
        ["look up eth0 in the sandbox", "look up cnm.4t543x2ervc in the sandbox", "delete link 2 in the sandbox"];
    assert_eq!(calls, wanted);
}

#[test]
fn the_link_with_the_hosts_routes_may_be_deleted_meanwhile() {
    let mut driver = Described::on_parent(macvlan());
    driver.network.access_link = Some("up0".into());
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    let del = |kernel: &mut FaultyKernel<FakeKernel>| lifecycle::Verbs::new(&driver, None).del(kernel, &eth0(), None);
    refuse(&memory, "list routes", ENODEV, del).unwrap();
    let error = refuse(&memory, "list routes", EBUSY, del).unwrap_err();
    assert!(error.to_string().contains("list routes on the host"), "{error}");
}

/// A network with another shared link than a bridge. Links of other programs may have the network's group, or a name
/// like cnm's links.
#[test]
fn the_last_del_deletes_a_vlan_interface_that_nothing_else_uses() {
    let mut driver = Described::on_parent(macvlan());
    let vlan = LinkSpec { parent: parent("up0"), up: true, ..LinkSpec::new("up0.10", LinkKind::Vlan { id: 10 }) };
    driver.network.resources = vec![SharedResource::Parent {
        netns: Netns::Host,
        name: "up0.10".into(),
        mtu: None,
        created_as: Some(vlan.clone()),
    }];
    driver.network.lifetime = LinkLifetime::UntilLastEndpoint;
    driver.endpoint.link.as_mut().unwrap().parent = parent("up0.10");
    let host = || {
        let mut memory = FakeKernel::new();
        add_card(&mut memory, "up0", 1);
        memory
    };
    let on_vlan = |name: &str, netns| LinkSpec { netns, parent: parent("up0.10"), ..LinkSpec::new(name, macvlan()) };
    let peer = Peer { name: "other".into(), netns: Netns::Host, mac: None };
    for (what, user, is_deleted) in [
        ("nothing", None, true),
        ("a veth pair", Some(LinkSpec::veth("user", peer)), true),
        ("a macvlan on the host", Some(on_vlan("user", Netns::Host)), false),
        ("a macvlan of another network in the sandbox", Some(on_vlan("user", Netns::Sandbox)), false),
    ] {
        let mut memory = host();
        driver.add(&mut memory).unwrap();
        let link = memory.link(Netns::Host, &name("up0.10")).unwrap().unwrap();
        // A switch may accept only the network card's MAC address.
        assert!(link.up && link.mac == Some(Mac([2, 0, 0, 0, 0, 1])), "{link:?}");
        if let Some(user) = user {
            memory.create(&user).unwrap();
        }
        driver.del(&mut memory, &eth0(), None);
        assert_eq!(!exists(&mut memory, Netns::Host, "up0.10"), is_deleted, "{what}");
    }
}

/// The neighbour entry of an endpoint is deleted if its link still exists, if only the result of ADD is known, and if
/// nothing is known. The other endpoint's entry stays.
#[test]
fn del_and_gc_delete_the_neighbour_entries_of_the_endpoint() {
    for (link_exists, has_result, by_gc) in
        [(true, false, false), (true, true, false), (false, true, false), (false, false, false), (false, false, true)]
    {
        let attach = |attachment: &AttachmentId, address: &'static str, memory: &mut FakeKernel| {
            let mut driver = Described::bridge();
            driver.addresses = vec![address];
            driver.network.bridge_entries = Some("cni0".into());
            driver.join.endpoint.push(Resource::BridgeEntries(BridgeEntries {
                bridge: "cni0".into(),
                port: attachment.host_link(),
                link: attachment.ifname.clone(),
                addresses: vec![address.parse::<ipnet::IpNet>().unwrap().addr()],
            }));
            let result = driver.add_as(attachment, memory).unwrap();
            (driver, result)
        };
        let mut memory = FakeKernel::new();
        let (driver, result) = attach(&eth0(), "10.1.0.2/24", &mut memory);
        attach(&eth1(), "10.1.0.3/24", &mut memory);
        if !link_exists {
            change(&mut memory, Change::DeleteLink(name(&eth0().host_link())));
        }
        if by_gc {
            lifecycle::Verbs::new(&driver, None).gc(&mut memory, "web", &[eth1()]).unwrap();
        } else {
            driver.del(&mut memory, &eth0(), has_result.then_some(&result));
        }
        let bridge = memory.link(Netns::Host, &name("cni0")).unwrap().unwrap();
        let left: Vec<String> =
            memory.neighbours(Netns::Host, bridge.index).unwrap().iter().map(|one| one.ip.to_string()).collect();
        assert_eq!(left, ["10.1.0.3"], "link {link_exists}, result {has_result}, GC {by_gc}");
    }
}
