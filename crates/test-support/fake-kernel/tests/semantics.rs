//! Behaviour of Linux on which the tests of the plugins depend. These tests need no real kernel.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on must say where")]

use fake_kernel::{
    EACCES, EADDRNOTAVAIL, EBUSY, EEXIST, EHOSTUNREACH, EINVAL, EIO, ENETDOWN, ENETUNREACH, ENODEV, ENOENT, EOPNOTSUPP,
    FakeKernel, Fault, Faults, FaultyKernel,
};
use model::{
    Address, AttachmentId, Backend, Change, Intent, Kernel, KernelError, LinkKind, LinkName, LinkSpec, LockMode,
    LockableKernel, Mac, Netns, Peer, PluginRules, PortFlags, Route, VlanRange,
};

const HOST: Netns = Netns::Host;
const SANDBOX: Netns = Netns::Sandbox;

fn name(name: &str) -> LinkName {
    LinkName::Name(name.into())
}

fn bridge() -> LinkSpec {
    LinkSpec { up: true, ..LinkSpec::new("br0", LinkKind::Bridge { vlan_filtering: false }) }
}

fn veth(host: &str, inner: &str) -> LinkSpec {
    let peer = Peer { name: inner.into(), netns: Netns::Sandbox, mac: Some(Mac([2, 0, 0, 0, 0, 9])) };
    LinkSpec { master: Some("br0".into()), up: true, group: 7, ..LinkSpec::veth(host, peer) }
}

/// A bridge with one attachment.
fn attached() -> FakeKernel {
    let mut memory = FakeKernel::new();
    memory.create(&bridge()).unwrap();
    memory.create(&veth("v0", "eth0")).unwrap();
    memory
}

fn one(memory: &mut FakeKernel, netns: Netns, change: Change) -> Result<(), i32> {
    memory.apply(netns, &[change]).remove(0).map_err(|error: KernelError| error.errno)
}

fn up(memory: &mut FakeKernel, netns: Netns, link: &str, up: bool) {
    one(memory, netns, Change::Up(name(link), up)).unwrap();
}

fn address(net: &str) -> Address {
    Address::without_dad(net.parse().unwrap())
}

fn add_address(memory: &mut FakeKernel, netns: Netns, link: &str, net: &str) -> Result<(), i32> {
    one(memory, netns, Change::AddAddress(name(link), address(net)))
}

fn add_route(memory: &mut FakeKernel, netns: Netns, link: &str, dst: &str, gateway: Option<&str>) -> Result<(), i32> {
    let link = memory.link(netns, &name(link)).unwrap().map_or(99, |link| link.index);
    let (dst, gateway) = (dst.parse().unwrap(), gateway.map(|gateway| gateway.parse().unwrap()));
    let route = Route { link, ..Route::new(dst, gateway) };
    one(memory, netns, Change::AddRoute(route))
}

fn destinations(memory: &mut FakeKernel, netns: Netns, link: &str) -> Vec<String> {
    let index = memory.link(netns, &name(link)).unwrap().unwrap().index;
    let routes = memory.routes(netns, index).unwrap();
    let mut all: Vec<String> = routes.iter().map(|route| route.dst.to_string()).collect();
    all.retain(|dst| dst != "fe80::/64");
    all.sort();
    all
}

fn addresses(memory: &mut FakeKernel, netns: Netns, link: &str) -> Vec<String> {
    let index = memory.link(netns, &name(link)).unwrap().unwrap().index;
    memory.addresses(netns, index).unwrap().iter().map(ToString::to_string).collect()
}

