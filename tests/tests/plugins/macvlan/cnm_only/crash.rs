//! SIGKILL at every system call of ADD and DEL: the next DEL or GC removes what is left.

use cnm_tests::{Conf, Host, KillTest, Lan, tests_in_parts};

use super::{host_access_network, network};

tests_in_parts!(
    del_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_add_without_host_access,
    gc_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_del,
    gc_cleans_up_after_a_killed_del,
);

fn kill_test(conf: Conf) -> (Lan, KillTest) {
    let host = Host::new();
    let lan = Lan::new(&host);
    (lan, KillTest::new(host, conf))
}

fn del_cleans_up_after_a_killed_add(part: usize) {
    kill_test(host_access_network()).1.kill_add(part, KillTest::del);
}

fn del_cleans_up_after_a_killed_add_without_host_access(part: usize) {
    kill_test(network()).1.kill_add(part, KillTest::del);
}

fn gc_cleans_up_after_a_killed_add(part: usize) {
    kill_test(host_access_network()).1.kill_add(part, KillTest::gc);
}

fn del_cleans_up_after_a_killed_del(part: usize) {
    kill_test(host_access_network()).1.kill_del(part, KillTest::del);
}

fn gc_cleans_up_after_a_killed_del(part: usize) {
    kill_test(host_access_network()).1.kill_del(part, KillTest::gc);
}
