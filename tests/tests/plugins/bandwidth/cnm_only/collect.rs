//! GC and STATUS.

use cnm_tests::Host;
use serde_json::json;

use super::NEWEST;
use crate::bandwidth::{ifb, limits, network};

#[test]
fn gc_deletes_the_ifb_devices_of_its_network() {
    let host = Host::new();
    let sandboxes = host.sandboxes(3);
    let conf = limits(8_000_000, 8_000_000).version(NEWEST);
    for sandbox in &sandboxes {
        let attached = host.add(&network().version(NEWEST), sandbox).result();
        host.add_chained(&conf, sandbox, &attached).succeeds();
    }
    // Other devices, one with a similar name and one in the same group.
    host.run("ip link add bwp012345678901 type ifb");
    let group = host.links().iter().find(|link| link.kind == "ifb").expect("a device").group.clone();
    host.run(&format!("ip link add other group {group} type ifb"));
    let devices = || host.links().iter().filter(|link| link.kind == "ifb").count();
    assert_eq!(devices(), 5);
    host.gc(&conf.clone().with("name", "other")).succeeds_silently();
    assert_eq!(devices(), 5);
    host.gc(&conf.clone().valid_attachments(&[("s0", "eth0"), ("s1", "eth0"), ("s2", "eth1")])).succeeds_silently();
    assert_eq!(devices(), 4);
    host.gc(&conf.clone().with("cni.dev/valid-attachments", json!(null))).succeeds_silently();
    assert_eq!(devices(), 2);
    host.gc(&conf).succeeds_silently();
    assert!(host.has_link("bwp012345678901") && host.has_link("other"));
}

#[test]
fn status_fails_with_a_configuration_that_add_refuses() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    host.status(&limits(8_000_000, 8_000_000).version(NEWEST)).succeeds_silently();
    host.status(&crate::bandwidth::bandwidth().version(NEWEST)).succeeds_silently();
    host.status(&crate::bandwidth::bandwidth().with("ingressRate", 8).version(NEWEST))
        .fails()
        .assert_contains(&["ingressBurst"]);
    host.assert_unchanged(&before);
    assert!(!host.has_link(ifb()) && one.has_link("eth0") && !attached.interfaces().is_empty());
}
