//! Tests of `scripts/test-vm`: if anything goes wrong, it must fail with a message. Stubs replace nextest, apt
//! and QEMU.

use cnm_tests::{Finished, Host};
use serde_json::json;

/// A directory that is private to the test's host. It is not in `/run`, which the scripts refuse.
const DIRECTORY: &str = "/var/lib/cni";

/// The beginning of each stub of QEMU. `test` is the one test that the virtual machine has got, and `report RESULT`
/// writes its log.
const QEMU: &str = r#"job=$(echo "$*" | sed 's/.*cnm.job=\([^ ]*\).*/\1/')
test=$(sed -n 's/^ *\([a-z_:]*vm::[ab]\).*/\1/p' "$job/command")
report() { printf 'program /var/lib/cni/exe-0a\ntest %s ... %b\n' "$test" "$1" >"$job/log"; }"#;

/// The stub of QEMU for a virtual machine whose test has passed.
const PASSED: &str = "report ok; echo 0 >$job/exit-status";

/// How the stubs behave.
struct Stubs {
    nextest_status: u8,
    lists_json: bool,
    kernel_exists: bool,
    /// The script in place of QEMU. With `None`, QEMU is not installed.
    qemu: Option<&'static str>,
}

const GOOD: Stubs = Stubs { nextest_status: 0, lists_json: true, kernel_exists: true, qemu: Some(PASSED) };

fn test_vm(stubs: &Stubs) -> Finished {
    let host = Host::new();
    let stub = |name: &str, text: &str| {
        let path = format!("{DIRECTORY}/{name}");
        host.write_file(&path, format!("#!/bin/sh\n{text}\n"));
        host.run(&format!("chmod 755 {path}"));
    };
    let [selected, omitted] = ["matches", "mismatch"].map(|status| json!({"filter-match": {"status": status}}));
    let tests = json!({"vm::a": selected, "cnm_only::vm::b": selected, "cnm_only::c": omitted});
    let program = json!({"binary-path": format!("{DIRECTORY}/exe-0a"), "cwd": DIRECTORY, "testcases": tests});
    let list = if stubs.lists_json { json!({"rust-suites": {"exe": program}}).to_string() } else { "{".to_owned() };
    stub("stub/cargo-nextest", &format!("echo '{list}'\nexit {}", stubs.nextest_status));
    for program in ["modprobe", "cpio", "busybox", "apt-cache"] {
        stub(&format!("stub/{program}"), "");
    }
    stub("stub/apt-get", "exit 100");
    if stubs.kernel_exists {
        host.write_file(&format!("{DIRECTORY}/vm/kernel/release"), "6.1.0");
    }
    host.write_file(&format!("{DIRECTORY}/vm/job/0/log"), "of another run");
    host.write_file(&format!("{DIRECTORY}/vm/job/0/exit-status"), "0");
    // PATH is a directory with only the necessary programs, so that others can be missing.
    for program in
        "sh env sed awk jq basename realpath mkdir mktemp rm cat cp ls find gzip dirname timeout tail wc head sleep"
            .split(' ')
    {
        let found = host.run(&format!("which {program}"));
        host.run(&format!("ln -s {} {DIRECTORY}/stub/{program}", found.trim()));
    }
    if let Some(qemu) = stubs.qemu {
        stub("stub/qemu-system-x86_64", &format!("{QEMU}\n{qemu}"));
    }
    let script = format!("{}/../scripts/test-vm", env!("CARGO_MANIFEST_DIR"));
    host.try_run(&format!(
        "env -i PATH={DIRECTORY}/stub CARGO_TARGET_DIR={DIRECTORY} CNM_TEST_BIN={DIRECTORY} \
         CNM_RELEASED={DIRECTORY} {script} vm"
    ))
}

#[test]
fn the_script_succeeds_if_all_tests_have_passed() {
    let done = test_vm(&GOOD);
    assert!(done.status.success(), "{}", done.error_text());
    assert!(done.text().contains("virtual machine: 2 of 2 tests passed"), "{}", done.text());
}

#[test]
fn every_problem_is_a_failure_with_a_message() {
    for (stubs, words) in [
        (Stubs { nextest_status: 101, ..GOOD }, &[][..]),
        (Stubs { lists_json: false, ..GOOD }, &[]),
        (Stubs { kernel_exists: false, ..GOOD }, &["no kernel for the virtual machine", "apt-get update failed"]),
        (Stubs { qemu: None, ..GOOD }, &["could not download qemu-system-x86", "install qemu-system-x86_64"]),
        (Stubs { qemu: Some("exit 1"), ..GOOD }, &["ended without an exit status (qemu: 1)"]),
        (
            // One machine ends during its test.
            Stubs { qemu: Some("report ''; test $test != vm::a || { report ok; echo 0 >$job/exit-status; }"), ..GOOD },
            &[
                "ended without an exit status",
                "did not pass in the virtual machine: exe cnm_only::vm::b",
                "1 of 2",
                "did not finish",
            ],
        ),
        (
            Stubs {
                qemu: Some(
                    "report ok; test $test = vm::a || report 'FAILED\\nwhy it failed'; echo 0 >$job/exit-status",
                ),
                ..GOOD
            },
            &[
                "why it failed",
                "did not pass in the virtual machine: exe cnm_only::vm::b",
                "1 of 2",
                "to run a single test",
            ],
        ),
        // All tests print "ok", but the status of one machine is 1.
        (Stubs { qemu: Some("report ok; test $test = vm::a; echo $? >$job/exit-status"), ..GOOD }, &["2 of 2"]),
        (Stubs { qemu: Some("report ok; test $test != vm::a; echo $? >$job/exit-status"), ..GOOD }, &["2 of 2"]),
    ] {
        let done = test_vm(&stubs);
        let errors = done.error_text();
        assert!(!done.status.success(), "{words:?}: {errors}");
        assert!(!errors.contains("of another run"), "{errors}");
        for word in words {
            assert!(errors.contains(word), "{word}: {errors}");
        }
    }
}
