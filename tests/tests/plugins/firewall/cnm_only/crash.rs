//! SIGKILL at every system call of ADD and DEL: the next DEL or GC removes what is left.

use cnm_tests::{Conf, Host, KillTest, tests_in_parts};
use serde_json::json;

use super::NEWEST;
use crate::firewall::{IP6TABLES_DROPS, IPTABLES_DROPS, Network};

tests_in_parts!(
    del_cleans_up_after_a_killed_add,
    gc_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_del,
    del_cleans_up_after_a_killed_add_beside_legacy_iptables,
    del_cleans_up_after_a_killed_add_with_iptables,
    del_cleans_up_after_a_killed_del_with_iptables,
    del_of_our_bridge_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_add_with_allow_lists,
);

/// Creates a test in which `firewall` is called after another project's bridge plugin. The host drops forwarded packets
/// by the commands `drops`.
fn kill_test(backend: &str, drops: &[&str]) -> KillTest {
    let host = Host::new();
    drops.iter().for_each(|line| drop(host.run(line)));
    let conf = Conf::new("firewall", "web").version(NEWEST).with("ingressPolicy", "same-bridge");
    let sandbox = host.sandbox("one");
    let previous = json!({ "cniVersion": NEWEST,
        "interfaces": [{ "name": "br-web" }, { "name": "eth0", "sandbox": sandbox.path() }],
        "ips": [{ "address": "10.11.0.2/24", "interface": 1 }, { "address": "fd00:11::2/64", "interface": 1 }] });
    KillTest::chained(host, conf.with("backend", backend), sandbox, &previous)
}

fn nftables() -> KillTest {
    kill_test("nftables", &[IPTABLES_DROPS, IP6TABLES_DROPS])
}

fn iptables() -> KillTest {
    kill_test("iptables", &[IPTABLES_DROPS, IP6TABLES_DROPS])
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

fn del_cleans_up_after_a_killed_add_beside_legacy_iptables(part: usize) {
    let drops = ["iptables-legacy -P FORWARD DROP", "ip6tables-legacy -P FORWARD DROP"];
    kill_test("nftables", &drops).kill_add(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_add_with_iptables(part: usize) {
    iptables().kill_add(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_del_with_iptables(part: usize) {
    iptables().kill_del(part, KillTest::del);
}

/// After cnm's bridge plugin, the rules belong to the network, and are deleted with its last endpoint.
fn del_of_our_bridge_cleans_up_after_a_killed_add(part: usize) {
    kill_add_after_our_bridge(part, &Network::new("web", 11).with("ingressPolicy", "same-bridge"));
}

fn del_cleans_up_after_a_killed_add_with_allow_lists(part: usize) {
    let network = Network::new("web", 11).with("allowTo", json!(["none"])).with("allowFrom", json!(["10.1.2.0/24"]));
    kill_add_after_our_bridge(part, &network);
}

fn kill_add_after_our_bridge(part: usize, network: &Network) {
    let host = Host::new();
    host.run(IPTABLES_DROPS);
    host.run(IP6TABLES_DROPS);
    let sandbox = host.sandbox("one");
    let result = network.add(&host, &sandbox);
    network.del_without_prev_result(&host, &sandbox);
    let attach = |test: &KillTest| drop(test.host().add(&network.bridge, test.sandbox()).succeeds());
    let detach = |test: &KillTest| network.del_without_prev_result(test.host(), test.sandbox());
    let test = KillTest::with_sandbox(host, network.firewall.clone().prev_result(&result), sandbox);
    test.kill(part, attach, |test| test.call("ADD"), detach, KillTest::compare_with_before);
}
