//! Input and output.

use cnm_tests::{Conf, Host};
use serde_json::json;

use crate::firewall::Network;

#[test]
fn add_returns_the_previous_result() {
    let host = Host::new();
    for (number, version) in (20..).zip(["0.4.0", "1.0.0"]) {
        let network = Network::new(&format!("n{number}"), number).version(version);
        let sandbox = host.sandbox(&format!("s{number}"));
        let previous = host.add(&network.bridge, &sandbox).succeeds();
        let result = host.add(&network.firewall.clone().prev_result(&previous), &sandbox).succeeds();
        assert_eq!(result, previous);
        host.check(&network.firewall.clone().prev_result(&result), &sandbox).succeeds_silently();
        network.del(&host, &sandbox, &result);
    }
}

#[test]
fn without_prev_result_add_and_check_fail_and_del_succeeds() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    let conf = Conf::new("firewall", "web");
    let before = host.snapshot();
    for verb in ["ADD", "CHECK"] {
        host.call(verb, &conf, &sandbox).run().fails().assert_contains(&["missing prevResult from earlier plugin"]);
    }
    host.del(&conf, &sandbox).succeeds_silently();
    host.call_plugin("firewall", "DEL").conf(&conf).container("unknown").ifname("eth0").run().succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn an_unknown_policy_is_refused() {
    let host = Host::new();
    let network = Network::new("web", 11).with("ingressPolicy", "closed");
    let sandbox = host.sandbox("one");
    let result = host.add(&network.bridge, &sandbox).succeeds();
    host.add(&network.firewall.clone().prev_result(&result), &sandbox)
        .fails()
        .assert_contains(&["unknown ingress policy: \"closed\""]);
}

#[test]
fn a_policy_is_refused_without_a_bridge() {
    let host = Host::new();
    let sandbox = host.sandbox("one");
    let previous = json!({ "cniVersion": "1.0.0", "ips": [{ "address": "10.1.2.3/24" }] });
    let conf = Conf::new("firewall", "web").with("ingressPolicy", "same-bridge").prev_result(&previous);
    host.add(&conf, &sandbox)
        .fails()
        .assert_contains(&["interface needs to be set for ingress policy \"same-bridge\""]);
}
