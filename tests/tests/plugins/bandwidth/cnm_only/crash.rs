//! SIGKILL at every system call of ADD and DEL: the next DEL removes what is left, or GC if the sandbox no longer
//! exists.

use cnm_tests::{Host, KillTest, SystemCalls, tests_in_parts};

use super::NEWEST;
use crate::bandwidth::{bandwidth, limits, network};

tests_in_parts!(
    del_cleans_up_after_a_killed_add,
    del_without_netns_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_del,
    del_cleans_up_after_a_killed_add_and_another_add,
);

fn kill_test() -> KillTest {
    let host = Host::new();
    let (sandbox, attached) = host.attach(&network().version(NEWEST), "one");
    KillTest::chained(host, limits(8_000_000, 16_000_000).version(NEWEST), sandbox, &attached)
}

fn del_cleans_up_after_a_killed_add(part: usize) {
    kill_test().kill_add(part, KillTest::del);
}

fn del_without_netns_cleans_up_after_a_killed_add(part: usize) {
    // The configuration has no limits and no prevResult.
    let del = |test: &KillTest| {
        let conf = bandwidth().version(NEWEST);
        test.host().call("DEL", &conf, test.sandbox()).netns("").run().succeeds_silently();
    };
    kill_test().kill_add(part, del);
}

fn del_cleans_up_after_a_killed_del(part: usize) {
    kill_test().kill_del(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_add_and_another_add(part: usize) {
    kill_test().kill_add(part, KillTest::add_and_del);
}

/// The veth is deleted with the sandbox, but the ifb device stays until GC.
#[test]
fn gc_cleans_up_after_a_killed_add_and_a_deleted_sandbox() {
    let host = Host::new();
    let conf = limits(8_000_000, 16_000_000).version(NEWEST);
    let network = network().version(NEWEST);
    host.prepare_network(&network);
    let before = host.snapshot();
    let probe = host.sandbox("probe");
    let attached = host.add(&network, &probe).result();
    let (calls, outcome) = SystemCalls::count(host.call("ADD", &conf.clone().prev_result(&attached), &probe));
    outcome.succeeds();
    host.del(&conf, &probe).succeeds_silently();
    host.del(&network, &probe).succeeds_silently();
    probe.delete();
    // Only these system calls change the network.
    for (n, point) in calls.kill_points().iter().filter(|point| point.system_call.starts_with("send")).enumerate() {
        let sandbox = host.sandbox(&format!("dead{n}"));
        let attached = host.add(&network, &sandbox).result();
        let _ = point.kill(host.call("ADD", &conf.clone().prev_result(&attached), &sandbox));
        sandbox.delete();
        host.gc(&conf).succeeds_silently();
        host.gc(&network).succeeds_silently();
        let differences = before.compare(&host.snapshot()).err().unwrap_or_default();
        assert!(!differences.contains("bwp") && !differences.contains(" qdisc "), "{point:?}: {differences}");
        assert!(!host.links().iter().any(|link| link.kind == "ifb"), "{point:?}");
    }
}
