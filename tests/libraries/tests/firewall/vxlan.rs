//! The hosts from which VXLAN packets are accepted.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use model::{AttachmentId, ControlPlane, Firewall, Intent, VxlanSenders};
use netfilter::HostFirewall;

use crate::namespace::{in_namespace, ruleset, run};

/// Nothing is left of any overlay.
#[track_caller]
fn assert_empty() {
    let listed = ruleset();
    assert!(listed.contains("set vxlan_overlays") && !listed.contains("elements"), "{listed}");
    assert!(!listed.contains("4789"), "{listed}");
}

fn first_endpoint(network: &str) -> AttachmentId {
    AttachmentId::new(network, "c1", "eth0")
}

fn from(hosts: &[&str]) -> [Intent; 1] {
    let hosts: Vec<IpAddr> = hosts.iter().map(|host| host.parse().unwrap()).collect();
    [Intent::Vxlan { port: 4789, vni: 42, from: VxlanSenders::Hosts { hosts, device: Some("eth1".into()) } }]
}

#[test]
fn add_updates_the_hosts_of_an_overlay() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let one = from(&["192.0.2.2", "2001:db8::2"]);
        firewall.install(&first_endpoint("blue"), &one).unwrap();
        let first = ruleset();
        for element in ["{ 192.0.2.2 }", "{ 2001:db8::2 }", "{ \"eth1\" }", "{ 4789 . 0x0000002a comment"] {
            assert!(first.contains(element), "{element} in {first}");
        }
        firewall.install(&first_endpoint("blue"), &one).unwrap();
        assert_eq!(ruleset(), first);
        let other = from(&["192.0.2.2", "192.0.2.3"]);
        firewall.install(&first_endpoint("blue"), &other).unwrap();
        let second = ruleset();
        assert!(second.contains("192.0.2.3") && !second.contains("2001:db8::2"), "{second}");
        assert_eq!(firewall.compare(&first_endpoint("blue"), &other).unwrap(), Vec::<String>::new());
        run("nft delete element inet cnm vxlan_4789_42_hosts4 '{ 192.0.2.3 }'");
        let differences = firewall.compare(&first_endpoint("blue"), &other).unwrap();
        assert_eq!(differences, ["element 192.0.2.3 of set vxlan_4789_42_hosts4 of table inet cnm is missing"]);
        run("nft add element inet cnm vxlan_4789_42_hosts4 '{ 192.0.2.3 }'");
        assert_eq!(ruleset(), second);
        for chain in ["vxlan-prerouting", "vxlan-overlays", "vxlan-4789-42"] {
            run(&format!("nft flush chain inet cnm {chain}"));
            let differences = firewall.compare(&first_endpoint("blue"), &other).unwrap();
            assert_eq!(differences, [format!("chain {chain} of table inet cnm has lost rules")]);
            firewall.install(&first_endpoint("blue"), &other).unwrap();
            assert_eq!(ruleset(), second);
        }
        firewall.remove_shared("blue").unwrap();
        assert_empty();
    });
}

#[test]
fn an_overlay_can_have_more_hosts_than_one_transaction_takes() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let hosts: Vec<String> =
            (0..1000).map(|number| format!("10.0.{}.{}", number / 250, number % 250 + 1)).collect();
        let hosts = from(&hosts.iter().map(String::as_str).collect::<Vec<_>>());
        firewall.install(&first_endpoint("blue"), &hosts).unwrap();
        assert_eq!(firewall.compare(&first_endpoint("blue"), &hosts).unwrap(), Vec::<String>::new());
        assert_eq!(ruleset().matches("10.0.").count(), 1000);
        firewall.remove_shared("blue").unwrap();
        assert_empty();
    });
}

#[test]
fn an_overlay_with_the_vni_of_another_one_is_an_error() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("blue"), &from(&["192.0.2.2"])).unwrap();
        let before = ruleset();
        let error = firewall.install(&first_endpoint("red"), &from(&["192.0.2.3"])).unwrap_err().to_string();
        assert!(error.contains("vni 42 at UDP port 4789") && error.contains("net: blue"), "{error}");
        assert_eq!(ruleset(), before);
    });
}

/// Returns the overlay `blue`, whose hosts a control plane finds.
fn dynamic() -> [Intent; 1] {
    [Intent::Vxlan {
        port: 4789,
        vni: 42,
        from: VxlanSenders::Dynamic { control_plane: ControlPlane::Evpn, devices: vec!["eth1".into()] },
    }]
}

fn hosts(texts: &[&str]) -> Vec<IpAddr> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

