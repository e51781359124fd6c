//! DEL where the reference plugin fails or leaves something.

use cnm_tests::{Host, Lan};
use serde_json::json;

use super::{assert_host_interface_is_deleted_with_last_endpoint, host_access_network, network};
use crate::macvlan::{V4, ipv4_network};

/// The reference plugin leaves the link, so a second ADD for the sandbox fails.
#[test]
fn an_add_without_a_free_address_leaves_nothing() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let full = ipv4_network()
        .without("ipam")
        .range_set(json!([{ "subnet": V4, "rangeStart": "10.1.2.100", "rangeEnd": "10.1.2.100" }]));
    for conf in [full.clone(), full.with("hostAccess", true).with("hostAddress", "10.1.2.130")] {
        let (one, _) = host.attach(&conf, "one");
        let two = host.sandbox("two");
        let before = host.snapshot();
        host.add(&conf, &two).fails().assert_contains(&["no IP addresses available"]);
        host.assert_unchanged(&before);
        // Remove the link but not its reserved address.
        host.call("DEL", &conf.clone().without("ipam"), &one).run().succeeds_silently();
        let before = host.snapshot();
        host.add(&conf, &two).fails().assert_contains(&["no IP addresses available"]);
        host.assert_unchanged(&before);
        host.del(&conf, &one).succeeds_silently();
        one.delete();
        two.delete();
    }
}

#[test]
fn del_without_netns_finds_the_link() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&network());
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    host.add(&network(), &two).succeeds();
    let before = host.snapshot();
    host.add(&network(), &one).succeeds();
    host.call("DEL", &network(), &one).netns("").run().succeeds_silently();
    assert!(two.has_link("eth0"));
    host.assert_unchanged(&before);
    host.add(&network(), &one).succeeds();
    host.call("DEL", &network(), &one).netns("/run/netns/missing").run().succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn del_of_another_container_id_changes_nothing() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, _) = host.attach(&network(), "one");
    let (_two, _) = host.attach(&network(), "two");
    let before = host.snapshot();
    host.call("DEL", &network(), &one).container("three").run().succeeds_silently();
    host.call("DEL", &network(), &one).container("three").netns("").run().succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn the_hosts_interface_is_deleted_with_the_last_endpoint() {
    let host = Host::new();
    let lan = Lan::new(&host);
    assert_host_interface_is_deleted_with_last_endpoint(&host, &lan, &host_access_network());
}

#[test]
fn del_deletes_the_hosts_interface_after_the_sandbox_was_deleted() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&host_access_network());
    let before = host.snapshot();
    let (one, _) = host.attach(&host_access_network(), "one");
    let call = host.call("DEL", &host_access_network(), &one);
    one.delete();
    call.run().succeeds_silently();
    host.assert_unchanged(&before);
}

/// Debian's version of the reference plugin fails, because it looks for the master first.
#[test]
fn del_works_after_the_master_was_deleted() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&ipv4_network());
    let (one, result) = host.attach(&ipv4_network(), "one");
    host.run("ip link del eth0");
    assert!(!one.has_link("eth0"), "the kernel deletes macvlans with their master");
    for conf in [ipv4_network().prev_result(&result), ipv4_network(), ipv4_network().without("master")] {
        host.del(&conf, &one).succeeds_silently();
    }
    let reserved = host.reserved_addresses("lan");
    assert!(!reserved.contains(&result.ip().to_string()), "{reserved:?}");
}
