//! Measures the CPU time that podman's containers cost the watcher, including its runs of podman.

#![expect(clippy::print_stdout, reason = "the report")]

use cnm_runtime_tests::Podman;
use cnm_tests::{Host, Root};

const JOBS: u32 = 15;
const IDLE_CONTAINERS: u32 = 30;
/// The time after which the watcher inspects an idle container again.
const MINUTE: &str = "sleep 60";

fn main() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    podman.keep_events();
    podman.command("network create -d cnm-bridge net");
    let cnm = podman.plugins().program("cnm");
    podman.shell(&format!("{} repair --watch >/dev/null 2>&1 & echo $! >/run/watcher.pid; sleep 2", cnm.display()));

    println!("\nCPU time of the watcher and its children");
    let options = format!("--cgroup-parent={} --network net local/busybox sleep", podman.control_group());
    for seconds in [0, 1] {
        let before = milliseconds_used(&podman);
        for _ in 0..JOBS {
            podman.command(&format!("run --rm {options} {seconds}"));
        }
        println!("  podman run --rm, for {seconds} s: {} ms", (milliseconds_used(&podman) - before) / JOBS);
    }

    for _ in 0..IDLE_CONTAINERS {
        podman.command(&format!("run --detach {options} 1000"));
    }
    podman.shell("sleep 3");
    let before = milliseconds_used(&podman);
    podman.shell(MINUTE);
    let percent = f64::from(milliseconds_used(&podman) - before) / 600.0;
    println!("  {IDLE_CONTAINERS} idle containers: {percent:.1} % of a core");
    podman.command("rm --all --force --time 0");
}

/// Returns the CPU time of the watcher, and of its running and finished children.
fn milliseconds_used(podman: &Podman) -> u32 {
    // Fields 14 to 17 are the times of a process and its finished children, in hundredths of a second.
    let sum = "$1 == watcher || $4 == watcher { ticks += $14 + $15 + $16 + $17 } END { print 10 * ticks }";
    let script = format!("cat /proc/[0-9]*/stat 2>/dev/null | awk -v watcher=$(cat /run/watcher.pid) '{sum}'");
    podman.shell(&script).trim().parse().expect("a number")
}
