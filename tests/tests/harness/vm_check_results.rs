//! Tests of `scripts/vm/check-results`, which compares the log of the virtual machine with the list of tests.

use cnm_tests::{Finished, Host};

/// Three tests in two executables. Two of them are in modules named `vm`.
const TESTS: &str = "\
/t/bridge-0a /w/tests vm::keys
/t/bridge-0a /w/tests keys::mtu
/t/simple-0b /w/tests cnm_only::vm::keys
";

const LOG: &str = "\
program /t/bridge-0a
running 2 tests
test keys::mtu ... ok
test vm::keys ... ok
program /t/simple-0b
test cnm_only::vm::keys ... ok
";

fn check_results(tests: &str, log: &str) -> Finished {
    let host = Host::new();
    host.write_file("/run/tests", tests);
    host.write_file("/run/log", log);
    host.try_run(&format!("{}/../scripts/vm/check-results /run/tests /run/log", env!("CARGO_MANIFEST_DIR")))
}

#[test]
fn the_script_succeeds_if_all_tests_have_passed() {
    let done = check_results(TESTS, LOG);
    assert!(done.status.success(), "{}", done.text());
    assert_eq!(done.text(), "virtual machine: 3 of 3 tests passed, 2 of them in modules named vm\n");
}

#[test]
fn a_result_counts_after_the_log_lines_of_the_tested_code() {
    let log = LOG.replace("test vm::keys ... ok", "test vm::keys ...  WARN one\n WARN two\nok");
    let done = check_results(TESTS, &log);
    assert!(done.status.success(), "{}", done.text());
}

#[test]
fn the_script_names_tests_that_failed_or_did_not_run() {
    for (from, to, name) in [
        ("test vm::keys ... ok", "test vm::keys ... FAILED", "bridge vm::keys"),
        ("test vm::keys ... ok", "test vm::keys ...  WARN one\nok\nFAILED", "bridge vm::keys"),
        ("test vm::keys ... ok\n", "", "bridge vm::keys"),
        ("test vm::keys ... ok", "test vm::keys ... ignored", "bridge vm::keys"),
        ("test keys::mtu ... ok", "test keys::mtu ... test other ... ok", "bridge keys::mtu"),
        // The test has passed in another executable.
        ("program /t/simple-0b\n", "", "simple cnm_only::vm::keys"),
    ] {
        let done = check_results(TESTS, &LOG.replace(from, to));
        assert!(!done.status.success(), "{from} -> {to}");
        assert!(done.text().contains(&format!("did not pass in the virtual machine: {name}")), "{}", done.text());
    }
    assert!(!check_results(TESTS, "").status.success(), "no output at all");
}

#[test]
fn the_script_fails_without_a_test_in_a_module_named_vm() {
    assert!(!check_results("", "").status.success());
    let unmarked = "/t/bridge-0a /w/tests keys::mtu\n";
    assert!(!check_results(unmarked, LOG).status.success(), "no test in a module named vm");
}
