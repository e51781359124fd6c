//! Tests of the plugin `sbr`. As in a runtime, it is called after the plugin `bridge`.

mod cnm_only;
mod smoke;

use cnm_tests::{Conf, Host, Sandbox};
use serde_json::Value;

/// Returns a second network of a container, whose first one has the default route.
fn network() -> Conf {
    Conf::bridge("second").subnet("10.7.0.0/24").with("isGateway", true).routes(&["0.0.0.0/0", "192.0.2.0/24"])
}

fn sbr() -> Conf {
    Conf::new("sbr", "second")
}

/// Returns a container in two networks. Also returns the result for the second one, whose interface is `net1`.
fn container(host: &Host) -> (Sandbox, Value) {
    let (one, _) = host.attach(&Conf::bridge("first").subnet("10.1.2.0/24").with("isDefaultGateway", true), "one");
    let result = host.call("ADD", &network(), &one).ifname("net1").run().succeeds();
    (one, result)
}

/// Calls the plugin for the second network.
fn call(host: &Host, verb: &str, conf: &Conf, one: &Sandbox, result: &Value) -> cnm_tests::Outcome {
    host.call(verb, &conf.clone().prev_result(result), one).ifname("net1").run()
}
