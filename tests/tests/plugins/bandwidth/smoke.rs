//! The throughput of limited containers, measured by iperf3.

use std::net::IpAddr;

use cnm_tests::{AddResult, Host, Namespace, Sandbox, UPLINK};

use serde_json::json;

use crate::bandwidth::{limits, network};

/// How often a measurement is tried: a busy machine can be slower than the limit.
const TRIES: usize = 4;

/// Checks that the throughput is never more than 10 % above the limit, and once at most 10 % below it. `into`: towards
/// the sandbox.
#[track_caller]
fn assert_limited(from: &Namespace, sandbox: &Sandbox, address: IpAddr, into: bool, rate: f64) {
    let mut best: f64 = 0.0;
    for _ in 0..TRIES {
        // The sandbox is always the server.
        let measured = from.throughput(sandbox, address, !into);
        assert!(measured < rate * 1.1, "{measured} bits per second, the limit is {rate}");
        best = best.max(measured);
        if best > rate * 0.9 {
            return;
        }
    }
    panic!("only {best} bits per second, the limit is {rate}");
}

/// Checks that the throughput is far above all limits of these tests.
#[track_caller]
fn assert_not_limited(from: &Namespace, sandbox: &Sandbox, address: IpAddr, into: bool) {
    let fast = (0..TRIES).any(|_| from.throughput(sandbox, address, !into) > 100e6);
    assert!(fast, "less than 100 Mbit per second without a limit");
}

#[test]
fn ipv4_is_limited_in_both_directions() {
    let (host, one, attached) = Host::with_container(&network());
    host.add_chained(&limits(20_000_000, 30_000_000), &one, &attached).succeeds();
    assert_limited(&host, &one, attached.addresses()[0].addr(), true, 20e6);
    assert_limited(&host, &one, attached.addresses()[0].addr(), false, 30e6);
}

#[test]
fn ipv6_is_limited_in_both_directions() {
    let (host, one, attached) = Host::with_container(&network());
    host.add_chained(&limits(30_000_000, 20_000_000), &one, &attached).succeeds();
    assert_limited(&host, &one, attached.addresses()[1].addr(), true, 30e6);
    assert_limited(&host, &one, attached.addresses()[1].addr(), false, 20e6);
}

#[test]
fn a_limit_of_one_direction_does_not_affect_the_other() {
    let (host, one, attached) = Host::with_container(&network());
    host.add_chained(&limits(20_000_000, 0), &one, &attached).succeeds();
    assert_limited(&host, &one, attached.addresses()[0].addr(), true, 20e6);
    assert_not_limited(&host, &one, attached.addresses()[0].addr(), false);
}

mod cnm_only {
    use super::*;

    /// containerd and CRI-O send the maximum burst if none is configured. The reference plugin then does not limit the
    /// rate for minutes.
    #[test]
    fn with_the_greatest_burst_the_rate_is_still_limited() {
        let (host, one, attached) = Host::with_container(&network());
        let runtime = json!({ "IngressRate": 20_000_000, "IngressBurst": 4_294_967_295u64 });
        let conf = crate::bandwidth::bandwidth().with("runtimeConfig", json!({ "bandwidth": runtime }));
        host.add_chained(&conf, &one, &attached).succeeds();
        let address = attached.addresses()[0].addr();
        // First use up the burst, which allows one second without a limit.
        let _ = host.throughput(&one, address, false);
        assert_limited(&host, &one, address, true, 20e6);
    }

    /// Creates a sandbox and a machine outside the host, with routes between them.
    fn sandbox_and_outside() -> (Host, Sandbox, AddResult, Sandbox) {
        let (host, one, attached) = Host::with_container(&network());
        let outside = host.outside();
        for (family, beyond, gateway, subnet, uplink) in [
            ("-4", "198.51.100.0/24", "10.1.2.1", "10.1.2.0/24", UPLINK[0]),
            ("-6", "2001:db8:51::/64", "fd00:1:2::1", "fd00:1:2::/64", UPLINK[1]),
        ] {
            one.run(&format!("ip {family} route add {beyond} via {gateway}"));
            outside.run(&format!("ip {family} route add {subnet} via {uplink}"));
        }
        host.set_sysctl("net/ipv4/ip_forward", "1");
        host.set_sysctl("net/ipv6/conf/all/forwarding", "1");
        (host, one, attached, outside)
    }

    #[test]
    fn traffic_with_unshaped_subnets_is_not_limited() {
        let (host, one, attached, outside) = sandbox_and_outside();
        let subnets = json!(["198.51.100.0/24", "2001:db8:51::/64"]);
        host.add_chained(&limits(20_000_000, 20_000_000).with("unshapedSubnets", subnets), &one, &attached).succeeds();
        for (address, into) in [(0, true), (1, false)] {
            let address = attached.addresses()[address].addr();
            assert_limited(&host, &one, address, into, 20e6);
            assert_not_limited(&outside, &one, address, into);
        }
    }

    #[test]
    fn only_traffic_with_shaped_subnets_is_limited() {
        let (host, one, attached, outside) = sandbox_and_outside();
        let subnets = json!(["198.51.100.0/24", "2001:db8:51::/64"]);
        host.add_chained(&limits(20_000_000, 20_000_000).with("shapedSubnets", subnets), &one, &attached).succeeds();
        for (address, into) in [(0, false), (1, true)] {
            let address = attached.addresses()[address].addr();
            assert_limited(&outside, &one, address, into, 20e6);
            assert_not_limited(&host, &one, address, into);
        }
    }
}
