//! Tests of the plugin `bridge`.
//!
//! The tests in `cnm_only` are about features that the reference plugin does not have. All other tests also pass with
//! the reference plugin.

mod check;
mod cnm_only;
mod detach;
mod gateway;
mod keys;
mod mac;
mod parallel;
mod second_network;
mod smoke;
mod vm;

use cnm_tests::Conf;

/// The subnets of the test networks.
const V4: &str = "10.1.2.0/24";
const V6: &str = "fd00:1:2::/64";

/// Returns a network with IPv4, without a gateway.
fn ipv4_network() -> Conf {
    Conf::bridge("web").subnet(V4)
}

/// Returns a network with IPv4 and IPv6, without a gateway.
fn dual_stack_network() -> Conf {
    ipv4_network().subnet(V6)
}

/// Returns a network with IPv4 and IPv6 whose containers reach other networks by NAT.
fn nat_network() -> Conf {
    dual_stack_network().with_nat()
}