#[test]
fn creating_a_veth_pair_is_atomic() {
    let mut memory = attached();
    let before = memory.snapshot();
    for (spec, errno) in [
        (veth("v0", "eth1"), EEXIST),
        (veth("v1", "eth0"), EEXIST),
        (LinkSpec { master: Some("br9".into()), ..veth("v1", "eth1") }, ENODEV),
        (LinkSpec { master: Some("v0".into()), ..veth("v1", "eth1") }, EOPNOTSUPP),
        (LinkSpec { mac: Some(Mac([1, 0, 0, 0, 0, 0])), ..veth("v1", "eth1") }, EADDRNOTAVAIL),
    ] {
        assert_eq!(memory.create(&spec).unwrap_err().errno, errno, "{spec:?}");
        assert_eq!(before.difference(&memory.snapshot()), [] as [String; 0]);
    }
    let claimed = memory.create(&veth("v1", "eth1")).unwrap();
    let link = memory.link(HOST, &name("v1")).unwrap().unwrap();
    let peer = memory.link(SANDBOX, &name("eth1")).unwrap().unwrap();
    assert_eq!((link.index, link.parent), (claimed.index, claimed.peer_index));
    assert_eq!((peer.index, peer.parent), (claimed.peer_index, claimed.index));
    assert!(link.parent_netns.is_some() && link.up && !peer.up);
    assert_eq!((link.group, peer.group, link.port), (7, 0, Some(PortFlags::default())));
}

#[test]
fn deleting_a_link_deletes_the_links_that_need_it() {
    let mut memory = attached();
    add_address(&mut memory, SANDBOX, "eth0", "10.0.0.2/24").unwrap();
    let mut bridgeless = memory.clone();
    one(&mut bridgeless, HOST, Change::DeleteLink(name("br0"))).unwrap();
    assert_eq!(bridgeless.link(HOST, &name("v0")).unwrap().unwrap().master, 0);

    one(&mut memory, SANDBOX, Change::DeleteLink(name("eth0"))).unwrap();
    assert_eq!(memory.link(HOST, &name("v0")).unwrap(), None);
    assert_eq!(one(&mut memory, HOST, Change::DeleteLink(name("v0"))), Err(ENODEV));
    assert_eq!(memory.sysctl(SANDBOX, "net/ipv4/conf/eth0/arp_notify").unwrap(), None);
    assert_eq!(one(&mut memory, HOST, Change::DeleteLink(name("lo"))), Err(EOPNOTSUPP));
}

#[test]
fn deleting_a_sandbox_deletes_the_other_ends_of_its_veth_pairs() {
    let mut memory = attached();
    let other = memory.add_sandbox();
    memory.create(&veth("v1", "eth0")).unwrap();
    memory.destroy_sandbox();
    assert!(!memory.has_sandbox());
    assert_eq!(memory.link(HOST, &name("v1")).unwrap(), None);
    assert!(memory.link(HOST, &name("v0")).unwrap().is_some());
    let error = memory.link(SANDBOX, &name("lo")).unwrap_err();
    assert!(error.to_string().contains("does not exist any more"), "{error}");
    memory.select_sandbox(Some(other));
    assert!(!memory.has_sandbox(), "it is gone for good");
}

#[test]
fn operstate_depends_on_the_other_end_and_on_ports() {
    let mut memory = attached();
    let state = |memory: &mut FakeKernel, link: &str| memory.link(HOST, &name(link)).unwrap().unwrap().operstate;
    assert_eq!((state(&mut memory, "v0"), state(&mut memory, "br0")), (2, 2));
    up(&mut memory, SANDBOX, "eth0", true);
    assert_eq!((state(&mut memory, "v0"), state(&mut memory, "br0")), (6, 6));
    assert_eq!(memory.wait_up(&name("v0")).unwrap().operstate, 6);
    one(&mut memory, HOST, Change::DisablePort(name("v0"))).unwrap();
    assert_eq!((state(&mut memory, "v0"), state(&mut memory, "br0")), (6, 2));
    assert_eq!(memory.wait_up(&name("v9")).unwrap_err().errno, ENODEV);
}

