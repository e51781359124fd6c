//! Tests of the plugin `tuning`. As in a runtime, it is called after the plugin `bridge`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod check;
mod cnm_only;
mod smoke;

use cnm_tests::Conf;

/// The directory of the files in which the original values are saved.
const DIRECTORY: &str = "/run/cni/tuning";

/// Returns a network with IPv4 and IPv6.
fn network() -> Conf {
    Conf::bridge("web").subnet("10.1.2.0/24").subnet("fd00:1:2::/64").with("isGateway", true)
}

/// Returns a configuration of the plugin without values to change.
fn tuning() -> Conf {
    Conf::new("tuning", "web")
}
