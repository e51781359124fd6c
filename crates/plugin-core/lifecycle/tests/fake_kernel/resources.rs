//! Each kind of resource: ADD creates it, and CHECK reports what another program has changed.

use fake_kernel::FakeKernel;
use model::{
    Change, Family, Kernel, KernelNames, LinkName, LinkSpec, Mac, Neighbour, Netns, PortFlags, PortVlan, Resource,
    Route, SharedResource, Sysctl, VlanRange,
};

use crate::described::{Described, SANDBOX, bridge, eth0};
use crate::{add_address, add_card, add_default_route, change, change_in, name};

/// Attaches eth0 to a bridge network with these resources. The bridge has one more port, `extra`. CHECK must succeed
/// after ADD, and report `difference` after the changes of another program.
fn assert_reported(
    shared: Vec<SharedResource>,
    own: Vec<Resource>,
    (netns, changes): (Netns, Vec<Change>),
    difference: &str,
) {
    let mut driver = Described::bridge();
    driver.addresses = vec!["10.1.0.2/24"];
    let extra = LinkSpec { master: Some("cni0".into()), ..LinkSpec::new("extra", model::LinkKind::Dummy) };
    driver.network.resources.push(SharedResource::Link(extra));
    driver.network.resources.extend(shared);
    driver.join.endpoint.extend(own);
    let mut memory = FakeKernel::new().with_vlan_filtering();
    let result = driver.add(&mut memory).unwrap();
    driver.check(&memory, Some(&result)).unwrap_or_else(|error| panic!("{difference}: {error}"));
    changes.into_iter().for_each(|one| change_in(&mut memory, netns, one));
    match driver.check(&memory, Some(&result)) {
        Ok(()) => assert_eq!(difference, ""),
        Err(error) => assert_eq!(error.msg, difference),
    }
}

#[test]
fn check_reports_changed_flags_of_bridge_ports() {
    let port = eth0().host_link();
    let (hairpin, none) = (PortFlags { hairpin: true, ..PortFlags::default() }, PortFlags::default());
    let reset = |link: &str| (Netns::Host, vec![Change::Port(name(link), none)]);
    assert_reported(
        vec![SharedResource::Port { link: "extra".into(), flags: hairpin }],
        vec![],
        reset("extra"),
        &format!("bridge port extra on the host has {none}; wanted: {hairpin}"),
    );
    assert_reported(
        vec![],
        vec![Resource::IsolatedPort { link: port.clone() }],
        (Netns::Host, vec![Change::Port(name(&port), hairpin)]),
        &format!("bridge port {port} on the host is not isolated"),
    );
}

#[test]
fn check_reports_additional_and_missing_vlans() {
    let port = eth0().host_link();
    let vlan = |id| VlanRange { first: id, last: id, native: false };
    let own = |keep_default| vec![Resource::Vlans { link: port.clone(), vlans: vec![vlan(5)], keep_default }];
    let one_more = || Change::AddVlan(name(&port), vlan(7));
    let seven = PortVlan { id: 7, pvid: false, untagged: false };
    let difference = format!("bridge port {port} on the host has {seven}, which is not in the network configuration");
    assert_reported(vec![], own(false), (Netns::Host, vec![one_more()]), &difference);
    assert_reported(vec![], own(true), (Netns::Host, vec![one_more()]), "");
    // A port without alias is from the reference plugin.
    assert_reported(vec![], own(false), (Netns::Host, vec![one_more(), Change::Alias(name(&port), String::new())]), "");
    assert_reported(
        vec![SharedResource::Vlans { link: "extra".into(), vlans: vec![vlan(5)], keep_default: false }],
        vec![],
        (Netns::Host, vec![Change::DeleteVlan(name("extra"), vlan(5))]),
        "bridge port extra on the host lacks VLAN 5 tagged",
    );
}

#[test]
fn check_reports_links_that_are_down() {
    let down = |netns, link: &str| (netns, vec![Change::Up(name(link), false)]);
    let up = SharedResource::Up { link: "extra".into() };
    assert_reported(vec![up], vec![], down(Netns::Host, "extra"), "link extra on the host is down");
    assert_reported(vec![], vec![], down(Netns::Sandbox, "eth0"), "link eth0 in the sandbox is down");
}

