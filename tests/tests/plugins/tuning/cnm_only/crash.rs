//! SIGKILL at every system call of ADD and DEL: the next DEL restores the original values and deletes the file in which
//! they were saved. If the sandbox no longer exists, DEL or GC deletes the file.

use cnm_tests::{Host, KillTest, tests_in_parts};

use super::NEWEST;
use crate::tuning::{DIRECTORY, network, tuning};

tests_in_parts!(
    del_restores_after_a_killed_add,
    del_restores_after_a_killed_del,
    del_restores_after_a_killed_add_and_another_add,
    gc_deletes_the_file_of_a_killed_add,
    del_without_netns_deletes_the_file_of_a_killed_add,
);

/// Returns a test with all attributes that the plugin can change.
fn kill_test() -> KillTest {
    let host = Host::new();
    let (sandbox, attached) = host.attach(&network().version(NEWEST), "one");
    let conf = tuning().version(NEWEST).with("mac", "02:00:00:00:00:77").with("mtu", 1400);
    let conf = conf.with("promisc", true).with("allmulti", true).with("txQLen", 200);
    KillTest::chained(host, conf, sandbox, &attached)
}

/// Kills ADD at each system call. After each, `clean_up` must delete the file with the saved values.
fn assert_file_deleted(part: usize, clean_up: impl Fn(&KillTest)) {
    let no_file = |test: &KillTest| {
        // `-A` lists temporary files, too: their names begin with a dot.
        let left = test.host().run(&format!("ls -A {DIRECTORY}"));
        if left.is_empty() { Ok(()) } else { Err(left) }
    };
    kill_test().kill(part, |_| {}, |test| test.call("ADD"), clean_up, no_file);
}

fn del_restores_after_a_killed_add(part: usize) {
    kill_test().kill_add(part, KillTest::del);
}

fn del_restores_after_a_killed_del(part: usize) {
    kill_test().kill_del(part, KillTest::del);
}

fn del_restores_after_a_killed_add_and_another_add(part: usize) {
    kill_test().kill_add(part, KillTest::add_and_del);
}

fn gc_deletes_the_file_of_a_killed_add(part: usize) {
    assert_file_deleted(part, KillTest::gc);
}

fn del_without_netns_deletes_the_file_of_a_killed_add(part: usize) {
    assert_file_deleted(part, KillTest::del_without_netns);
}
