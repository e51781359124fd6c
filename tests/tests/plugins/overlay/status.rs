//! STATUS: whether the next ADD can succeed, and whether existing endpoints are connected.

use cnm_tests::Conf;
use serde_json::json;

use super::{Site, THERE, blue, minimal_overlay, nat_overlay};

#[test]
fn status_succeeds_before_and_after_the_first_add() {
    let site = Site::new();
    for conf in [nat_overlay(), minimal_overlay("blue", 42), blue().with("internal", true)] {
        let before = site.snapshot();
        site.status(&conf).succeeds_silently();
        site.assert_unchanged(&before);
    }
    let _one = site.attach(&nat_overlay(), "one");
    site.status(&nat_overlay()).succeeds_silently();
}

#[test]
fn status_fails_without_the_underlay_or_its_address() {
    let site = Site::new();
    site.status(&minimal_overlay("blue", 42).with("underlay", "up9")).fails_with(50, &["no device up9"]);
    site.status(&minimal_overlay("blue", 42).with("local", "192.0.2.9")).fails_with(50, &["192.0.2.9"]);
    site.run("ip -4 addr flush dev up0");
    site.status(&blue()).fails_with(50, &["up0 has no IPv4 address"]);
    site.run("ip link del up0");
    site.status(&blue()).fails_with(50, &["no device up0"]);
}

/// The next ADD would succeed, and containerd reports the whole node as not ready after every error.
#[test]
fn only_cnm_status_fails_if_endpoints_are_disconnected() {
    let site = Site::new();
    let (one, _) = site.attach(&blue(), "one");
    let assert_limited = |conf: &Conf, words: &[&str]| {
        site.status(conf).succeeds_silently();
        site.status_of_containers(conf).fails_with(51, words);
    };
    site.run("ip link set vx42 down");
    assert_limited(&blue(), &["vx42 is down"]);
    site.run("ip link set vx42 up");
    site.status_of_containers(&blue()).succeeds_silently();
    site.run("ip link set up0 down");
    assert_limited(&blue(), &[]);
    site.run("ip link set up0 up");
    site.status_of_containers(&blue()).succeeds_silently();
    site.run(&format!("ip route add 203.0.113.0/24 via {THERE}"));
    let far = blue().with("peers", json!(["203.0.113.9"]));
    site.status_of_containers(&far).succeeds_silently();
    site.run("ip route del 203.0.113.0/24");
    assert_limited(&far, &["no route to 203.0.113.9"]);
    site.del(&blue(), &one).succeeds_silently();
}

#[test]
fn status_fails_if_the_bridges_name_is_another_kind_of_link() {
    let site = Site::new();
    site.run("ip link add ov42 type veth peer name other");
    site.status(&blue()).fails_with(50, &["ov42", "not a bridge"]);
}
