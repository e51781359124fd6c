//! SIGKILL at every system call: another ADD completes the routes, and DEL removes the rules.

use cnm_tests::{Conf, Host, KillTest, tests_in_parts};

use crate::sbr::sbr;

tests_in_parts!(another_add_and_del_after_a_killed_add, del_after_a_killed_del);

fn kill_test() -> KillTest {
    let host = Host::new();
    let network = Conf::bridge("second").version("1.1.0").subnet("10.7.0.0/24").with("isDefaultGateway", true);
    let (sandbox, attached) = host.attach(&network, "one");
    KillTest::chained(host, sbr().version("1.1.0"), sandbox, &attached)
}

fn another_add_and_del_after_a_killed_add(part: usize) {
    kill_test().kill_add(part, KillTest::add_and_del);
}

fn del_after_a_killed_del(part: usize) {
    kill_test().kill_del(part, KillTest::del);
}
