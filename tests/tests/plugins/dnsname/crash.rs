//! SIGKILL at every system call of ADD and DEL, also while the resolver is started or ended: the next DEL or GC removes
//! the names and ends the resolver.

use cnm_tests::{Host, KillTest, eventually, tests_in_parts};

use super::{Network, RESOLVER, servers};

tests_in_parts!(
    del_cleans_up_after_a_killed_add,
    gc_cleans_up_after_a_killed_add,
    del_cleans_up_after_a_killed_del,
    names_are_complete_after_a_killed_add_and_another_add,
);

fn kill_test() -> KillTest {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (sandbox, attached) = host.attach(&web.bridge, "one");
    // Bring `lo` up, as container runtimes do. Otherwise the resolver would bring it up, and the change would remain.
    sandbox.run("ip link set lo up");
    KillTest::chained(host, web.dns, sandbox, &attached)
}

/// Checks that the state is as before the test, and that no resolver runs. A resolver that was just starting exits when
/// it finds no container.
fn compare(test: &KillTest) -> Result<(), String> {
    eventually("the resolver ends", || {
        let running = servers(test.host());
        if running.is_empty() { Ok(()) } else { Err(format!("{running:?}")) }
    });
    test.compare_with_before()
}

fn del_cleans_up_after_a_killed_add(part: usize) {
    kill_test().kill(part, |_| {}, |test| test.call("ADD"), KillTest::del, compare);
}

fn gc_cleans_up_after_a_killed_add(part: usize) {
    kill_test().kill(part, |_| {}, |test| test.call("ADD"), KillTest::gc, compare);
}

fn del_cleans_up_after_a_killed_del(part: usize) {
    kill_test().kill(part, KillTest::add, |test| test.call("DEL"), KillTest::del, compare);
}

fn names_are_complete_after_a_killed_add_and_another_add(part: usize) {
    let add_again = |test: &KillTest| {
        test.add();
        let address = test.host().list_directory("/var/lib/cni/networks/web");
        let address = address.iter().filter_map(|name| name.parse().ok()).collect::<Vec<_>>();
        test.sandbox().assert_resolves(RESOLVER, "one", &address);
        // Both ADDs may have started a resolver. The one that does not get the lock exits.
        eventually("only one resolver runs", || match servers(test.host()) {
            running if running.len() == 1 => Ok(()),
            running => Err(format!("{running:?}")),
        });
        test.del();
    };
    kill_test().kill(part, |_| {}, |test| test.call("ADD"), add_again, compare);
}
