//! SIGKILL at every system call of ADD and DEL: the next DEL or GC removes what is left, but not the ports that the
//! same container publishes on another network.

use cnm_tests::{Host, KillTest, Sandbox, tests_in_parts};
use serde_json::{Value, json};

use crate::portmap::{mapping, network, portmap};

tests_in_parts!(
    del_cleans_up_after_a_killed_add,
    gc_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_del,
    del_cleans_up_after_a_killed_add_with_iptables,
    del_cleans_up_after_a_killed_del_with_iptables,
    del_cleans_up_after_a_killed_add_with_legacy_iptables,
    del_cleans_up_after_a_killed_del_with_legacy_iptables,
);

/// Returns the result of the plugin that has attached the sandbox to `bridge`.
fn previous(sandbox: &Sandbox, bridge: &str, number: u8) -> Value {
    json!({ "cniVersion": "1.0.0",
        "interfaces": [{ "name": bridge }, { "name": "eth0", "sandbox": sandbox.path() }],
        "ips": [{ "address": format!("10.1.{number}.2/24"), "interface": 1 },
                { "address": format!("fd00:1:{number}::2/64"), "interface": 1 }] })
}

/// Returns a test of a container that also publishes the same ports on another network.
fn kill_test(host: Host, backend: &str) -> KillTest {
    let ports = [mapping(8080, 80, "tcp"), mapping(53, 53, "udp")];
    let conf = portmap(&network("web", 2), &ports).version("1.1.0").with("backend", backend);
    let sandbox = host.sandbox("one");
    for bridge in ["br-web", "br-db"] {
        host.run(&format!("ip link add {bridge} type bridge"));
    }
    let other = portmap(&network("db", 3), &ports).with("backend", backend);
    host.add(&other.prev_result(&previous(&sandbox, "br-db", 3)), &sandbox).succeeds();
    let previous = previous(&sandbox, "br-web", 2);
    KillTest::chained(host, conf, sandbox, &previous)
}

fn nftables() -> KillTest {
    kill_test(Host::new(), "nftables")
}

fn iptables() -> KillTest {
    kill_test(Host::new(), "iptables")
}

fn legacy_iptables() -> KillTest {
    let host = Host::new();
    host.use_legacy_iptables();
    kill_test(host, "iptables")
}

fn del_cleans_up_after_a_killed_add(part: usize) {
    nftables().kill_add(part, KillTest::del);
}

fn gc_cleans_up_after_a_killed_add(part: usize) {
    nftables().kill_add(part, KillTest::gc);
}

fn del_cleans_up_after_a_killed_del(part: usize) {
    nftables().kill_del(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_add_with_iptables(part: usize) {
    iptables().kill_add(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_del_with_iptables(part: usize) {
    iptables().kill_del(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_add_with_legacy_iptables(part: usize) {
    legacy_iptables().kill_add(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_del_with_legacy_iptables(part: usize) {
    legacy_iptables().kill_del(part, KillTest::del);
}
