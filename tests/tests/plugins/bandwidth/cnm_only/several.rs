//! Several interfaces, other queueing disciplines, and parallel calls.

use cnm_tests::{AddResult, Host, Sandbox};

use crate::bandwidth::{ifb, limits, network, qdisc};

#[track_caller]
fn second_interface(host: &Host, one: &Sandbox) -> AddResult {
    host.call("ADD", &network(), one).ifname("eth1").run().result()
}

#[test]
fn each_interface_of_a_container_has_its_own_ifb_device() {
    let (host, one, first) = Host::with_container(&network());
    let second = second_interface(&host, &one);
    let before = host.snapshot();
    let (slow, fast) = (limits(0, 8_000_000), limits(0, 80_000_000));
    host.add_chained(&slow, &one, &first).succeeds();
    let on_second = |verb: &str, conf: &cnm_tests::Conf| host.call(verb, conf, &one).ifname("eth1").run();
    let result = on_second("ADD", &fast.clone().prev_result(&second)).result();
    let other = result.interfaces().last().expect("its device").clone();
    assert!(other.starts_with("bwp") && other.len() == 15 && other != ifb(), "{other}");
    assert_eq!(qdisc(&host, ifb(), "tbf")["options"]["rate"], 1_000_000);
    assert_eq!(qdisc(&host, &other, "tbf")["options"]["rate"], 10_000_000);
    on_second("CHECK", &fast.clone().prev_result(&result)).succeeds_silently();
    host.check(&slow.clone().prev_result(&first), &one).succeeds_silently();
    // Each DEL deletes only the device of its interface.
    host.del(&slow.clone(), &one).succeeds_silently();
    assert!(!host.has_link(ifb()) && host.has_link(&other));
    on_second("CHECK", &fast.clone().prev_result(&result)).succeeds_silently();
    on_second("DEL", &fast).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn existing_queueing_disciplines_are_kept_and_named() {
    for (qdisc, kind) in [("root handle 7: tbf rate 1mbit burst 10kb latency 9ms", "tbf 7:"), ("clsact", "clsact")] {
        let (host, one, attached) = Host::with_container(&network());
        host.run(&format!("tc qdisc add dev {} {qdisc}", attached.host_link()));
        let before = host.snapshot();
        let failure = host.add_chained(&limits(8_000_000, 8_000_000), &one, &attached).fails();
        failure.assert_contains(&[kind, &attached.host_link()]);
        host.assert_unchanged(&before);
    }
}

#[test]
fn another_add_replaces_the_limits() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    for conf in
        [limits(8_000_000, 0), limits(8_000_000, 16_000_000), limits(16_000_000, 8_000_000), limits(0, 8_000_000)]
    {
        for _ in 0..2 {
            let result = host.add_chained(&conf, &one, &attached).result();
            host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
        }
    }
    host.del(&limits(0, 8_000_000).prev_result(&attached), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn another_add_deletes_the_limits_that_it_omits() {
    let (host, one, attached) = Host::with_container(&network());
    let port = attached.host_link();
    let has_qdisc = |kind: &str| host.qdiscs(&port).iter().any(|qdisc| qdisc["kind"] == kind);
    let both = limits(8_000_000, 16_000_000);
    for first in [both.clone(), both.with("unshapedSubnets", vec!["10.0.0.0/8"])] {
        for (ingress, egress) in [(8_000_000, 0), (0, 8_000_000), (0, 0)] {
            host.add_chained(&first, &one, &attached).succeeds();
            host.add_chained(&limits(ingress, egress), &one, &attached).succeeds();
            assert_eq!(has_qdisc("tbf") || has_qdisc("htb"), ingress != 0);
            assert_eq!((has_qdisc("ingress"), host.has_link(ifb())), (egress != 0, egress != 0));
        }
    }
}

#[test]
fn a_second_entry_of_the_chain_changes_only_the_directions_that_it_limits() {
    const RATE: u64 = 8_000_000;
    let directions = [(RATE, 0), (0, RATE), (RATE, RATE), (0, 0)];
    for first in directions {
        for second in directions.map(|(ingress, egress)| (2 * ingress, 2 * egress)) {
            let (host, one, attached) = Host::with_container(&network());
            let expected = limits(first.0.max(second.0), first.1.max(second.1));
            // A runtime may repeat the whole chain.
            for _ in 0..2 {
                let after_first = host.add_chained(&limits(first.0, first.1), &one, &attached).result();
                let result = host.add_chained(&limits(second.0, second.1), &one, &after_first).result();
                host.check(&expected.clone().prev_result(&result), &one).succeeds_silently();
            }
        }
    }
}

#[test]
fn other_programs_keep_their_queueing_disciplines_in_a_direction_without_limit() {
    for (qdisc, kind, conf) in [
        ("root handle 1: tbf rate 1mbit burst 10kb latency 9ms", "tbf", limits(0, 8_000_000)),
        ("root handle 1: htb", "htb", limits(0, 8_000_000)),
        ("ingress", "ingress", limits(8_000_000, 0)),
        ("clsact", "clsact", limits(8_000_000, 0)),
    ] {
        let (host, one, attached) = Host::with_container(&network());
        let port = attached.host_link();
        host.run(&format!("tc qdisc add dev {port} {qdisc}"));
        for conf in [&conf, &conf, &limits(0, 0).with("ingressRate", 0).with("egressRate", 0)] {
            host.add_chained(conf, &one, &attached).succeeds();
        }
        let qdiscs = host.qdiscs(&port);
        assert!(qdiscs.len() == 1 && qdiscs[0]["kind"] == kind, "{qdisc}: {qdiscs:?}");
    }
}

#[test]
fn parallel_adds_and_dels_leave_nothing() {
    let host = Host::new();
    let sandboxes = host.sandboxes(12);
    let attached: Vec<AddResult> = sandboxes.iter().map(|sandbox| host.add(&network(), sandbox).result()).collect();
    let before = host.snapshot();
    let conf = limits(8_000_000, 8_000_000);
    for verb in ["ADD", "DEL"] {
        let all: Vec<_> = sandboxes
            .iter()
            .zip(&attached)
            .map(|(sandbox, attached)| host.call(verb, &conf.clone().prev_result(attached), sandbox).start())
            .collect();
        all.into_iter().for_each(|call| drop(call.finish().succeeds()));
        let devices = host.links().iter().filter(|link| link.name.starts_with("bwp")).count();
        assert_eq!(devices, if verb == "ADD" { 12 } else { 0 });
    }
    host.assert_unchanged(&before);
}

/// The plugin sends more netlink messages than fit into the socket's buffer of answers at once.
#[test]
fn limits_can_have_500_subnets() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    let subnets: Vec<String> = (0..500).map(|n| format!("10.{}.{}.0/24", n / 250, n % 250)).collect();
    let conf = limits(8_000_000, 8_000_000).with("unshapedSubnets", subnets);
    let result = host.add_chained(&conf, &one, &attached).result();
    assert_eq!(host.filters(ifb(), "1:").len(), 500);
    assert_eq!(host.filters(&attached.host_link(), "1:").len(), 500);
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf.prev_result(&result), &one).succeeds_silently();
    host.assert_unchanged(&before);
}
