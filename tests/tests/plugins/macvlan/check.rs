//! CHECK of a macvlan network.

use cnm_tests::{Conf, Host, Lan, Sandbox};
use serde_json::Value;

use crate::macvlan::dual_stack_network;

fn attached(host: &Host) -> (Sandbox, Conf, Value) {
    let (one, result) = host.attach(&dual_stack_network(), "one");
    (one, dual_stack_network().prev_result(&result), (*result).clone())
}

#[test]
fn check_succeeds_after_add_and_changes_nothing() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, conf, _) = attached(&host);
    let before = host.snapshot();
    host.check(&conf, &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn check_fails_after_tampering() {
    for damage in [
        "ip link del eth0",
        "ip addr del 10.1.2.100/24 dev eth0",
        "ip addr del fd00:1:2::100/64 dev eth0",
        "ip route del default via 10.1.2.1",
        "ip link set eth0 address 02:00:00:00:00:99",
        "ip link set eth0 type macvlan mode private",
    ] {
        let host = Host::new();
        let _lan = Lan::new(&host);
        let (one, conf, _) = attached(&host);
        one.run(damage);
        let _ = host.check(&conf, &one).fails();
    }
}

#[test]
fn check_fails_if_the_master_is_missing() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, conf, _) = attached(&host);
    host.run("ip link del eth0");
    let _ = host.check(&conf, &one).fails();
}

#[test]
fn check_fails_without_prev_result() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (one, _, _) = attached(&host);
    host.check(&dual_stack_network(), &one).fails().assert_contains(&["prevResult"]);
}
