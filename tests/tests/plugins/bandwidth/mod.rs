//! Tests of the plugin `bandwidth`. As in a runtime, it is called after the plugin `bridge`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod check;
mod cnm_only;
mod detach;
mod limits;
mod smoke;

use cnm_tests::{Conf, Host};
use serde_json::Value;

/// Returns a network with IPv4 and IPv6.
fn network() -> Conf {
    Conf::bridge("web").subnet("10.1.2.0/24").subnet("fd00:1:2::/64").with("isGateway", true)
}

/// Returns a configuration of the plugin without limits.
fn bandwidth() -> Conf {
    Conf::new("bandwidth", "web")
}

/// Returns a configuration with limits in bits per second and bursts of 50 ms. 0 means no limit.
fn limits(ingress: u64, egress: u64) -> Conf {
    let limit = |conf: Conf, name: &str, rate: u64| match rate {
        0 => conf,
        rate => conf.with(&format!("{name}Rate"), rate).with(&format!("{name}Burst"), rate / 20),
    };
    limit(limit(bandwidth(), "ingress", ingress), "egress", egress)
}

/// Returns the ifb device through which the container `one` of the network `web` sends.
fn ifb() -> &'static str {
    // Derived from the first 12 digits of SHA-512("webone"), as in the reference plugin.
    "bwpc89aa33eba63"
}

/// Returns the queueing discipline of this kind on a link.
#[track_caller]
fn qdisc(host: &Host, link: &str, kind: &str) -> Value {
    let list = host.qdiscs(link);
    list.iter().find(|found| found["kind"] == kind).unwrap_or_else(|| panic!("{link} has no {kind}: {list:?}")).clone()
}
