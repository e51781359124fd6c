//! Tests that CHECK reports every change that another program makes to the VXLAN device, its bridge port and its
//! entries.

use driver_tests::{CONTAINER, DelInput, Failures, Tamper, link_named, test_hosts};
use fake_kernel::Fault;
use model::{
    Address, Change, FdbEntry, Kernel, KernelNames, LinkKind, LinkName, LinkSpec, Mac, Neighbour, Netns, PortFlags,
    Vxlan,
};

use super::{OverlaySetup, TestHost};

/// The name of the VXLAN device.
fn device(host: &TestHost) -> String {
    if host.conf_contains("\"vni\": 7") { "vx7".into() } else { "vx42".into() }
}

/// Replaces the VXLAN device by one with other attributes.
fn replace_vxlan(host: &mut TestHost, change: fn(&mut Vxlan)) -> bool {
    let device = device(host);
    let old = host.kernel.link(Netns::Host, &link_named(&device)).unwrap().unwrap();
    let LinkKind::Vxlan(mut vxlan) = old.kind else { panic!("{device} is no VXLAN device") };
    change(&mut vxlan);
    let master = host.kernel.link(Netns::Host, &LinkName::Index(old.master)).unwrap().map(|master| master.name);
    let (mtu, up) = (Some(old.mtu), true);
    let spec = LinkSpec { mtu, up, master, ..LinkSpec::new(&device, LinkKind::Vxlan(vxlan)) };
    host.change(Netns::Host, Change::DeleteLink(link_named(&device))) && host.kernel.create(&spec).is_ok()
}

fn flood_to(peer: &str) -> FdbEntry {
    FdbEntry::flood_to(peer.parse().unwrap())
}

/// The MAC address of a container on another host, in the case "fdb".
const REMOTE_MAC: Mac = Mac([2, 0, 0, 0, 9, 1]);