#[test]
fn ipv4_routes_depend_on_the_link_being_up_and_addresses_do_not() {
    let mut memory = attached();
    add_address(&mut memory, SANDBOX, "eth0", "10.0.0.2/24").unwrap();
    assert_eq!(add_address(&mut memory, SANDBOX, "eth0", "10.0.0.2/24"), Err(EEXIST));
    assert_eq!(add_route(&mut memory, SANDBOX, "eth0", "0.0.0.0/0", Some("10.0.0.1")), Err(ENETUNREACH));
    assert_eq!(add_route(&mut memory, SANDBOX, "eth0", "10.9.0.0/16", None), Err(ENETDOWN));
    up(&mut memory, SANDBOX, "eth0", true);
    assert_eq!(add_route(&mut memory, SANDBOX, "eth0", "0.0.0.0/0", Some("10.7.0.1")), Err(ENETUNREACH));
    assert_eq!(add_route(&mut memory, SANDBOX, "eth9", "10.9.0.0/16", None), Err(ENODEV));
    add_route(&mut memory, SANDBOX, "eth0", "0.0.0.0/0", Some("10.0.0.1")).unwrap();
    assert_eq!(add_route(&mut memory, SANDBOX, "eth0", "0.0.0.0/0", Some("10.0.0.1")), Err(EEXIST));
    add_route(&mut memory, SANDBOX, "eth0", "0.0.0.0/0", Some("10.0.0.254")).unwrap();
    assert_eq!(destinations(&mut memory, SANDBOX, "eth0"), ["0.0.0.0/0", "0.0.0.0/0", "10.0.0.0/24"]);
    up(&mut memory, SANDBOX, "eth0", false);
    assert_eq!(destinations(&mut memory, SANDBOX, "eth0"), [] as [&str; 0]);
    up(&mut memory, SANDBOX, "eth0", true);
    assert_eq!(destinations(&mut memory, SANDBOX, "eth0"), ["10.0.0.0/24"]);
    assert_eq!(addresses(&mut memory, SANDBOX, "eth0"), ["10.0.0.2/24"]);
}

#[test]
fn ipv6_addresses_go_with_the_link_unless_they_are_kept() {
    let mut memory = attached();
    up(&mut memory, SANDBOX, "eth0", true);
    add_address(&mut memory, SANDBOX, "eth0", "fd00::2/64").unwrap();
    assert_eq!(add_address(&mut memory, SANDBOX, "eth0", "fd00::2/48"), Err(EEXIST));
    assert_eq!(add_route(&mut memory, SANDBOX, "eth0", "::/0", Some("fd99::1")), Err(EHOSTUNREACH));
    add_route(&mut memory, SANDBOX, "eth0", "::/0", Some("fd00::1")).unwrap();
    assert_eq!(add_route(&mut memory, SANDBOX, "eth0", "::/0", Some("fd00::1")), Err(EEXIST));
    let mut kept = memory.clone();
    up(&mut memory, SANDBOX, "eth0", false);
    assert_eq!(addresses(&mut memory, SANDBOX, "eth0"), [] as [&str; 0]);

    kept.set_sysctl(SANDBOX, "net/ipv6/conf/eth0/keep_addr_on_down", "1").unwrap();
    up(&mut kept, SANDBOX, "eth0", false);
    up(&mut kept, SANDBOX, "eth0", true);
    assert_eq!(addresses(&mut kept, SANDBOX, "eth0"), ["fd00::2/64"]);
    assert_eq!(destinations(&mut kept, SANDBOX, "eth0"), ["fd00::/64"]);

    kept.set_sysctl(SANDBOX, "net/ipv6/conf/eth0/disable_ipv6", "1").unwrap();
    assert_eq!(addresses(&mut kept, SANDBOX, "eth0"), [] as [&str; 0]);
    assert_eq!(add_address(&mut kept, SANDBOX, "eth0", "fd00::2/64"), Err(EACCES));
}

#[test]
fn route_lookup_finds_local_addresses_and_prefers_the_older_link() {
    let mut memory = attached();
    memory.create(&LinkSpec { name: "br1".into(), ..bridge() }).unwrap();
    let index = |memory: &mut FakeKernel, link: &str| memory.link(HOST, &name(link)).unwrap().unwrap().index;
    let (br0, br1) = (index(&mut memory, "br0"), index(&mut memory, "br1"));
    add_address(&mut memory, HOST, "br1", "10.0.0.1/24").unwrap();
    add_address(&mut memory, HOST, "br0", "10.0.0.1/16").unwrap();
    let found = memory.route_to(HOST, "10.0.0.1".parse().unwrap()).unwrap().unwrap();
    assert_eq!((found.local, found.link), (true, br1));
    let found = memory.route_to(HOST, "10.0.9.1".parse().unwrap()).unwrap().unwrap();
    assert_eq!((found.local, found.link), (false, br0));
    assert_eq!(memory.route_to(HOST, "8.8.8.8".parse().unwrap()).unwrap(), None);
}

