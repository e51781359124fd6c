//! Many endpoints on one master, and parallel calls.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use cnm_tests::{Conf, Host, Lan};
use serde_json::json;

use super::{host_access_network, links};
use crate::macvlan::V4;

#[test]
fn one_master_can_have_200_endpoints() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let range = json!([{ "subnet": V4, "rangeStart": "10.1.2.30", "rangeEnd": "10.1.2.240" }]);
    let conf = Conf::macvlan("lan").range_set(range);
    let sandboxes = host.sandboxes(200);
    host.run_in_parallel("ADD", &conf, &sandboxes);
    let last = sandboxes[199].address_texts("eth0").pop().expect("an address");
    let (last, _) = last.split_once('/').expect("with prefix length");
    lan.station.assert_reaches(last);
    sandboxes[0].assert_reaches(last);
    host.run_in_parallel("DEL", &conf, &sandboxes);
    assert!(sandboxes.iter().all(|sandbox| !sandbox.has_link("eth0")));
    assert_eq!(host.reserved_addresses("lan"), Vec::<String>::new());
}

/// The first ADD creates the host's interface on the network, the last DEL deletes it.
#[test]
fn parallel_adds_and_dels_keep_the_hosts_interface() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    host.prepare_network(&host_access_network());
    let (come, go) = (host.sandboxes(4), (0..4).map(|n| host.sandbox(&format!("g{n}"))).collect::<Vec<_>>());
    let before = host.snapshot();
    for _ in 0..3 {
        host.run_in_parallel("ADD", &host_access_network(), &go);
        thread::scope(|scope| {
            scope.spawn(|| host.run_in_parallel("ADD", &host_access_network(), &come));
            scope.spawn(|| host.run_in_parallel("DEL", &host_access_network(), &go));
        });
        for sandbox in &come {
            let address = sandbox.address_texts("eth0")[0].split_once('/').expect("with prefix length").0.to_owned();
            host.assert_reaches(address);
        }
        host.run_in_parallel("DEL", &host_access_network(), &come);
        assert_eq!(links(&host, "mv-"), Vec::<String>::new());
    }
    host.assert_unchanged(&before);
}

/// Runs ADD for fifty sandboxes, while GC runs all the time. Every second ADD is killed.
#[test]
fn killed_adds_during_gc_leave_nothing_after_del() {
    let host = Host::new();
    let lan = Lan::new(&host);
    let wide = json!([{ "subnet": V4, "rangeStart": "10.1.2.140", "rangeEnd": "10.1.2.250" }]);
    let v6 = json!([{ "subnet": crate::macvlan::V6, "rangeStart": "fd00:1:2::140", "rangeEnd": "fd00:1:2::250" }]);
    let conf = host_access_network().without("ipam").range_set(wide).range_set(v6);
    host.prepare_network(&conf);
    let sandboxes = host.sandboxes(50);
    let before = host.snapshot();
    let killed = AtomicUsize::new(0);
    let (share, done) = (sandboxes.len().div_ceil(4), AtomicUsize::new(0));
    thread::scope(|scope| {
        for (n, some) in sandboxes.chunks(share).enumerate() {
            let (host, conf, killed, done) = (&host, &conf, &killed, &done);
            scope.spawn(move || {
                for (m, sandbox) in some.iter().enumerate() {
                    let call = host.call("ADD", conf, sandbox);
                    // Kill the plugin after 0 to 5 ms.
                    let timeout = format!("timeout -s KILL 0.{:06}", 30 * m * m + 40 * n);
                    let outcome = if m % 2 == 0 { call.run() } else { call.with_wrapper(&timeout).run() };
                    if m % 2 == 1 && !outcome.status.success() {
                        killed.fetch_add(1, Ordering::Relaxed);
                    }
                }
                done.fetch_add(1, Ordering::Relaxed);
            });
        }
        scope.spawn(|| {
            while done.load(Ordering::Relaxed) < 4 {
                host.gc(&conf).succeeds_silently();
            }
        });
    });
    assert!(killed.load(Ordering::Relaxed) > 0, "all calls ended before they were killed");
    host.run_in_parallel("DEL", &conf, &sandboxes);
    host.assert_unchanged(&before);
    // The network can be used again.
    let result = host.add(&conf, &sandboxes[0]).result();
    host.assert_reaches(result.ip());
    lan.station.assert_reaches(result.ip());
}

#[test]
fn the_host_reaches_all_of_many_endpoints() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    let wide = json!([{ "subnet": V4, "rangeStart": "10.1.2.140", "rangeEnd": "10.1.2.250" }]);
    let conf = host_access_network().without("ipam").range_set(wide).with("hostAddress", "10.1.2.130");
    host.prepare_network(&conf);
    let sandboxes = host.sandboxes(60);
    let before = host.snapshot();
    host.run_in_parallel("ADD", &conf, &sandboxes);
    let address = |sandbox: &cnm_tests::Sandbox| {
        sandbox.address_texts("eth0")[0].split_once('/').expect("with prefix length").0.to_owned()
    };
    for sandbox in sandboxes.iter().step_by(7) {
        host.assert_reaches(address(sandbox));
        sandbox.assert_reaches("10.1.2.130");
    }
    let (deleted, left) = sandboxes.split_at(30);
    host.run_in_parallel("DEL", &conf, deleted);
    host.assert_reaches(address(&left[0]));
    host.assert_reaches(address(&left[29]));
    host.run_in_parallel("DEL", &conf, left);
    host.assert_unchanged(&before);
}
