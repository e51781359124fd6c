//! Tests of the CNI protocol: commands, versions, environment, standard input and output.
//!
//! The tests in `cnm_only` are about features that the reference plugins do not have. All other tests also pass with
//! the reference plugins.

mod cnm_only;
mod containers;
mod environment;
mod several_plugins;
mod streams;
mod versions;

use cnm_tests::{Call, Conf, Host};

/// All versions of the CNI specification.
const VERSIONS: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Returns the network of these tests.
fn network() -> Conf {
    Conf::bridge("web").with("isGateway", true).subnet("10.1.2.0/24")
}

/// Returns a valid call of the plugin `bridge`, which tests change. The sandbox does not exist.
fn call<'h>(host: &'h Host, verb: &str) -> Call<'h> {
    host.call_plugin("bridge", verb).conf(&network()).container("one").ifname("eth0").netns("/run/netns/one")
}