/// Another route has the same destination, and one the same gateway.
#[test]
fn check_reports_missing_routes() {
    let route = |dst: &str, gateway: &str, priority| {
        let gateway = Some(gateway.parse().unwrap());
        Route { link: 2, priority, table: Some(254), ..Route::new(dst.parse().unwrap(), gateway) }
    };
    let wanted = route("10.9.0.0/16", "10.1.0.1", 5);
    let own = Resource::Route { netns: Netns::Sandbox, link: "eth0".into(), route: wanted.clone() };
    let changes = vec![
        Change::DeleteRoute(wanted),
        Change::AddRoute(route("10.9.0.0/16", "10.1.0.9", 5)),
        Change::AddRoute(route("10.8.0.0/16", "10.1.0.1", 5)),
        Change::AddRoute(route("10.9.0.0/16", "10.1.0.1", 6)),
    ];
    let difference = "route 10.9.0.0/16 via 10.1.0.1 on eth0 in the sandbox is missing";
    assert_reported(vec![], vec![own], (Netns::Sandbox, changes), difference);
    // Without a metric, a route with any metric will do.
    let any = route("10.9.0.0/16", "10.1.0.1", 0);
    let own = Resource::Route { netns: Netns::Sandbox, link: "eth0".into(), route: any.clone() };
    let changes = vec![Change::DeleteRoute(any), Change::AddRoute(route("10.9.0.0/16", "10.1.0.1", 6))];
    assert_reported(vec![], vec![own], (Netns::Sandbox, changes), "");
}

#[test]
fn check_reports_missing_neighbours() {
    let neighbour = Neighbour { ip: "10.1.0.7".parse().unwrap(), mac: Mac([2, 0, 0, 0, 0, 7]) };
    assert_reported(
        vec![SharedResource::Neighbours { link: "extra".into(), entries: vec![neighbour] }],
        vec![],
        (Netns::Host, vec![Change::DeleteNeighbour(name("extra"), neighbour)]),
        "neighbour 10.1.0.7 (MAC address 02:00:00:00:00:07) on the host's interface extra is missing",
    );
}

#[test]
fn check_reports_changed_sysctls() {
    let key = "net/ipv4/conf/all/arp_ignore";
    let mut driver = Described::default();
    driver.network.resources = vec![SharedResource::Sysctl(Sysctl::optional(Netns::Host, key, "1"))];
    let mut memory = FakeKernel::new();
    let result = driver.add(&mut memory).unwrap();
    driver.check(&memory, Some(&result)).unwrap();
    memory.set_sysctl(Netns::Host, key, "2").unwrap();
    let error = driver.check(&memory, Some(&result)).unwrap_err();
    assert_eq!(error.msg, format!("sysctl {key} on the host is 2, not 1"));
}

/// The values of `accept_ra` on four links after an ADD that has enabled IPv6 forwarding: two network cards, a bridge
/// of another program and its port. All had 1 before, except the second card.
fn accept_ra_after_add(prepare: impl FnOnce(&mut FakeKernel, [u32; 2])) -> [String; 4] {
    let mut driver = Described::bridge();
    driver.network.resources.push(SharedResource::IpForwarding { family: Family::V6 });
    let mut memory = FakeKernel::new();
    let cards = [add_card(&mut memory, "up0", 1), add_card(&mut memory, "up1", 2)];
    memory.create(&bridge("br0")).unwrap();
    memory.create(&LinkSpec { master: Some("br0".into()), ..LinkSpec::new("port", model::LinkKind::Dummy) }).unwrap();
    let key = |link: &str| format!("net/ipv6/conf/{link}/accept_ra");
    memory.set_sysctl(Netns::Host, &key("up1"), "0").unwrap();
    prepare(&mut memory, cards);
    driver.add(&mut memory).unwrap();
    assert_eq!(memory.sysctl(Netns::Host, &key("default")).unwrap().as_deref(), Some("1"));
    ["up0", "up1", "br0", "port"].map(|link| memory.sysctl(Netns::Host, &key(link)).unwrap().unwrap())
}

