//! GC and STATUS.

use cnm_tests::Host;
use serde_json::json;

use super::NEWEST;
use crate::tuning::{DIRECTORY, network, tuning};

#[test]
fn gc_deletes_the_saved_values_of_its_network() {
    let host = Host::new();
    let sandboxes = host.sandboxes(3);
    let conf = tuning().version(NEWEST).with("mtu", 1400);
    for sandbox in &sandboxes {
        let attached = host.add(&network().version(NEWEST), sandbox).result();
        host.add_chained(&conf, sandbox, &attached).succeeds();
    }
    // GC cannot know to which network a file of the reference plugin belongs.
    host.write_file(&format!("{DIRECTORY}/reference_eth0.json"), "{\n \"mtu\": 1500\n}");
    let names = || host.list_directory(DIRECTORY);
    host.gc(&conf.clone().with("name", "other")).succeeds_silently();
    assert_eq!(names().len(), 4);
    host.gc(&conf.clone().valid_attachments(&[("s0", "eth0"), ("s1", "eth0"), ("s2", "eth1")])).succeeds_silently();
    assert_eq!(names(), ["reference_eth0.json", "s0_eth0.json", "s1_eth0.json"]);
    host.gc(&conf.clone().with("cni.dev/valid-attachments", json!(null))).succeeds_silently();
    assert_eq!(names(), ["reference_eth0.json"]);
    host.gc(&conf.with("dataDir", "/run/missing")).succeeds_silently();
}

#[test]
fn status_fails_with_a_configuration_that_add_refuses() {
    let host = Host::new();
    let conf = tuning().version(NEWEST).with("sysctl", json!({ "net.ipv4.conf.IFNAME.rp_filter": "1" }));
    host.status(&conf).succeeds_silently();
    host.write_file("/etc/cni/tuning/allowlist.conf", "^net\\.core\\.");
    host.status(&conf).fails().assert_contains(&["net.ipv4.conf.IFNAME.rp_filter is not allowed"]);
    host.status(&tuning().version(NEWEST).with("mtu", 1)).fails().assert_contains(&["mtu"]);
}
