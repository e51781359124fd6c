//! STATUS: whether the kernel has what ADD needs.

use cnm_tests::Host;
use serde_json::json;

use super::NEWEST;
use crate::bandwidth::{bandwidth, limits, network};

#[test]
fn status_succeeds_and_changes_nothing() {
    let (host, one, attached) = Host::with_container(&network());
    let subnets = |conf: cnm_tests::Conf| conf.with("shapedSubnets", json!(["10.0.0.0/8", "fd00::/64"]));
    let runtime = bandwidth().with("capabilities", json!({ "bandwidth": true }));
    let before = host.snapshot();
    for conf in [runtime, limits(8_000_000, 8_000_000), subnets(limits(8_000_000, 8_000_000))] {
        let conf = conf.version(NEWEST);
        host.status(&conf).succeeds_silently();
        assert_eq!(host.snapshot(), before, "{conf:?}");
    }
    // STATUS tests `lo`, and must not change a queueing discipline on it.
    host.run("tc qdisc add dev lo root handle 7: pfifo limit 9");
    let before = host.snapshot();
    for _ in 0..2 {
        host.status(&subnets(limits(8_000_000, 8_000_000)).version(NEWEST)).succeeds_silently();
        assert_eq!(host.snapshot(), before);
    }
    assert!(host.run("tc qdisc show dev lo").contains("pfifo 7: root"), "{}", host.run("tc qdisc show dev lo"));
    host.add_chained(&limits(8_000_000, 8_000_000), &one, &attached).succeeds();
}

#[test]
fn status_fails_without_the_capability_net_admin() {
    let (host, _one, _attached) = Host::with_container(&network());
    let conf = limits(8_000_000, 0).version(NEWEST);
    let call = host.call_plugin(conf.kind(), "STATUS").conf(&conf);
    call.with_wrapper("setpriv --bounding-set -net_admin --inh-caps -net_admin")
        .run()
        .fails()
        .assert_contains(&["ask for the queueing discipline tbf", "root"]);
}
