//! SIGKILL at every system call of ADD and DEL: the next DEL or GC removes what is left, including the network's links.

use cnm_tests::{Conf, Host, KillTest, tests_in_parts};
use serde_json::json;

use super::{HERE, THERE, V4, minimal_overlay};

tests_in_parts!(
    del_cleans_up_after_a_killed_add,
    gc_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_del,
    gc_cleans_up_after_a_killed_del,
);

/// Returns a test of a network with one endpoint, firewall rules and static entries for other hosts.
fn kill_test() -> KillTest {
    let conf: Conf = minimal_overlay("blue", 42)
        .subnet(V4)
        .with_nat()
        .with("macspoofchk", true)
        .with("fdb", json!([{ "mac": "02:00:00:00:09:01", "vtep": THERE }]))
        .with("neighbours", json!([{ "ip": "10.1.2.91", "mac": "02:00:00:00:09:01" }]));
    let host = Host::new();
    for line in ["link add up0 type veth peer name far0", "link set far0 up", "link set up0 up"] {
        host.run(&format!("ip {line}"));
    }
    host.run(&format!("ip addr add {HERE}/24 dev up0"));
    KillTest::new(host, conf)
}

fn del_cleans_up_after_a_killed_add(part: usize) {
    kill_test().kill_add(part, KillTest::del);
}

fn gc_cleans_up_after_a_killed_add(part: usize) {
    kill_test().kill_add(part, KillTest::gc);
}

fn del_cleans_up_after_a_killed_del(part: usize) {
    kill_test().kill_del(part, KillTest::del);
}

fn gc_cleans_up_after_a_killed_del(part: usize) {
    kill_test().kill_del(part, KillTest::gc);
}
