//! Measures the network's share of `podman run --rm -p` with podman's own bridge and with the driver `cnm-bridge`.
//!
//! The share is the difference to a container without a network. Each has a host of its own, and they take turns.

#![expect(clippy::print_stdout, reason = "the report")]

use std::time::Instant;

use cnm_runtime_tests::Podman;
use cnm_tests::{Host, Root};

const ROUNDS: usize = 40;

/// A host, and the options of its containers.
struct Candidate {
    podman: Podman,
    options: &'static str,
}

fn main() {
    let candidates = [None, Some("bridge"), Some("cnm-bridge")].map(|driver| {
        let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
        driver.map(|driver| podman.command(&format!("network create -d {driver} net")));
        Candidate { podman, options: if driver.is_some() { "--network net" } else { "--network none" } }
    });

    println!(
        "\n{:<44} {:>16} {:>11} {:>7}",
        "the network's share of podman run --rm -p", "podman's bridge", "cnm-bridge", "ratio"
    );
    report("the only container", &candidates);
    for Candidate { podman, options } in &candidates {
        let group = podman.control_group();
        podman
            .command(&format!("run --detach --cgroup-parent={group} --name other {options} local/busybox sleep 1000"));
    }
    report("beside another one", &candidates);
    for Candidate { podman, .. } in &candidates {
        podman.remove_container("other");
    }
}

fn report(what: &str, candidates: &[Candidate; 3]) {
    let rounds: Vec<[f64; 3]> = (0..ROUNDS).map(|_| candidates.each_ref().map(run)).collect();
    let [own, ours] = [1, 2].map(|index| {
        let mut shares: Vec<f64> = rounds.iter().map(|times| times[index] - times[0]).collect();
        shares.sort_by(f64::total_cmp);
        shares[ROUNDS / 2]
    });
    println!("  {what:<42} {own:>13.0} ms {ours:>8.0} ms {:>7.2}", ours / own);
}

/// The milliseconds of one container.
fn run(Candidate { podman, options }: &Candidate) -> f64 {
    let (group, port) = (podman.control_group(), if options.ends_with("none") { "" } else { "-p 8080:80" });
    let start = Instant::now();
    podman.command(&format!("run --rm --cgroup-parent={group} {options} {port} local/busybox sleep 0"));
    start.elapsed().as_secs_f64() * 1e3
}
