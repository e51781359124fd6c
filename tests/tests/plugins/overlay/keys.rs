//! Keys of the configuration.

use cnm_tests::Conf;
use serde_json::json;

use super::{HERE, HERE6, Site, THERE, THERE6, blue, forwarding, minimal_overlay, nat_overlay, vxlan};

#[test]
fn add_creates_a_bridge_and_a_vxlan_device() {
    let site = Site::new();
    let (one, result) = site.attach(&nat_overlay(), "one");
    assert_eq!(result.interfaces()[0], "ov42");
    assert_eq!(result.mac("ov42").as_deref(), Some("02:76:78:00:00:2a"));
    assert_eq!((one.link("eth0").mtu, site.link("ov42").mtu, site.link("vx42").mtu), (1450, 1450, 1450));
    assert_eq!(result["interfaces"][2]["mtu"], 1450, "{result:?}");
    assert!(one.has_route("default", "10.1.2.1") && one.has_route("default", "fd00:1:2::1"), "{:?}", one.routes());
    let (device, data) = (site.link("vx42"), vxlan(&site, "vx42"));
    assert_eq!((device.kind.as_str(), device.master.as_deref(), device.up), ("vxlan", Some("ov42"), true));
    for (key, value) in [
        ("id", json!(42)),
        ("port", json!(4789)),
        ("local", json!(HERE)),
        ("link", json!("up0")),
        ("learning", json!(true)),
        ("udp_csum", json!(true)),
    ] {
        assert_eq!(data[key], value, "{key}: {data}");
    }
    // The host's own address in `peers` is ignored.
    let gateway = format!("02:76:78:00:00:2a dst {HERE}");
    assert_eq!(forwarding(&site, "vx42"), [format!("00:00:00:00:00:00 dst {THERE}"), gateway]);
    for flag in ["neigh_suppress", "isolated"] {
        assert_eq!(device.port_flag(flag), Some(false), "{flag}");
    }
    for flag in ["learning", "flood", "bcast_flood", "mcast_flood"] {
        assert_eq!(device.port_flag(flag), Some(true), "{flag}");
    }
    assert!(site.link("ov42").alias.contains("cnm network") && device.alias.contains("blue"), "{device:?}");
}

/// systemd-udevd changes the MAC address of a device unless its `addr_assign_type` is `NET_ADDR_SET` (3).
#[test]
fn udev_keeps_the_mac_addresses_of_the_devices() {
    let site = Site::new();
    let _one = site.attach(&nat_overlay(), "one");
    site.run("mkdir -p /run/sys");
    // sysfs shows the network namespace of the process that mounts it.
    site.run("mount -t sysfs sysfs /run/sys");
    for device in ["ov42", "vx42"] {
        assert_eq!(site.run(&format!("cat /run/sys/class/net/{device}/addr_assign_type")).trim(), "3", "{device}");
    }
    site.run("umount /run/sys");
}

#[test]
fn port_bridge_and_local_set_the_parameters_of_the_devices() {
    let site = Site::new();
    let conf =
        minimal_overlay("blue", 7).without("underlay").with("local", HERE).with("port", 8472).with("bridge", "br-blue");
    let (_one, result) = site.attach(&conf, "one");
    assert_eq!(result.interfaces()[0], "br-blue");
    let data = vxlan(&site, "vx7");
    assert_eq!((&data["port"], &data["local"], &data["link"]), (&json!(8472), &json!(HERE), &json!(null)), "{data}");
    assert_eq!(site.link("vx7").master.as_deref(), Some("br-blue"));
    assert_eq!(site.link("vx7").mtu, 1450, "derived from the device that has the address");
}

#[test]
fn the_underlay_can_be_ipv6() {
    let site = Site::new();
    for (key, value) in [("underlay", "up0"), ("underlay", HERE6), ("local", HERE6)] {
        let conf =
            minimal_overlay("blue", 42).without("underlay").with(key, value).with("peers", json!([HERE6, THERE6]));
        let (one, _) = site.attach(&conf, "one");
        let data = vxlan(&site, "vx42");
        assert_eq!(data["local6"], HERE6, "{data}");
        assert_eq!(site.link("vx42").mtu, 1430);
        assert_eq!(one.link("eth0").mtu, 1430);
        assert_eq!(forwarding(&site, "vx42"), [format!("00:00:00:00:00:00 dst {THERE6}")]);
        site.del(&conf, &one).succeeds_silently();
        one.delete();
    }
}