const TAMPERS: &[Tamper<OverlaySetup>] = &[
    Tamper {
        name: "the VXLAN device is deleted",
        apply: |host, _| host.change(Netns::Host, Change::DeleteLink(link_named(&device(host)))),
        error: "vxlan vx",
    },
    Tamper {
        name: "the VXLAN device is down",
        apply: |host, _| host.change(Netns::Host, Change::Up(link_named(&device(host)), false)),
        error: "is down",
    },
    Tamper {
        name: "the route of last resort is deleted",
        apply: |host, _| {
            let routes = host.kernel.routes(Netns::Host, 0).unwrap();
            routes.into_iter().next().is_some_and(|route| host.change(Netns::Host, Change::DeleteRoute(route)))
        },
        error: "route unreachable fd63:6e6d::/64",
    },
    Tamper {
        name: "the VXLAN device has another VNI",
        apply: |host, _| replace_vxlan(host, |vxlan| vxlan.vni = 4711),
        error: "has VNI 4711, not ",
    },
    Tamper {
        name: "the VXLAN device has another port",
        apply: |host, _| replace_vxlan(host, |vxlan| vxlan.port = 4790),
        error: "has UDP port 4790, not ",
    },
    Tamper {
        name: "the VXLAN device has another local address",
        apply: |host, _| {
            !host.conf_contains("2001:db8::1")
                && replace_vxlan(host, |vxlan| vxlan.local = "192.0.2.77".parse().unwrap())
        },
        error: "has local address 192.0.2.77, not ",
    },
    Tamper {
        name: "learning of the VXLAN device is switched",
        apply: |host, _| replace_vxlan(host, |vxlan| vxlan.learning ^= true),
        error: "has learning ",
    },
    Tamper {
        name: "the VXLAN device is not bound to the underlay",
        apply: |host, _| host.conf_contains("\"underlay\": \"up0\"") && replace_vxlan(host, |vxlan| vxlan.underlay = 0),
        error: "has the underlay interface with index 0, not ",
    },
    Tamper {
        name: "the VXLAN device has no multicast group",
        apply: |host, _| host.conf_contains("group") && replace_vxlan(host, |vxlan| vxlan.group = None),
        error: "has group none, not 239.1.1.1",
    },
    Tamper {
        name: "the VXLAN device has another MTU",
        apply: |host, _| host.change(Netns::Host, Change::Mtu(link_named(&device(host)), 1280)),
        error: "has MTU 1280, not ",
    },
    Tamper {
        name: "the flags of the bridge port are reset",
        apply: |host, _| {
            (host.conf_contains("fdb") || host.conf_contains("icc") || host.conf_contains("portIsolation"))
                && host.change(Netns::Host, Change::Port(link_named(&device(host)), PortFlags::default()))
        },
        error: "bridge port vx",
    },
    Tamper {
        name: "the entry for a peer is deleted",
        apply: |host, _| {
            host.conf_contains("\"peers\": [\"192.0.2.")
                && host.change(Netns::Host, Change::DeleteFdb(link_named(&device(host)), flood_to("192.0.2.2")))
        },
        error: "forwarding entry 00:00:00:00:00:00 dst 192.0.2.2 of vx",
    },
    Tamper {
        name: "the entry for a container is deleted from the VXLAN device",
        apply: |host, _| {
            let entry = FdbEntry { mac: REMOTE_MAC, vtep: Some("192.0.2.2".parse().unwrap()) };
            host.change(Netns::Host, Change::DeleteFdb(link_named(&device(host)), entry))
        },
        error: "forwarding entry 02:00:00:00:09:01 dst 192.0.2.2 of vx42",
    },
    Tamper {
        name: "the entry for a container is deleted from the bridge",
        apply: |host, _| {
            host.change(
                Netns::Host,
                Change::DeleteFdb(link_named(&device(host)), FdbEntry { mac: REMOTE_MAC, vtep: None }),
            )
        },
        error: "forwarding entry 02:00:00:00:09:01 master of vx42",
    },
    Tamper {
        name: "a neighbour entry is deleted",
        apply: |host, _| {
            let neighbour = Neighbour { ip: "10.1.0.91".parse().unwrap(), mac: REMOTE_MAC };
            host.conf_contains("neighbours")
                && host.change(Netns::Host, Change::DeleteNeighbour(link_named("ov42"), neighbour))
        },
        error: "neighbour 10.1.0.91 (MAC address 02:00:00:00:09:01) on the host's interface ov42",
    },
    Tamper {
        name: "the forwarding entry of the container is deleted",
        apply: |host, _| {
            let port = driver_tests::attachment(CONTAINER).host_link();
            let entry = FdbEntry { mac: Mac::of_ip("10.1.0.2".parse().unwrap()), vtep: None };
            host.change(Netns::Host, Change::DeleteFdb(link_named(&port), entry))
        },
        error: "forwarding entry for 02:42:0a:01:00:02 on bridge port veth",
    },
    Tamper {
        name: "the neighbour entries of the containers are deleted",
        apply: |host, _| {
            let Some(bridge) = host.kernel.link(Netns::Host, &link_named("ov42")).unwrap() else { return false };
            let mut neighbours = host.kernel.neighbours(Netns::Host, bridge.index).unwrap();
            neighbours.retain(|neighbour| neighbour.mac.0.starts_with(&[0x02, 0x42]));
            let delete = |neighbour| host.change(Netns::Host, Change::DeleteNeighbour(link_named("ov42"), neighbour));
            !neighbours.is_empty() && neighbours.into_iter().all(delete)
        },
        error: "neighbour 10.1.0.",
    },
    Tamper {
        name: "the gateway has another MAC",
        apply: |host, _| {
            host.conf_contains("Gateway") && {
                let bridge = if host.conf_contains("br-blue") { "br-blue" } else { "ov42" };
                host.change(Netns::Host, Change::Mac(link_named(bridge), Mac([2, 9, 9, 9, 9, 9])))
            }
        },
        error: "has MAC 02:09:09:09:09:09, not 02:76:",
    },
    Tamper {
        name: "the rule that isolates overlays is deleted",
        apply: |host, _| {
            let device = if host.conf_contains("br-blue") { "br-blue" } else { "ov42" };
            let intent = model::Intent::SeparateOverlays { device: device.into() };
            host.kernel.firewall_state_mut().tamper(&driver_tests::attachment(CONTAINER), &intent)
        },
        error: "from other overlays is missing",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &[
    "the VXLAN device has another VNI",
    "the VXLAN device has another port",
    "the VXLAN device has another local address",
    "learning of the VXLAN device is switched",
    "the VXLAN device is not bound to the underlay",
    "the VXLAN device has no multicast group",
]);

#[test]
fn the_next_add_repairs_the_vxlan_device() {
    let mut failures = Failures::default();
    for (case, mut host) in test_hosts::<OverlaySetup>() {
        let Some(result) = failures.expect_ok(&case, host.add(CONTAINER, Fault::Never).result) else { continue };
        let device = device(&host);
        let index = host.kernel.link(Netns::Host, &link_named(&device)).unwrap().unwrap().index;
        for entry in host.kernel.fdb(Netns::Host, index).unwrap() {
            assert!(host.change(Netns::Host, Change::DeleteFdb(link_named(&device), entry)));
        }
        host.change(Netns::Host, Change::Up(link_named(&device), false));
        host.add_sandbox("two");
        failures.expect_ok(&format!("{case}: ADD of another container"), host.add("two", Fault::Never).result);
        failures.expect_ok(&format!("{case}: CHECK after that"), host.check(CONTAINER, &result));
    }
    failures.assert_none();
}

#[test]
fn del_works_after_the_underlay_has_lost_its_address() {
    let mut failures = Failures::default();
    for (case, before) in test_hosts::<OverlaySetup>() {
        let mut host = before.clone();
        let Some(result) = failures.expect_ok(&case, host.add(CONTAINER, Fault::Never).result) else { continue };
        for net in ["192.0.2.1/24", "2001:db8::1/64"] {
            let address = Address::without_dad(net.parse().unwrap());
            assert!(host.change(Netns::Host, Change::DeleteAddress(link_named("up0"), address)));
        }
        let input = DelInput { netns: true, prev_result: Some(&result) };
        failures.expect_ok(&format!("{case}: DEL"), host.del(CONTAINER, input, Fault::Never).result);
        let is_uplink = |line: &&String| line.contains("up0");
        let left: Vec<String> = host.removable_state().iter().filter(|line| !is_uplink(line)).cloned().collect();
        let wanted: Vec<String> = before.removable_state().iter().filter(|line| !is_uplink(line)).cloned().collect();
        if !case.contains("neighbour") {
            failures.expect_same_state(&case, &wanted, &left);
        }
    }
    failures.assert_none();
}
