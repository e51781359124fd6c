//! Clean-ups beside a runtime that starts containers, and knows nothing of cnm's commands.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use cnm_tests::{Conf, Finished, Host, Sandbox, eventually};
use serde_json::{Value, json};

use crate::test_host::TestHost;

fn add_network(host: &TestHost, conf: Conf) -> Conf {
    let conf = conf.version("1.1.0").subnet("10.7.0.0/24");
    host.add_network(conf.name(), "1.1.0", json!([serde_json::from_slice::<Value>(&conf.bytes()).unwrap()]));
    conf
}

/// Waits until `count` processes wait for a lock on one of the `files`.
fn wait_for_blocked_processes(files: &[&File], count: usize) {
    let describe = |file: &&File| {
        let data = file.metadata().unwrap();
        format!("{:02x}:{:02x}:{} ", nix::libc::major(data.dev()), nix::libc::minor(data.dev()), data.ino())
    };
    let ids = Vec::from_iter(files.iter().map(describe));
    eventually("the processes wait for a lock", || {
        let locks = fs::read_to_string("/proc/locks").unwrap();
        let is_blocked = |line: &&str| line.contains("->") && ids.iter().any(|id| line.contains(id));
        if locks.lines().filter(is_blocked).count() >= count { Ok(()) } else { Err(locks) }
    });
}

/// Locks a network's reservations, so that an ADD stops after it has created its link. Returns that lock, and the open
/// file of the host lock.
fn lock_reservations(host: &Host, conf: &Conf) -> [File; 2] {
    let locks = [&format!("/var/lib/cni/networks/{}/lock", conf.name()), "/run/cnm.lock"].map(|path| {
        host.write_file(path, "");
        host.enter(|| File::open(path)).unwrap()
    });
    locks[0].lock().unwrap();
    locks
}

/// Runs `command` while the ADD of `sandbox` has created its link, and waits for its address. Asserts that the
/// container is connected afterwards.
pub(crate) fn run_during_add(
    host: &Host,
    conf: &Conf,
    sandbox: &Sandbox,
    command: impl FnOnce() -> Finished + Send,
) -> Finished {
    let [store_lock, host_lock] = lock_reservations(host, conf);
    let add = host.call("ADD", conf, sandbox).start();
    wait_for_blocked_processes(&[&store_lock], 1);

    let finished = thread::scope(|scope| {
        let command = scope.spawn(command);
        wait_for_blocked_processes(&[&store_lock, &host_lock], 2);
        store_lock.unlock().unwrap();
        command.join().unwrap()
    });
    host.check(&conf.clone().prev_result(&add.finish().result()), sandbox).succeeds_silently();
    finished
}

#[test]
fn prune_waits_for_a_container_that_is_starting() {
    let host = TestHost::new();
    let conf = add_network(&host, Conf::bridge("shop").with_nat());
    let _ = run_during_add(&host, &conf, &host.sandbox("one"), || host.run_cnm("prune shop")).expect_success();
}

#[test]
fn prune_keeps_a_container_that_returns_after_its_saved_result_was_found_stale() {
    let host = TestHost::new();
    let conf = add_network(&host, Conf::bridge("shop").with_nat());
    let [old, other, returning] = ["old", "other", "returning"].map(|name| host.sandbox(name));
    host.cnm("connect shop old --id returning");
    host.call("DEL", &conf, &old).container("returning").run().succeeds_silently();
    host.delete(old);

    // Another container's ADD holds prune up before the DEL of the stale result.
    let [store_lock, host_lock] = lock_reservations(&host, &conf);
    let other_add = host.call("ADD", &conf, &other).start();
    wait_for_blocked_processes(&[&store_lock], 1);
    let result = thread::scope(|scope| {
        scope.spawn(|| host.cnm("prune shop"));
        wait_for_blocked_processes(&[&store_lock, &host_lock], 2);
        let add = host.call("ADD", &conf, &returning).start();
        wait_for_blocked_processes(&[&store_lock, &host_lock], 3);
        store_lock.unlock().unwrap();
        add.finish().result()
    });

    other_add.finish().succeeds();
    host.check(&conf.prev_result(&result), &returning).succeeds_silently();
}

#[test]
fn rm_refuses_a_network_in_which_a_container_is_starting() {
    let host = TestHost::new();
    let conf = add_network(&host, Conf::bridge("shop").with_nat());
    let error = run_during_add(&host, &conf, &host.sandbox("one"), || host.run_cnm("network rm shop")).error_text();
    assert!(error.contains("network shop is used by a container"), "{error}");
    host.cnm("inspect shop");
}

#[test]
fn prune_of_an_empty_network_waits_for_a_container_that_starts_on_the_same_bridge() {
    let host = TestHost::new();
    let empty = add_network(&host, Conf::bridge("empty").with("bridge", "br0"));
    let (one, _) = host.attach(&empty, "one");
    host.del(&empty, &one).succeeds_silently();

    let conf = Conf::bridge("shop").with("bridge", "br0").subnet("10.8.0.0/24");
    let _ = run_during_add(&host, &conf, &one, || host.run_cnm("prune empty")).expect_success();
}

#[test]
fn repeated_prunes_disturb_none_of_many_starts() {
    for conf in
        [Conf::bridge("shop").with_nat(), Conf::new("ptp", "shop"), Conf::macvlan("shop").with("master", "eth0")]
    {
        let host = TestHost::new();
        let _outside = host.outside();
        let conf = add_network(&host, conf);
        let sandboxes = host.sandboxes(30);

        let has_started_all = AtomicBool::new(false);
        let outcomes = thread::scope(|scope| {
            scope.spawn(|| {
                for _ in (0..1000).take_while(|_| !has_started_all.load(Ordering::Relaxed)) {
                    host.cnm("prune shop");
                }
            });
            let outcomes = Vec::from_iter(sandboxes.iter().map(|sandbox| host.add(&conf, sandbox)));
            has_started_all.store(true, Ordering::Relaxed);
            outcomes
        });
        for (sandbox, outcome) in sandboxes.iter().zip(outcomes) {
            host.check(&conf.clone().prev_result(&outcome.result()), sandbox).succeeds_silently();
        }
    }
}
