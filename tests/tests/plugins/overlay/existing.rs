//! Bridges and VXLAN devices that exist before ADD.

use super::{HERE, Site, THERE, blue, minimal_overlay, vxlan};

/// Creates a VXLAN device with the parameters of the network `blue`, except `different`.
fn create_vxlan(site: &Site, name: &str, different: &str) {
    let mut line = format!("ip link add {name} mtu 1450 type vxlan id 42 dstport 4789 local {HERE} dev up0");
    if !different.is_empty() {
        let key = different.split(' ').next().unwrap_or_default();
        let mut words: Vec<&str> = line.split(' ').collect();
        if let Some(at) = words.iter().rposition(|word| *word == key) {
            words.drain(at..at + 2);
        }
        line = format!("{} {different}", words.join(" "));
    }
    site.run(&line);
}

#[test]
fn add_fails_if_the_vxlan_device_has_other_parameters() {
    for (different, words) in [
        ("id 43", "has VNI 43, not 42"),
        ("dstport 8472", "has UDP port 8472, not 4789"),
        ("local 192.0.2.77", "has local address 192.0.2.77, not 192.0.2.1"),
        ("nolearning", "has learning off, not on"),
        ("remote 192.0.2.9", "has group 192.0.2.9, not none"),
    ] {
        let site = Site::new();
        create_vxlan(&site, "vx42", different);
        site.run("ip link set vx42 up");
        let one = site.sandbox("one");
        let before = site.snapshot();
        site.add(&blue(), &one).fails_with(7, &["vx42", "already exists", words]);
        site.assert_unchanged(&before);
    }
    let site = Site::new();
    site.run("ip link add vx42 type bridge");
    let one = site.sandbox("one");
    let before = site.snapshot();
    site.add(&blue(), &one).fails_with(7, &["vx42", "already exists", "is not a vxlan but bridge"]);
    site.assert_unchanged(&before);
}

/// The error names the command that deletes the old device.
#[test]
fn after_the_hosts_address_has_changed_the_old_device_must_be_deleted() {
    let site = Site::new();
    let (_one, _) = site.attach(&blue(), "one");
    site.run("ip addr add 192.0.2.77/24 dev up0");
    let two = site.sandbox("two");
    let moved = blue().with("local", "192.0.2.77");
    site.add(&moved, &two).fails_with(7, &["has local address 192.0.2.1, not 192.0.2.77", "ip link del vx42"]);
    site.run("ip link del vx42");
    site.add(&moved, &two).succeeds();
    assert_eq!(vxlan(&site, "vx42")["local"], "192.0.2.77");
    assert_eq!(site.link("vx42").master.as_deref(), Some("ov42"));
}

#[test]
fn an_existing_bridge_and_vxlan_device_are_used_and_kept() {
    let site = Site::new();
    site.run("ip link add ov42 type bridge");
    create_vxlan(&site, "vx42", "");
    site.run("ip link set vx42 master ov42 up");
    site.prepare_network(&blue());
    let names: Vec<String> = site.links().into_iter().map(|link| link.name).collect();
    assert!(names.contains(&"ov42".to_owned()) && names.contains(&"vx42".to_owned()), "{names:?}");
    site.gc(&blue()).succeeds_silently();
    assert!(site.has_link("ov42") && site.has_link("vx42"), "the plugin has not created them");
}

#[test]
fn a_vni_or_bridge_of_another_network_is_refused() {
    let site = Site::new();
    let _one = site.attach(&blue(), "one");
    let two = site.sandbox("two");
    let before = site.snapshot();
    // With another bridge, ADD fails at the VXLAN device.
    site.add(&minimal_overlay("red", 42), &two).fails_with(7, &["already exists", "belongs to", "blue"]);
    site.add(&minimal_overlay("red", 42).with("bridge", "br-red"), &two).fails_with(7, &["vx42", "belongs to", "blue"]);
    site.add(&minimal_overlay("red", 42).with("port", 4790).with("bridge", "br-red"), &two).fails_with(7, &["vx42"]);
    site.add(&minimal_overlay("red", 43).with("bridge", "ov42"), &two).fails_with(7, &["ov42", "belongs to", "blue"]);
    site.assert_unchanged(&before);
}

/// The kernel's error does not name the device that has the VNI.
#[test]
fn the_error_names_the_device_that_has_the_vni() {
    let site = Site::new();
    create_vxlan(&site, "tunnel0", "");
    let one = site.sandbox("one");
    let before = site.snapshot();
    site.add(&blue(), &one).fails_with(7, &["vni", "42", "4789", "tunnel0"]);
    site.assert_unchanged(&before);
}

/// An ADD may have been killed after it had created the devices.
#[test]
fn incomplete_devices_are_completed_by_the_next_add() {
    let site = Site::new();
    let (one, _) = site.attach(&blue(), "one");
    let group = site.link("vx42").group;
    site.del(&blue(), &one).succeeds_silently();
    site.run("ip link add ov42 type bridge");
    site.run(&format!("ip link set ov42 group {group}"));
    create_vxlan(&site, "vx42", "");
    site.run(&format!("ip link set vx42 group {group} master ov42"));
    site.add(&blue(), &one).succeeds();
    assert!(site.link("vx42").up && site.link("vx42").alias.contains("blue"));
    assert_eq!(super::forwarding(&site, "vx42"), [format!("00:00:00:00:00:00 dst {THERE}")]);
    assert_eq!(vxlan(&site, "vx42")["id"], 42);
    site.del(&blue(), &one).succeeds_silently();
    assert!(!site.has_link("vx42") && !site.has_link("ov42"));
}
