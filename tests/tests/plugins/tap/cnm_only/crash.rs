//! SIGKILL at every system call of ADD and DEL.

use cnm_tests::{Host, KillTest, tests_in_parts};

use crate::tap::network;

tests_in_parts!(
    del_removes_what_a_killed_add_has_left,
    del_removes_what_a_killed_del_has_left,
    gc_removes_what_a_killed_add_has_left
);

fn kill_test() -> KillTest {
    KillTest::new(Host::new(), network().version("1.1.0").subnet("10.1.2.0/24"))
}

fn del_removes_what_a_killed_add_has_left(part: usize) {
    kill_test().kill_add(part, KillTest::del);
}

fn del_removes_what_a_killed_del_has_left(part: usize) {
    kill_test().kill_del(part, KillTest::del);
}

fn gc_removes_what_a_killed_add_has_left(part: usize) {
    kill_test().kill_add(part, KillTest::gc);
}