#[test]
fn changes_after_a_refused_one_are_made() {
    let mut memory = attached();
    let changes = [
        Change::AddAddress(name("eth9"), address("10.0.0.2/24")),
        Change::Port(name("eth0"), PortFlags::default()),
        Change::AddAddress(name("eth0"), address("10.0.0.2/24")),
    ];
    let answers: Vec<i32> =
        memory.apply(SANDBOX, &changes).into_iter().map(|answer| answer.err().map_or(0, |error| error.errno)).collect();
    assert_eq!(answers, [ENODEV, EOPNOTSUPP, 0]);
}

#[test]
fn each_link_has_its_own_sysctls() {
    let mut memory = attached();
    memory.set_sysctl(HOST, "net/ipv4/ip_forward", "1").unwrap();
    assert_eq!(memory.sysctl(HOST, "net/ipv4/conf/v0/forwarding").unwrap().as_deref(), Some("1"));
    assert_eq!(memory.sysctl(SANDBOX, "net/ipv4/ip_forward").unwrap().as_deref(), Some("0"));
    assert_eq!(memory.set_sysctl(HOST, "net/ipv6/conf/v9/accept_ra", "0").unwrap_err().errno, ENOENT);
    one(&mut memory, SANDBOX, Change::ArpNotify(name("eth0"), true)).unwrap();
    assert_eq!(memory.sysctl(SANDBOX, "net/ipv4/conf/eth0/arp_notify").unwrap().as_deref(), Some("1"));
}

#[test]
fn shared_firewall_rules_stay_until_they_are_removed() {
    let mut memory = FakeKernel::new();
    let masquerade = |number: u8| Intent::Masquerade {
        device: "br0".into(),
        address: format!("10.0.0.{number}/24").parse().unwrap(),
        outbound: None,
        backend: Backend::Nftables,
    };
    let check = Intent::SpoofCheck { port: "v0".into(), mac: Mac([2, 0, 0, 0, 0, 1]) };
    let (one, two) = (AttachmentId::new("web", "one", "eth0"), AttachmentId::new("web", "two", "eth0"));
    let error = memory.firewall().install(&one, &[masquerade(2)]).expect_err("without the lock");
    assert!(error.to_string().contains("does not hold the host lock"), "{error}");
    memory.acquire_host_lock(LockMode::Shared).unwrap();
    memory.firewall().install(&one, &[masquerade(2), check.clone()]).unwrap();
    memory.firewall().install(&two, &[masquerade(3)]).unwrap();
    let error = memory.firewall().remove_shared("web").expect_err("the lock is shared");
    assert!(error.to_string().contains("the host lock exclusively"), "{error}");
    memory.release_host_lock();
    memory.firewall().remove(PluginRules::Driver, &one, Some(&[])).unwrap();
    assert_eq!(memory.firewall().compare(&one, std::slice::from_ref(&check)).unwrap(), [] as [String; 0]);
    memory.firewall().remove(PluginRules::Driver, &one, None).unwrap();
    assert_eq!(memory.firewall().compare(&one, &[check]).unwrap().len(), 1);
    assert_eq!(memory.firewall().compare(&two, &[masquerade(3)]).unwrap(), [] as [String; 0]);
    memory.acquire_host_lock(LockMode::Exclusive).unwrap();
    memory.firewall().remove_shared("other").unwrap();
    assert!(!memory.firewall_state().is_empty());
    memory.firewall().remove_shared("web").unwrap();
    assert!(memory.firewall_state().is_empty());
}