#[test]
fn the_local_address_is_neither_temporary_nor_deprecated_nor_a_duplicate() {
    let site = Site::new();
    site.set_sysctl("net/ipv6/conf/up0/use_tempaddr", "2");
    site.run(&format!("ip addr change {HERE6}/64 dev up0 nodad mngtmpaddr"));
    site.run("ip addr add 2001:db8:dead::1/64 dev up0 nodad preferred_lft 0");
    site.run(&format!("ip addr add {THERE6}/64 dev up0"));
    assert_ne!(site.run("ip -6 addr show dev up0 temporary"), "");

    let _one = site.attach(&blue().with("peers", json!([HERE6])), "one");
    assert_eq!(vxlan(&site, "vx42")["local6"], HERE6);
}

#[test]
fn the_local_address_is_the_first_of_the_underlay_unless_local_is_set() {
    let site = Site::new();
    site.run("ip addr add 192.0.2.77/24 dev up0");
    let (one, _) = site.attach(&blue(), "one");
    assert_eq!(vxlan(&site, "vx42")["local"], HERE);
    site.del(&blue(), &one).succeeds_silently();
    let conf = blue().with("local", "192.0.2.77");
    site.add(&conf, &one).succeeds();
    let data = vxlan(&site, "vx42");
    assert_eq!((&data["local"], &data["link"]), (&json!("192.0.2.77"), &json!("up0")));
}

#[test]
fn group_joins_a_multicast_group() {
    let site = Site::new();
    let conf = minimal_overlay("blue", 42).with("group", "239.1.1.1").host_range(super::V4);
    let (one, _) = site.attach(&conf, "one");
    let data = vxlan(&site, "vx42");
    assert_eq!((&data["group"], &data["link"]), (&json!("239.1.1.1"), &json!("up0")), "{data}");
    assert!(site.run("ip maddr show dev up0").contains("239.1.1.1"));
    site.del(&conf, &one).succeeds_silently();
    assert!(!site.run("ip maddr show dev up0").contains("239.1.1.1"));
}

#[test]
fn isolated_ports_cannot_reach_containers_on_other_hosts() {
    for conf in [blue().with("icc", false), blue().with("portIsolation", true)] {
        let site = Site::new();
        site.join_overlay(42, &["10.1.2.99/24"]);
        let (one, result) = site.attach(&conf, "one");
        assert_eq!(site.link("vx42").port_flag("isolated"), Some(true));
        one.assert_cannot_reach("10.1.2.99");
        site.far.assert_cannot_reach(result.ip());
    }
}

#[test]
fn a_second_add_does_not_change_the_network() {
    let site = Site::new();
    let (_one, _) = site.attach(&nat_overlay(), "one");
    let device = |site: &Site, name: &str| {
        let link = site.link(name);
        (link.index, link.mac, link.mtu, link.group, link.alias)
    };
    let network =
        |site: &Site| (device(site, "ov42"), device(site, "vx42"), vxlan(site, "vx42"), forwarding(site, "vx42"));
    let before = network(&site);
    let (_two, _) = site.attach(&nat_overlay(), "two");
    assert_eq!(network(&site), before);
}

#[test]
fn a_new_peer_is_added_by_the_next_add() {
    let site = Site::new();
    let (_one, _) = site.attach(&blue(), "one");
    let more: Conf = blue().with("peers", json!([THERE, "192.0.2.3"]));
    let (_two, _) = site.attach(&more, "two");
    let entries = [THERE, "192.0.2.3"].map(|peer| format!("00:00:00:00:00:00 dst {peer}"));
    assert_eq!(forwarding(&site, "vx42"), entries);
}

/// Unknown frames are sent to all peers, so a removed peer must not get them any more.
#[test]
fn a_removed_peer_is_deleted_by_the_next_add() {
    let site = Site::new();
    let (_one, _) = site.attach(&blue().with("peers", json!([THERE, "192.0.2.3"])), "one");
    let (_two, _) = site.attach(&blue(), "two");
    assert_eq!(forwarding(&site, "vx42"), [format!("00:00:00:00:00:00 dst {THERE}")]);
}
