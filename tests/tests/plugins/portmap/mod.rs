//! Tests of the plugin `portmap` with real traffic. As in a runtime, it is called after the plugin `bridge`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod cnm_only;
mod detach;
mod smoke;
mod vm;

use std::net::IpAddr;

use cnm_tests::{AddResult, Conf, Host, OUTSIDE, Sandbox};
use serde_json::{Value, json};

/// Returns a network with the subnets `10.1.<number>.0/24` and `fd00:1:<number>::/64`.
fn network(name: &str, number: u8) -> Conf {
    Conf::bridge(name)
        .subnet(&format!("10.1.{number}.0/24"))
        .subnet(&format!("fd00:1:{number}::/64"))
        .with_nat()
        .with("hairpinMode", true)
}

/// One entry of `portMappings`.
fn mapping(host: u16, container: u16, protocol: &str) -> Value {
    json!({ "hostPort": host, "containerPort": container, "protocol": protocol })
}

/// Returns a configuration of the plugin for a network.
fn portmap(network: &Conf, mappings: &[Value]) -> Conf {
    Conf::new("portmap", network.name())
        .with("capabilities", json!({ "portMappings": true }))
        .with("runtimeConfig", json!({ "portMappings": mappings }))
}

/// Returns a configuration as `cnm connect` passes it.
fn strict(conf: Conf) -> Conf {
    conf.with("cnm.dev/strict-ports", true)
}

/// Waits until a sandbox reaches the outside. The first IPv6 packets are lost until the host's addresses are no longer
/// tentative.
fn wait_for_outside(sandbox: &Sandbox) {
    for outside in OUTSIDE {
        sandbox.assert_reaches(outside);
    }
}

fn address(attached: &AddResult, family: usize) -> IpAddr {
    attached.addresses()[family].addr()
}

/// This is no smoke test, because only some machines have loaded the module `br_netfilter`.
#[test]
fn published_ports_are_reachable_with_bridge_nf_call_iptables() {
    smoke::assert_reachable_from_everywhere(&Host::new(), true, &|conf| conf);
}
