//! Tests of the plugin `macvlan`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod check;
mod cnm_only;
mod detach;
mod keys;
mod smoke;

use cnm_tests::Conf;
use serde_json::json;

/// The subnets of the LAN ([`cnm_tests::Lan`]).
const V4: &str = "10.1.2.0/24";
const V6: &str = "fd00:1:2::/64";

/// Returns a network with IPv4 and no routes. Containers get addresses from 10.1.2.100.
fn ipv4_network() -> Conf {
    Conf::macvlan("lan").range_set(json!([{ "subnet": V4, "rangeStart": "10.1.2.100", "rangeEnd": "10.1.2.120" }]))
}

/// Returns a network with IPv4 and IPv6, and default routes through the LAN's router.
fn dual_stack_network() -> Conf {
    let v6 = json!([{ "subnet": V6, "rangeStart": "fd00:1:2::100", "rangeEnd": "fd00:1:2::120" }]);
    ipv4_network().range_set(v6).routes(&["0.0.0.0/0", "::/0"])
}