/// With forwarding, the kernel ignores router advertisements, unless `accept_ra` is 2. It is 0 if another program
/// handles them.
#[test]
fn the_host_still_accepts_router_advertisements_when_forwarding_is_enabled() {
    let advertise = |memory: &mut FakeKernel, card| {
        memory.receive_router_advertisement(card, "fe80::1".parse().unwrap());
    };
    // At boot, a container may start before the first advertisement.
    assert_eq!(accept_ra_after_add(|_, _| {}), ["2", "0", "1", "1"]);
    assert_eq!(accept_ra_after_add(|memory, [up0, _]| advertise(memory, up0)), ["2", "0", "1", "1"]);
    assert_eq!(accept_ra_after_add(|memory, [_, up1]| advertise(memory, up1)), ["2", "0", "1", "1"]);
    let add_ipv4_route = |memory: &mut FakeKernel, link, address: &str| {
        add_address(memory, link, address);
        add_default_route(memory, link, "192.0.2.1");
    };
    assert_eq!(
        accept_ra_after_add(|memory, [up0, _]| add_ipv4_route(memory, up0, "192.0.2.9/24")),
        ["2", "0", "1", "1"]
    );
    assert_eq!(
        accept_ra_after_add(|memory, [_, up1]| add_ipv4_route(memory, up1, "192.0.2.9/24")),
        ["1", "0", "1", "1"]
    );
    // The LAN is connected to a bridge.
    let on_bridge = accept_ra_after_add(|memory, _| {
        let br0 = memory.link(Netns::Host, &name("br0")).unwrap().unwrap().index;
        add_ipv4_route(memory, br0, "192.0.2.9/24");
    });
    assert_eq!(on_bridge, ["1", "0", "2", "1"]);
}

/// The metric of a route to an endpoint identifies the endpoint.
#[test]
fn del_and_gc_delete_the_hosts_routes_to_endpoints_that_are_gone() {
    let kind =
        model::LinkKind::Macvlan { mode: model::MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    let mut driver = Described::on_parent(kind);
    driver.network.access_link = Some("up0".into());
    let mut memory = FakeKernel::new();
    let link = add_card(&mut memory, "up0", 1);
    let attachments = ["a", "b", "c"].map(|container| model::AttachmentId::new("web", container, "eth0"));
    let metrics = [attachments[0].route_metric(), attachments[1].route_metric(), attachments[2].route_metric(), 7];
    let sandboxes = attachments.clone().map(|attachment| {
        let sandbox = memory.add_sandbox();
        driver.add_as(&attachment, &mut memory).unwrap();
        sandbox
    });
    for priority in metrics {
        change(
            &mut memory,
            Change::AddRoute(Route { link, priority, ..Route::new("10.1.0.0/24".parse().unwrap(), None) }),
        );
    }
    let left = |memory: &mut FakeKernel| {
        let routes = memory.routes(Netns::Host, link).unwrap();
        let routes = metrics.map(|metric| routes.iter().any(|route| route.priority == metric));
        let links = sandboxes.map(|sandbox| {
            memory.select_sandbox(Some(sandbox));
            memory.link(Netns::Sandbox, &LinkName::Name("eth0".into())).unwrap().is_some()
        });
        (routes, links)
    };
    memory.select_sandbox(None);
    driver.del(&mut memory, &attachments[0], None);
    assert_eq!(left(&mut memory), ([false, true, true, true], [false, true, true]));
    let valid = [attachments[1].clone()];
    lifecycle::Verbs::new(&driver, None).gc(&mut memory, "db", &[]).unwrap();
    assert_eq!(left(&mut memory).1, [false, true, true]);
    lifecycle::Verbs::new(&driver, None).gc(&mut memory, "web", &valid).unwrap();
    assert_eq!(left(&mut memory).1, [false, true, false]);
}

/// ADD refuses such a link, too.
#[test]
fn repair_does_not_take_a_link_away_from_another_network() {
    let mut driver = Described::bridge();
    driver.network.lifetime = model::LinkLifetime::UntilLastEndpoint;
    let tunnel = LinkSpec { master: Some("cni0".into()), ..LinkSpec::new("tunnel", model::LinkKind::Dummy) };
    driver.network.resources.push(SharedResource::Link(tunnel));
    let mut memory = FakeKernel::new();
    let result = driver.add(&mut memory).unwrap();
    let other_bridge = memory.create(&bridge("cni1")).unwrap().index;
    change(&mut memory, Change::Master(name("tunnel"), other_bridge));
    change(&mut memory, Change::Alias(name("tunnel"), model::network_alias("db")));

    let verbs = lifecycle::Verbs::new(&driver, Some(&driver));
    let error = verbs.repair(&mut memory, &eth0(), SANDBOX, Some(&result)).unwrap_err();
    assert!(error.msg.contains("belongs to another network"), "{error}");
    assert_eq!(memory.link(Netns::Host, &name("tunnel")).unwrap().unwrap().master, other_bridge);
}