#[test]
fn the_agent_replaces_the_interface_by_hosts_and_add_keeps_them() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let attachment = first_endpoint("blue");
        firewall.install(&attachment, &dynamic()).unwrap();
        let devices = || run("nft list set inet cnm vxlan_4789_42_devices");
        assert!(devices().contains("eth1"), "{}", devices());

        assert_eq!(firewall.overlays_of_other_control_planes().unwrap(), [42]);

        firewall.set_vxlan_hosts("blue", 4789, 42, &hosts(&["192.0.2.2", "2001:db8::2"])).unwrap();
        let first = ruleset();
        assert!(!devices().contains("eth1"), "{first}");
        assert!(first.contains("{ 192.0.2.2 }") && first.contains("{ 2001:db8::2 }"), "{first}");
        firewall.install(&AttachmentId::new("blue", "c2", "eth0"), &dynamic()).unwrap();
        assert_eq!(ruleset(), first);
        assert_eq!(firewall.compare(&attachment, &dynamic()).unwrap(), Vec::<String>::new());

        let many: Vec<IpAddr> =
            (0..1000_u32).map(|number| IpAddr::from((0x0a00_0001 + number).to_be_bytes())).collect();
        firewall.set_vxlan_hosts("blue", 4789, 42, &many).unwrap();
        assert_eq!(ruleset().matches("10.0.").count(), 1000);
        assert!(!ruleset().contains("192.0.2.2"));
        firewall.remove_shared("blue").unwrap();
        assert_empty();
    });
}

/// `overlay-agent` has no interfaces to accept, because it finds the hosts itself.
#[test]
fn only_overlays_of_other_control_planes_are_listed() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("blue"), &dynamic()).unwrap();
        let from = VxlanSenders::Dynamic { control_plane: ControlPlane::OverlayAgent, devices: Vec::new() };
        let by_agent = Intent::Vxlan { port: 4789, vni: 43, from };
        firewall.install(&first_endpoint("red"), &[by_agent]).unwrap();
        let hosts = VxlanSenders::Hosts { hosts: hosts(&["192.0.2.2"]), device: None };
        firewall.install(&first_endpoint("green"), &[Intent::Vxlan { port: 4789, vni: 44, from: hosts }]).unwrap();
        assert_eq!(firewall.overlays_of_other_control_planes().unwrap(), [42]);
    });
}

#[test]
fn the_agent_adds_no_hosts_to_deleted_overlays_and_to_those_with_a_list() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("blue"), &from(&["192.0.2.2"])).unwrap();
        let listed = ruleset();
        firewall.set_vxlan_hosts("blue", 4789, 42, &hosts(&["192.0.2.9"])).unwrap();
        assert_eq!(ruleset(), listed);
        firewall.remove_shared("blue").unwrap();
        firewall.set_vxlan_hosts("blue", 4789, 42, &hosts(&["192.0.2.9"])).unwrap();
        assert_empty();
    });
}

#[test]
fn check_notices_that_a_dynamic_overlay_accepts_every_sender() {
    in_namespace(|| {
        let mut firewall = HostFirewall::new(linux::is_own_address);
        firewall.install(&first_endpoint("blue"), &dynamic()).unwrap();
        run("nft delete element inet cnm vxlan_overlays '{ 4789 . 42 }'");
        let differences = firewall.compare(&first_endpoint("blue"), &dynamic()).unwrap();
        assert_eq!(differences, ["element 4789 . 0x0000002a of set vxlan_overlays of table inet cnm is missing"]);
    });
}

#[test]
fn del_leaves_no_hosts_while_the_agent_writes_them() {
    in_namespace(|| {
        let (is_done, end) = (AtomicBool::new(false), Instant::now() + Duration::from_secs(60));
        thread::scope(|scope| {
            let agent = scope.spawn(|| {
                let mut firewall = HostFirewall::new(linux::is_own_address);
                let lists = [hosts(&["192.0.2.2"]), hosts(&["192.0.2.3", "2001:db8::3"])];
                for list in lists.iter().cycle() {
                    firewall.set_vxlan_hosts("blue", 4789, 42, list).unwrap();
                    if is_done.load(Ordering::Relaxed) || Instant::now() > end {
                        return;
                    }
                }
            });
            let mut firewall = HostFirewall::new(linux::is_own_address);
            for _ in 0..30 {
                firewall.install(&first_endpoint("blue"), &dynamic()).unwrap();
                while !run("nft list set inet cnm vxlan_4789_42_hosts4").contains("192.0.2.") {
                    assert!(!agent.is_finished(), "the agent has written no host");
                }
                firewall.remove_shared("blue").unwrap();
                assert_empty();
            }
            is_done.store(true, Ordering::Relaxed);
        });
    });
}
