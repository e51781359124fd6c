//! Tests of `scripts/vm/run`, with a stub in place of QEMU.

use cnm_tests::{Finished, Host};

/// A directory that is private to the test's host. It is not in `/run`, which the scripts refuse.
const DIRECTORY: &str = "/var/lib/cni";

/// Runs a job for at most this number of seconds. `qemu` is a script in place of QEMU; the job's directory is `$JOB`.
fn run_job(qemu: &str, seconds: u32) -> Finished {
    let host = Host::new();
    host.write_file(&format!("{DIRECTORY}/vm/kernel/release"), "6.1.0");
    host.write_file(&format!("{DIRECTORY}/job/log"), "of another run");
    host.write_file(&format!("{DIRECTORY}/job/exit-status"), "0");
    host.write_file(&format!("{DIRECTORY}/stub/qemu-system-x86_64"), format!("#!/bin/sh\n{qemu}\n"));
    for program in ["modprobe", "cpio", "busybox"] {
        host.write_file(&format!("{DIRECTORY}/stub/{program}"), "#!/bin/sh\n");
    }
    host.run(&format!("chmod -R 755 {DIRECTORY}/stub"));
    let run = format!("{}/../scripts/vm/run", env!("CARGO_MANIFEST_DIR"));
    let path = format!("{DIRECTORY}/stub:/usr/sbin:/usr/bin:/sbin:/bin");
    host.try_run(&format!(
        "env PATH={path} JOB={DIRECTORY}/job CARGO_TARGET_DIR={DIRECTORY} {run} {DIRECTORY}/job {seconds}"
    ))
}

#[test]
fn the_script_exits_with_the_status_of_the_job() {
    for (status, code) in [("0", 0), ("1", 1), ("7", 7)] {
        // The status of QEMU is ignored.
        let done = run_job(&format!("echo {status} >\"$JOB/exit-status\"; exit 0"), 60);
        assert_eq!(done.status.code(), Some(code), "{}", done.error_text());
    }
}

#[test]
fn without_an_exit_status_the_script_fails_and_prints_the_console() {
    for (qemu, seconds, words) in [
        ("echo 'Kernel panic' >\"$JOB/console\"; exit 0", 60, ["ended without an exit status", "Kernel panic"]),
        ("exit 1", 60, ["ended without an exit status", "qemu: 1"]),
        ("echo 'half way' >\"$JOB/console\"; exec sleep 60", 9, ["no exit status within 9 seconds", "half way"]),
    ] {
        let done = run_job(qemu, seconds);
        assert!(!done.status.success(), "{qemu}");
        for word in words {
            assert!(done.error_text().contains(word), "{qemu}: {}", done.error_text());
        }
    }
}