#[test]
fn snapshots_do_not_depend_on_indexes_and_random_mac_addresses() {
    let mut one_life = FakeKernel::new();
    one_life.create(&bridge()).unwrap();
    one_life.create(&veth("v0", "eth0")).unwrap();
    let mut many_lives = one_life.clone();
    for _ in 0..3 {
        one(&mut many_lives, HOST, Change::DeleteLink(name("v0"))).unwrap();
        many_lives.create(&veth("v0", "eth0")).unwrap();
    }
    assert_eq!(one_life.snapshot(), many_lives.snapshot());
    up(&mut many_lives, SANDBOX, "eth0", true);
    let difference = one_life.snapshot().difference(&many_lives.snapshot());
    assert!(difference.iter().any(|line| line.starts_with("+ sandbox1 link eth0") && line.contains(" up ")));
}

#[test]
fn a_fault_affects_one_call_and_a_kill_all_later_ones() {
    let run = |fault| {
        let faults = Faults::new(fault);
        let mut kernel = FaultyKernel::new(FakeKernel::new(), faults.clone());
        let errors = [
            kernel.create(&bridge()).err(),
            kernel.create(&veth("v0", "eth0")).err(),
            kernel.apply(HOST, &[Change::DeleteLink(name("v0"))]).remove(0).err(),
        ];
        let errors = errors.map(|error| error.map_or(0, |error| error.errno));
        let there = ["br0", "v0"].map(|link| kernel.inner_mut().link(HOST, &name(link)).unwrap().is_some());
        assert_eq!(faults.calls().len(), 3);
        (errors, there, faults.failed().map(|call| call.number))
    };
    assert_eq!(run(Fault::Never), ([0, 0, 0], [true, false], None));
    assert_eq!(run(Fault::Refused { call: 3, errno: EBUSY }), ([0, 0, EBUSY], [true, true], Some(3)));
    assert_eq!(run(Fault::AnswerLost { call: 2, errno: EBUSY }), ([0, EBUSY, 0], [true, false], Some(2)));
    assert_eq!(run(Fault::KilledBefore { call: 2 }), ([0, EIO, EIO], [true, false], Some(2)));
    assert_eq!(run(Fault::KilledAfter { call: 2 }), ([0, EIO, EIO], [true, true], Some(2)));
}

#[test]
fn a_port_has_the_default_vlan_and_those_that_were_added() {
    let index = |memory: &mut FakeKernel| memory.link(HOST, &name("v0")).unwrap().unwrap().index;
    let vlans = |memory: &mut FakeKernel| -> Vec<String> {
        let index = index(memory);
        memory.vlans(HOST, index).unwrap().iter().map(ToString::to_string).collect()
    };
    let range = |first, last, native| VlanRange { first, last, native };
    let mut memory = attached();
    let port = index(&mut memory);
    assert_eq!(memory.vlans(HOST, port).map_err(|error| error.errno), Err(EOPNOTSUPP));
    assert_eq!(one(&mut memory, HOST, Change::AddVlan(name("v0"), range(7, 7, true))), Err(EOPNOTSUPP));

    memory = FakeKernel::new().with_vlan_filtering();
    memory.create(&bridge()).unwrap();
    memory.create(&veth("v0", "eth0")).unwrap();
    assert_eq!(vlans(&mut memory), ["VLAN 1 untagged"]);
    one(&mut memory, HOST, Change::AddVlan(name("v0"), range(7, 7, true))).unwrap();
    one(&mut memory, HOST, Change::AddVlan(name("v0"), range(8, 9, false))).unwrap();
    assert_eq!(
        vlans(&mut memory),
        ["VLAN 1 untagged on the way out", "VLAN 7 untagged", "VLAN 8 tagged", "VLAN 9 tagged"]
    );
    one(&mut memory, HOST, Change::DeleteVlan(name("v0"), range(1, 8, false))).unwrap();
    one(&mut memory, HOST, Change::DeleteVlan(name("v0"), range(8, 8, false))).unwrap();
    assert_eq!(vlans(&mut memory), ["VLAN 9 tagged"]);
    let bridge = memory.link(HOST, &name("br0")).unwrap().unwrap().index;
    assert_eq!(memory.vlans(HOST, bridge).map_err(|error| error.errno), Err(EINVAL));
}
