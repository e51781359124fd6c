//! Tests of the IPAM plugin `static`, with the plugin `bridge`.

mod cnm_only;
mod smoke;

use cnm_tests::Conf;
use serde_json::json;

/// Returns a network whose containers get the addresses of the configuration.
fn network() -> Conf {
    let ipam = json!({
        "type": "static",
        "addresses": [{ "address": "10.1.2.7/24", "gateway": "10.1.2.1" }, { "address": "fd00:1:2::7/64" }],
        "routes": [{ "dst": "0.0.0.0/0" }],
        "dns": { "nameservers": ["192.0.2.53"] },
    });
    Conf::bridge("web").with("isGateway", true).with("ipam", ipam)
}
