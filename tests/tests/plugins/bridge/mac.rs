//! The MAC address of the container's interface.

use cnm_tests::{Conf, Host};
use serde_json::json;

use crate::bridge::ipv4_network;

const ARGS: &str = "02:00:00:00:00:0a";
const CNI: &str = "02:00:00:00:00:0b";
const RUNTIME: &str = "02:00:00:00:00:0c";

fn from_cni(conf: Conf) -> Conf {
    conf.with("args", json!({ "cni": { "mac": CNI } }))
}

fn from_runtime(conf: Conf) -> Conf {
    conf.with("runtimeConfig", json!({ "mac": RUNTIME }))
}

#[test]
fn mac_of_runtime_config_precedes_args_cni_and_cni_args() {
    let host = Host::new();
    for (name, conf, args, wins) in [
        ("args", ipv4_network(), format!("IgnoreUnknown=1;MAC={ARGS}"), ARGS),
        ("cni", from_cni(ipv4_network()), format!("IgnoreUnknown=1;MAC={ARGS}"), CNI),
        ("runtime", from_runtime(from_cni(ipv4_network())), format!("IgnoreUnknown=1;MAC={ARGS}"), RUNTIME),
        (
            "runtime-over-args",
            from_runtime(ipv4_network()),
            format!("IgnoreUnknown=1;K8S_POD_NAME=x;MAC={ARGS}"),
            RUNTIME,
        ),
    ] {
        let sandbox = host.sandbox(name);
        let result = host.call("ADD", &conf, &sandbox).args(&args).run().result();
        assert_eq!(result.mac("eth0").as_deref(), Some(wins), "{name}");
        assert_eq!(sandbox.link("eth0").mac, wins, "{name}");
        host.call("DEL", &conf, &sandbox).args(&args).run().succeeds_silently();
    }
}

#[test]
fn an_invalid_mac_address_is_refused() {
    let host = Host::new();
    host.prepare_network(&ipv4_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    for bad in ["x", "02:00:00:00:00", "02:00:00:00:00:zz"] {
        let conf = ipv4_network().with("runtimeConfig", json!({ "mac": bad }));
        let _ = host.add(&conf, &one).fails();
        // A runtime calls DEL after a failed ADD.
        let _ = host.del(&conf, &one);
        host.assert_unchanged(&before);
    }
}

#[test]
fn malformed_cni_args_are_refused() {
    let host = Host::new();
    host.prepare_network(&ipv4_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    for bad in ["MAC", "A=B", "MAC=02:00:00:00:00:01=x", "IgnoreUnknown=perhaps"] {
        let _ = host.call("ADD", &ipv4_network(), &one).args(bad).run().fails();
        host.assert_unchanged(&before);
    }
}
