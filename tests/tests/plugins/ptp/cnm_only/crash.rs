//! SIGKILL at every system call of ADD: the next DEL removes what is left.

use cnm_tests::{Host, KillTest, tests_in_parts};

use super::network_1_1;

tests_in_parts!(del_cleans_up_after_a_killed_add);

fn del_cleans_up_after_a_killed_add(part: usize) {
    KillTest::new(Host::new(), network_1_1()).kill_add(part, KillTest::del);
}
