//! `linkInContainer`: the master is an interface of the container.

use cnm_tests::{Conf, Host, Lan, Sandbox};

use super::network;

/// Returns a network whose master is in the sandbox.
fn network_in_container() -> Conf {
    network().ipam("routes", serde_json::json!([])).with("linkInContainer", true)
}

/// Creates a sandbox that is connected to the LAN by its `eth0`.
fn sandbox(host: &Host, lan: &Lan) -> Sandbox {
    let one = host.sandbox("one");
    lan.connect(&one, 30);
    one
}

#[test]
fn del_without_netns_and_gc_find_the_link() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let one = sandbox(&host, &lan);
    let add = || host.call("ADD", &network_in_container(), &one).ifname("net1").run().result();
    let result = add();
    lan.station.assert_reaches(result.ip());
    host.gc(&network_in_container().valid_attachments(&[("one", "net1")])).succeeds_silently();
    assert!(one.has_link("net1"));
    host.call("DEL", &network_in_container(), &one).ifname("net1").netns("").run().succeeds_silently();
    assert!(!one.has_link("net1") && one.has_link("eth0"));
    add();
    host.gc(&network_in_container()).succeeds_silently();
    assert!(!one.has_link("net1") && one.has_link("eth0"));
}

#[test]
fn invalid_input_is_refused() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let one = sandbox(&host, &lan);
    host.call("ADD", &network_in_container(), &one).ifname("net1").run().succeeds();
    let before = host.snapshot();
    for (conf, ifname, words) in [
        (network_in_container(), "eth0", &["eth0", "file exists"][..]),
        (
            network_in_container().with("master", "eth7"),
            "net2",
            &["failed to lookup master \"eth7\"", "no such interface in the sandbox"],
        ),
        (network_in_container().without("master"), "net2", &["no default route interface found", "in the sandbox"]),
        (network_in_container().with("mode", "passthru"), "net2", &["mode passthru", "eth0", "if: net1, id: one"]),
        (network_in_container().with("mtu", 1501), "net2", &["invalid MTU 1501, must be [0, master MTU(1500)]"]),
    ] {
        host.call("ADD", &conf, &one).ifname(ifname).run().fails().assert_contains(words);
        host.assert_unchanged(&before);
    }
}

#[test]
fn check_names_a_missing_master() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let one = sandbox(&host, &lan);
    let result = host.call("ADD", &network_in_container(), &one).ifname("net1").run().result();
    let conf = network_in_container().prev_result(&result);
    let check = || host.call("CHECK", &conf, &one).ifname("net1").run();
    check().succeeds_silently();
    one.run("ip link del eth0");
    check().fails_with(100, &["master eth0 in the sandbox is missing"]);
    host.call("DEL", &conf, &one).ifname("net1").run().succeeds_silently();
    host.status(&network_in_container()).succeeds_silently();
}
