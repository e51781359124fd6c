//! STATUS: whether the next ADD can succeed.

use cnm_tests::{Host, Lan};

use super::network;

#[test]
fn status_names_a_master_that_is_missing_or_down() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.status(&network()).succeeds_silently();
    host.run("ip link set eth0 down");
    // ADD still succeeds.
    host.status(&network()).succeeds_silently();
    let words = ["the parent interface eth0 is down", "ip link set eth0 up"];
    host.status_of_containers(&network()).fails_with(51, &words);
    let (_one, _) = host.attach(&network(), "one");
    host.status(&network().with("master", "eth1")).fails_with(50, &["the parent interface eth1 is missing"]);
    host.run("ip link del eth0");
    host.status(&network()).fails_with(50, &["the parent interface eth0 is missing"]);
}

#[test]
fn status_fails_if_the_master_has_another_use() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let passthru = network().with("name", "other").with("mode", "passthru");
    host.status(&network().with("mtu", 1501)).fails_with(50, &["invalid MTU 1501", "raise the MTU of the master"]);
    host.status(&passthru).succeeds_silently();
    let (one, _) = host.attach(&passthru, "one");
    for conf in [network(), passthru.clone()] {
        host.status_of_containers(&conf).fails_with(50, &["eth0 is already in use by", "one"]);
    }
    // STATUS must succeed, otherwise Nomad would not call DEL.
    host.status(&passthru).succeeds_silently();
    host.del(&passthru, &one).succeeds_silently();
    host.status(&network()).succeeds_silently();
    host.run("ip link add br0 type bridge");
    host.run("ip link set eth0 master br0");
    host.status(&network()).fails_with(50, &["eth0 has another use", "to that bridge or bond"]);
    host.add(&network(), &host.sandbox("two")).fails().assert_contains(&["eth0 has another use"]);
}

#[test]
fn status_finds_the_default_master() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let conf = network().without("master");
    host.status(&conf).succeeds_silently();
    host.run("ip -4 route del default");
    host.run("ip -6 route del default");
    host.status(&conf).fails_with(50, &["no default route interface found", "master"]);
}
