//! DEL of limits.

use cnm_tests::Host;

use crate::bandwidth::{ifb, limits, network};

#[test]
fn del_deletes_the_ifb_device_and_is_idempotent() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = limits(8_000_000, 16_000_000);
    let without_limits = crate::bandwidth::bandwidth();
    for call in [
        host.call("DEL", &conf.clone().prev_result(&attached), &one),
        host.call("DEL", &conf, &one),
        host.call("DEL", &without_limits, &one),
        host.call("DEL", &conf, &one).netns(""),
        host.call("DEL", &conf, &one).netns("/run/netns/missing"),
    ] {
        // The reference plugin leaves its queueing disciplines on the veth and fails to add them again.
        host.try_run(&format!("tc qdisc del dev {} root", attached.host_link()));
        host.try_run(&format!("tc qdisc del dev {} ingress", attached.host_link()));
        host.add_chained(&conf, &one, &attached).succeeds();
        assert!(host.has_link(ifb()));
        call.clone().run().succeeds_silently();
        assert!(!host.has_link(ifb()));
        call.run().succeeds_silently();
    }
}

#[test]
fn del_of_bridge_and_bandwidth_leaves_nothing() {
    let (host, one, attached) = Host::with_container(&network());
    host.del(&crate::bandwidth::network().prev_result(&attached), &one).succeeds_silently();
    let before = host.snapshot();
    for without_netns in [false, true] {
        let attached = host.add(&crate::bandwidth::network(), &one).result();
        let conf = limits(8_000_000, 16_000_000);
        let result = host.add_chained(&conf, &one, &attached).result();
        for conf in [conf, crate::bandwidth::network()] {
            let call = host.call("DEL", &conf.prev_result(&result), &one);
            if without_netns { call.netns("") } else { call }.run().succeeds_silently();
        }
        if without_netns && one.has_link("eth0") {
            // Without a namespace the reference plugin `bridge` deletes nothing.
            one.run("ip link del eth0");
        }
        host.assert_unchanged(&before);
    }
}
