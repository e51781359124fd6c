//! Mode passthru: one endpoint has the master for itself.

use std::thread;

use cnm_tests::{Host, Lan};

use super::{host_access_network, network};

#[test]
fn a_second_endpoint_is_refused() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let conf = network().with("mode", "passthru");
    let (one, result) = host.attach(&conf, "first-one");
    let two = host.sandbox("two");
    let before = host.snapshot();
    for second in [conf.clone(), network()] {
        host.add(&second, &two).fails_with(7, &["passthru", "eth0", "first-one"]);
        host.assert_unchanged(&before);
    }
    lan.station.assert_reaches(result.ip());
    host.del(&conf, &one).succeeds_silently();
    host.add(&conf, &two).succeeds();
}

#[test]
fn passthru_is_refused_if_the_master_is_in_use() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (_one, _) = host.attach(&network(), "first-one");
    let two = host.sandbox("two");
    let before = host.snapshot();
    host.add(&network().with("mode", "passthru"), &two).fails_with(7, &["passthru", "eth0", "first-one"]);
    host.assert_unchanged(&before);
}

#[test]
fn check_and_del_work_with_the_masters_mac() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let conf = network().with("mode", "passthru").with("mac", "02:00:00:00:00:0a");
    host.prepare_network(&conf);
    let one = host.sandbox("one");
    let before = host.snapshot();
    let result = host.add(&conf, &one).result();
    assert_eq!(result.mac("eth0"), Some(host.link("eth0").mac));
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
    host.assert_unchanged(&before);
}

/// The host's interface on the network would need the same master.
#[test]
fn host_access_is_refused_if_the_master_is_in_use_by_passthru() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let (_one, _) = host.attach(&network().with("mode", "passthru"), "first-one");
    let two = host.sandbox("two");
    let before = host.snapshot();
    let other = host_access_network().with("name", "other");
    host.add(&other, &two).fails_with(7, &["passthru", "eth0", "first-one", "must be the only one on its parent"]);
    host.assert_unchanged(&before);
}

#[test]
fn of_two_parallel_adds_only_one_succeeds() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let conf = network().with("mode", "passthru");
    host.prepare_network(&conf);
    let both = host.sandboxes(2);
    let before = host.snapshot();
    for _ in 0..5 {
        let outcomes: Vec<_> = thread::scope(|scope| {
            let calls: Vec<_> = both.iter().map(|one| scope.spawn(|| host.add(&conf, one))).collect();
            calls.into_iter().map(|call| call.join().expect("no call panics")).collect()
        });
        let winner = outcomes.iter().position(|outcome| outcome.status.success()).expect("one of them");
        outcomes[1 - winner].fails_with(7, &["mode passthru: eth0 is already in use by"]);
        assert!(both[winner].has_link("eth0") && !both[1 - winner].has_link("eth0"));
        lan.station.assert_reaches(outcomes[winner].result().ip());
        for one in &both {
            host.del(&conf, one).succeeds_silently();
        }
        host.assert_unchanged(&before);
    }
}
