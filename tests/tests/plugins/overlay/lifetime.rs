//! The bridge and the VXLAN device are created by the first ADD and deleted with the last endpoint, by DEL or GC.

use super::{Site, blue, nat_overlay};

#[test]
fn del_of_the_last_endpoint_deletes_the_network() {
    let site = Site::new();
    site.prepare_network(&nat_overlay());
    let before = site.snapshot();
    let (one, _) = site.attach(&nat_overlay(), "one");
    let (two, _) = site.attach(&nat_overlay(), "two");
    site.del(&nat_overlay(), &one).succeeds_silently();
    assert!(site.has_link("ov42") && site.has_link("vx42"), "there is still an endpoint");
    site.del(&nat_overlay(), &two).succeeds_silently();
    for name in ["ov42", "vx42"] {
        assert!(!site.has_link(name), "{name}");
    }
    assert_eq!(site.ruleset().regular_chains(), Vec::<String>::new());
    site.del(&nat_overlay(), &two).succeeds_silently();
    one.delete();
    two.delete();
    site.assert_unchanged(&before);
}

#[test]
fn del_works_without_the_sandbox_and_prev_result() {
    let site = Site::new();
    let (one, _) = site.attach(&nat_overlay(), "one");
    let path = one.path().to_owned();
    one.delete();
    site.call_plugin("vxlan-overlay", "DEL")
        .conf(&nat_overlay())
        .container("one")
        .netns(&path)
        .ifname("eth0")
        .run()
        .succeeds_silently();
    assert!(!site.has_link("ov42") && !site.has_link("vx42"));
}

#[test]
fn del_works_without_the_underlay() {
    let site = Site::new();
    let (one, _) = site.attach(&nat_overlay(), "one");
    site.run("ip addr flush dev up0");
    site.del(&nat_overlay(), &one).succeeds_silently();
    assert!(!site.has_link("ov42") && !site.has_link("vx42"));
    // The kernel deletes a VXLAN device with its underlying device.
    let site = Site::new();
    let (one, _) = site.attach(&nat_overlay(), "one");
    site.run("ip link del up0");
    assert!(!site.has_link("vx42"));
    site.del(&nat_overlay(), &one).succeeds_silently();
    assert!(!site.has_link("ov42"));
}

/// DEL and GC ignore invalid values.
#[test]
fn del_and_gc_work_with_a_configuration_that_add_refuses() {
    let wrong = [
        nat_overlay().with("peers", "not a list").with("group", "239.1.1.1"),
        nat_overlay().without("underlay"),
        nat_overlay().with("underlay", "up9").with("mtu", 9000),
        nat_overlay().with("vlan", 5).with("port", 0),
    ];
    for conf in wrong {
        for verb in ["DEL", "GC"] {
            let site = Site::new();
            let (one, _) = site.attach(&nat_overlay(), "one");
            match verb {
                "DEL" => site.del(&conf, &one).succeeds_silently(),
                _ => site.gc(&conf).succeeds_silently(),
            }
            assert!(!one.has_link("eth0") && !site.has_link("ov42") && !site.has_link("vx42"), "{verb} {conf}");
        }
    }
}

/// The old devices are found by their group and alias.
#[test]
fn del_deletes_the_old_devices_after_vni_and_bridge_have_changed() {
    let site = Site::new();
    let (one, _) = site.attach(&nat_overlay(), "one");
    let (two, second) = site.attach(&nat_overlay(), "two");
    let changed = nat_overlay().with("vni", 43).with("bridge", "br-new");
    site.del(&changed, &one).succeeds_silently();
    site.check(&nat_overlay().prev_result(&second), &two).succeeds_silently();
    site.del(&changed, &two).succeeds_silently();
    assert!(!site.has_link("ov42") && !site.has_link("vx42"));
    assert_eq!(site.ruleset().regular_chains(), Vec::<String>::new());
}

#[test]
fn gc_deletes_the_network_with_the_last_invalid_attachment() {
    let site = Site::new();
    let (one, first) = site.attach(&nat_overlay(), "one");
    let (two, _) = site.attach(&nat_overlay(), "two");
    site.gc(&nat_overlay().valid_attachments(&[("one", "eth0")])).succeeds_silently();
    assert!(one.has_link("eth0") && !two.has_link("eth0"));
    assert!(site.has_link("ov42") && site.has_link("vx42"));
    site.check(&nat_overlay().prev_result(&first), &one).succeeds_silently();
    site.gc(&nat_overlay()).succeeds_silently();
    assert!(!one.has_link("eth0") && !site.has_link("ov42") && !site.has_link("vx42"));
    assert_eq!(site.ruleset().regular_chains(), Vec::<String>::new());
    site.gc(&nat_overlay()).succeeds_silently();
}

#[test]
fn a_bridge_with_other_ports_is_kept() {
    let site = Site::new();
    let (one, _) = site.attach(&blue(), "one");
    site.run("ip link add mine type veth peer name yours");
    site.run("ip link set mine master ov42 up");
    site.del(&blue(), &one).succeeds_silently();
    assert!(site.has_link("ov42") && site.has_link("mine"));
    assert!(!site.has_link("vx42"));
    site.run("ip link del mine");
    site.gc(&blue()).succeeds_silently();
    assert!(!site.has_link("ov42"));
}

#[test]
fn a_failed_add_leaves_no_network() {
    let site = Site::new();
    let one = site.sandbox("one");
    one.run("ip link add eth0 type veth peer name other");
    let before = site.snapshot();
    site.add(&blue(), &one).fails().assert_contains(&["eth0"]);
    site.assert_unchanged(&before);
    one.run("ip link del eth0");
    // The subnet has only one free address.
    let full =
        blue().without("ipam").range_set(serde_json::json!([{ "subnet": "10.1.2.0/30", "rangeStart": "10.1.2.1" }]));
    let (two, _) = site.attach(&full, "two");
    site.add(&full, &one).fails().assert_contains(&["10.1.2"]);
    assert!(site.has_link("vx42"), "there is still an endpoint");
    site.del(&full, &two).succeeds_silently();
    assert!(!site.has_link("vx42") && !site.has_link("ov42"));
}
