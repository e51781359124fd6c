//! SIGKILL at every system call of ADD and DEL: the next DEL or GC removes what is left.

use cnm_tests::{Conf, Host, KillTest, tests_in_parts};

use crate::bridge::{ipv4_network, nat_network};

tests_in_parts!(
    gc_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_del,
    del_cleans_up_after_a_killed_add_with_iptables,
    del_cleans_up_after_a_killed_del_with_iptables,
);

fn kill_test(conf: Conf) -> KillTest {
    let host = Host::new();
    // GC keeps a bridge that the plugin has not created.
    host.run("ip link add br-web type bridge");
    KillTest::new(host, conf)
}

/// Creates a kill test of a network with all kinds of rules, in nftables.
fn nftables() -> KillTest {
    let conf = nat_network().with("macspoofchk", true).with("icc", false);
    kill_test(conf.version("1.1.0").with("ipMasqBackend", "nftables"))
}

fn iptables() -> KillTest {
    kill_test(ipv4_network().with_nat().version("1.1.0").with("ipMasqBackend", "iptables"))
}

mod main_path {
    use super::*;

    tests_in_parts!(del_cleans_up_after_a_killed_add);

    fn del_cleans_up_after_a_killed_add(part: usize) {
        nftables().kill_add(part, KillTest::del);
    }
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
