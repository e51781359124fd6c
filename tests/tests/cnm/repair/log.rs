//! The watcher's log.

use cnm_tests::{Watcher, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::test_host::TestHost;

#[test]
fn a_repair_during_a_runtimes_del_is_not_logged() {
    let host = TestHost::new();
    let list_ifbs = || host.run("ip -brief link show type ifb");
    let connect = |name: &str, subnet: &str| {
        let ipam = json!({"type": "host-local", "subnet": subnet});
        let bandwidth = json!({"type": "bandwidth", "egressRate": 10_000_000, "egressBurst": 100_000});
        host.add_network(name, "1.0.0", json!([{"type": "ptp", "ipam": ipam}, bandwidth]));
        let sandbox = host.sandbox(name);
        host.cnm(&format!("connect {name} {name}"));
        sandbox
    };
    let delete_newest_ifb = || {
        let name = list_ifbs().lines().last().unwrap().split(' ').next().unwrap().to_owned();
        host.run(&format!("ip link delete {name}"));
        eventually("the limit is back", || if list_ifbs().contains(&name) { Ok(()) } else { Err(list_ifbs()) });
    };
    let _leaving = connect("leaving", "10.80.0.0/24");
    let watcher = Watcher::start(&host, "/run/conf");
    let pid = Pid::from_raw(watcher.process.pid());

    // A runtime calls the DEL of `bandwidth` first, and deletes its saved result last.
    delete_newest_ifb();
    kill(pid, Signal::SIGSTOP).unwrap();
    host.run(&format!("rm /var/lib/cni/results/{}", host.saved_results()[0]));
    kill(pid, Signal::SIGCONT).unwrap();
    let _staying = connect("staying", "10.81.0.0/24");
    delete_newest_ifb();

    watcher.wait_for("repaired 1 connection in staying");
    assert!(!watcher.log().iter().any(|line| line.contains("in leaving")), "{:?}", watcher.log());
}
