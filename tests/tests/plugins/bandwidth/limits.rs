//! Limits of the configuration and the runtime.

use cnm_tests::{Conf, Host};
use serde_json::json;

use crate::bandwidth::{bandwidth, ifb, limits, network, qdisc};

#[test]
fn without_limits_nothing_is_created() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    let zero = json!({ "ingressRate": 0, "ingressBurst": 0, "egressRate": 0, "egressBurst": 0 });
    for conf in [
        bandwidth(),
        bandwidth().with("ingressRate", 0).with("ingressBurst", 0),
        bandwidth().with("runtimeConfig", json!({ "bandwidth": zero })),
    ] {
        assert_eq!(host.add_chained(&conf, &one, &attached).result(), attached);
        host.assert_unchanged(&before);
        host.del(&conf.prev_result(&attached), &one).succeeds_silently();
        host.assert_unchanged(&before);
    }
}

#[test]
fn ingress_is_limited_on_the_veth_and_egress_on_an_ifb_device() {
    for (ingress, egress) in [(20_000_000, 0), (0, 40_000_000), (20_000_000, 40_000_000)] {
        let (host, one, attached) = Host::with_container(&network());
        let result = host.add_chained(&limits(ingress, egress), &one, &attached).result();
        let port = attached.host_link();
        assert_eq!(host.qdiscs(&port).iter().any(|found| found["kind"] == "tbf"), ingress != 0);
        assert_eq!(host.qdiscs(&port).iter().any(|found| found["kind"] == "ingress"), egress != 0);
        assert_eq!(host.has_link(ifb()), egress != 0);
        let mut expected = attached.interfaces();
        if ingress != 0 {
            let options = &qdisc(&host, &port, "tbf")["options"];
            assert_eq!((&options["rate"], &options["burst"]), (&json!(2_500_000), &json!(125_000)));
        }
        if egress != 0 {
            let options = &qdisc(&host, ifb(), "tbf")["options"];
            assert_eq!((&options["rate"], &options["burst"]), (&json!(5_000_000), &json!(250_000)));
            assert_eq!(host.filters(&port, "ffff:").len(), 1);
            let link = host.link(ifb());
            assert!(link.up && link.kind == "ifb");
            assert_eq!(link.mtu, host.link(&port).mtu);
            assert_eq!(result.mac(ifb()), Some(link.mac));
            expected.push(ifb().into());
        }
        assert_eq!(result.interfaces(), expected);
        assert_eq!(result.addresses(), attached.addresses());
    }
}

#[test]
fn configured_limits_override_the_runtimes_limits() {
    let limits_of_runtime = json!({ "ingressRate": 8_000_000, "ingressBurst": 800_000 });
    // containerd (go-cni) capitalises the keys, and sends this burst if none is configured.
    let capitalised =
        json!({ "IngressRate": 8_000_000, "IngressBurst": 4_294_967_295u64, "EgressRate": 0, "EgressBurst": 0 });
    let runtime = |conf: Conf, limits| conf.with("runtimeConfig", json!({ "bandwidth": limits }));
    for (conf, rate) in [
        (runtime(bandwidth(), limits_of_runtime.clone()), 1_000_000),
        (runtime(bandwidth(), capitalised), 1_000_000),
        (runtime(limits(16_000_000, 0), limits_of_runtime), 2_000_000),
    ] {
        let (host, one, attached) = Host::with_container(&network());
        host.add_chained(&conf, &one, &attached).succeeds();
        assert_eq!(qdisc(&host, &attached.host_link(), "tbf")["options"]["rate"], rate);
        assert!(!host.has_link(ifb()));
    }
}

#[test]
fn invalid_limits_are_refused() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    for (conf, words) in [
        (bandwidth().with("ingressRate", 8000), &["if rate is set, burst must also be set"][..]),
        (bandwidth().with("egressBurst", 8000), &["if burst is set, rate must also be set"]),
        (
            bandwidth().with("egressRate", 8000).with("egressBurst", 4_294_967_295u64 * 8),
            &["burst cannot be more than 4GB"],
        ),
        (bandwidth().with("egressRate", -1).with("egressBurst", 8), &["egressRate"]),
        (bandwidth().with("egressRate", "10M").with("egressBurst", 8), &["egressRate"]),
    ] {
        host.add_chained(&conf, &one, &attached).fails().assert_contains(words);
        host.assert_unchanged(&before);
    }
}
