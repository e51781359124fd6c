//! Addresses that the configuration, `CNI_ARGS` or the runtime requests.

use cnm_tests::{Conf, Host, Outcome};
use serde_json::json;

use crate::host_local::{add, call, pool};

fn with_args(host: &Host, conf: &Conf, container: &str, args: &str) -> Outcome {
    let call = host.call_plugin("host-local", "ADD").conf(conf).container(container).ifname("eth0");
    call.netns("/run/netns/none").args(args).run()
}

#[test]
fn addresses_can_be_requested_from_three_sources_at_once() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24").subnet("fd00::/64").subnet("10.9.0.0/16");
    let conf = conf.with("args", json!({ "cni": { "ips": ["fd00::99/64"] } }));
    let conf = conf.with("runtimeConfig", json!({ "ips": ["10.9.1.1"] }));
    let result = with_args(&host, &conf, "a", "IgnoreUnknown=1;IP=10.1.2.77/24").result();
    let addresses: Vec<_> = result.addresses().iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.1.2.77/24", "fd00::99/64", "10.9.1.1/16"]);
}

#[test]
fn the_runtimes_ranges_precede_the_configured_ranges() {
    let host = Host::new();
    let conf =
        pool().subnet("10.1.2.0/24").with("runtimeConfig", json!({ "ipRanges": [[{ "subnet": "10.5.0.0/24" }]] }));
    let addresses: Vec<_> = add(&host, &conf, "a").addresses().iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.5.0.2/24", "10.1.2.2/24"]);
}

#[test]
fn the_error_says_why_a_requested_address_is_not_available() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24");
    with_args(&host, &conf, "a", "IP=10.1.2.77").succeeds();
    with_args(&host, &conf, "b", "IP=10.1.2.77").fails().assert_contains(&["10.1.2.77", "not available"]);
    with_args(&host, &conf, "b", "IP=10.1.2.1").fails().assert_contains(&["requested ip 10.1.2.1 is subnet's gateway"]);
    with_args(&host, &conf, "b", "IP=192.0.2.1")
        .fails()
        .assert_contains(&["failed to allocate all requested IPs: 192.0.2.1"]);
    let _ = with_args(&host, &conf, "b", "IP=nonsense").fails();
    let _ = with_args(&host, &conf, "b", "UNKNOWN=1").fails();
    assert_eq!(host.reserved_addresses("pool"), ["10.1.2.77"]);
}

#[test]
fn a_second_add_for_the_same_interface_is_refused() {
    let host = Host::new();
    let conf = pool().subnet("10.1.2.0/24");
    let _ = add(&host, &conf, "a");
    call(&host, "ADD", &conf, "a").fails().assert_contains(&["duplicate allocation is not allowed"]);
    let other =
        host.call_plugin("host-local", "ADD").conf(&conf).container("a").ifname("net1").netns("/run/netns/none");
    assert_eq!(other.run().result().ip().to_string(), "10.1.2.3");
}

#[test]
fn check_fails_without_a_reserved_address() {
    let host = Host::new();
    let conf = pool().version("0.4.0").subnet("10.1.2.0/24");
    let result = add(&host, &conf, "a");
    let conf = conf.prev_result(&result);
    call(&host, "CHECK", &conf, "a").succeeds_silently();
    let _ = call(&host, "CHECK", &conf, "b").fails();
    call(&host, "DEL", &conf, "a").succeeds_silently();
    let _ = call(&host, "CHECK", &conf, "a").fails();
}
