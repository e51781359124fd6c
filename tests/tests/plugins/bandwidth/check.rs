//! CHECK of changed limits.

use cnm_tests::Host;

use crate::bandwidth::{bandwidth, ifb, limits, network};

#[test]
fn check_succeeds_after_add_and_fails_after_a_change() {
    for damage in
        ["tc qdisc change dev PORT root handle 1: tbf rate 9mbit burst 50kb latency 25ms", "ip link del DEVICE"]
    {
        let (host, one, attached) = Host::with_container(&network());
        let conf = limits(8_000_000, 16_000_000);
        let result = host.add_chained(&conf, &one, &attached).result();
        let conf = conf.prev_result(&result);
        host.check(&conf, &one).succeeds_silently();
        host.run(&damage.replace("PORT", &attached.host_link()).replace("DEVICE", ifb()));
        let _ = host.check(&conf, &one).fails();
    }
}

#[test]
fn check_fails_without_prev_result_or_with_another_veth() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = limits(8_000_000, 0);
    let _ = host.check(&conf, &one).fails();
    host.add_chained(&conf, &one, &attached).succeeds();
    let mut other = (*attached).clone();
    other["interfaces"][1]["name"] = "veth00000000".into();
    host.check(&conf.prev_result(&other), &one)
        .fails()
        .assert_contains(&["no veth peer of container interface found in host ns"]);
    host.check(&bandwidth().with("ingressRate", 8).prev_result(&attached), &one).fails().assert_contains(&["burst"]);
}
