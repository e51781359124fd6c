//! DEL and GC after the configuration, a name or a namespace has changed.

use cnm_tests::{Host, Lan};

use super::{assert_host_interface_is_deleted_with_last_endpoint, host_access_network, network};

/// A container can rename its interface. After DEL, another container may get its address.
#[test]
fn del_finds_a_renamed_link() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&network());
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    host.add(&network(), &two).succeeds();
    let before = host.snapshot();
    let result = host.add(&network(), &one).result();
    one.run("ip link set eth0 down");
    one.run("ip link set eth0 name foo");
    let conf = network().prev_result(&result);
    host.check(&conf, &one).fails_with(100, &["macvlan eth0 in the sandbox is missing"]);
    host.del(&conf, &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn del_finds_a_link_in_another_namespace() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&network());
    let (one, two) = (host.sandbox("one"), host.sandbox("two"));
    // The host can find only namespaces that have an id, which they get with their first macvlan.
    host.call("ADD", &network(), &two).ifname("net1").run().succeeds();
    let before = host.snapshot();
    host.add(&network(), &one).succeeds();
    one.run(&format!("ip link set eth0 netns {}", two.net_path()));
    assert!(two.has_link("eth0"));
    host.del(&network(), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn del_and_gc_work_after_host_access_was_removed_from_the_configuration() {
    let host = Host::new();
    let lan = Lan::new(&host);
    assert_host_interface_is_deleted_with_last_endpoint(&host, &lan, &network());
    let one = host.sandbox("another");
    let before = host.snapshot();
    host.add(&host_access_network(), &one).succeeds();
    host.gc(&network()).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn a_renamed_master_fails_check_but_not_del() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let (one, result) = host.attach(&network(), "one");
    host.run("ip link set eth0 down");
    host.run("ip link set eth0 name lan0");
    host.run("ip link set lan0 up");
    lan.station.assert_reaches(result.ip());
    let conf = network().prev_result(&result);
    host.check(&conf, &one).fails_with(100, &["master eth0 on the host is missing"]);
    host.check(&conf.clone().with("master", "lan0"), &one).succeeds_silently();
    let two = host.sandbox("two");
    host.add(&network(), &two)
        .fails()
        .assert_contains(&["failed to lookup master \"eth0\"", "set `master` to an interface"]);
    host.del(&conf, &one).succeeds_silently();
    assert!(!one.has_link("eth0"));
    let reserved = host.reserved_addresses("lan");
    assert!(!reserved.contains(&result.ip().to_string()), "{reserved:?}");
}

#[test]
fn del_works_after_the_master_was_moved_to_another_namespace() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, result) = host.attach(&network(), "one");
    let (two, _) = host.attach(&network(), "two");
    let _aside = host.sandbox("aside");
    host.run("ip link set eth0 netns aside");
    let conf = network().prev_result(&result);
    let _ = host.check(&conf, &one).fails();
    host.del(&conf, &one).succeeds_silently();
    host.call("DEL", &network(), &two).netns("").run().succeeds_silently();
    assert!(!one.has_link("eth0") && !two.has_link("eth0"));
}
