//! Measures the network's share of `podman run --rm -p` with podman's own bridge and with the driver `cnm-bridge`.
//!
//! The share is the extra time compared with a container without a network. Each candidate has its own host, and they
//! take turns. The share is small compared with podman's own variation, so the report has a confidence interval.

#![expect(clippy::print_stdout, reason = "the report")]

use std::array::from_fn;
use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

use cnm_runtime_tests::Podman;
use cnm_tests::{Host, Root};

const ROUNDS: usize = 36;
/// The orders of the candidates. The kernel frees a container's network after podman has ended, while the next
/// candidate runs. So each must follow each other one equally often.
const ORDERS: [[usize; 3]; 2] = [[0, 1, 2], [0, 2, 1]];
/// How many samples estimate the range.
const RESAMPLES: usize = 1000;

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
        "\n{:<44} {:>16} {:>11} {:>7} {:>14}",
        "the network's share of podman run --rm -p", "podman's bridge", "cnm-bridge", "ratio", "95 % interval"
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
    let mut rounds = [[0.0; 3]; ROUNDS];
    for (times, order) in rounds.iter_mut().zip(ORDERS.into_iter().cycle()) {
        for index in order {
            times[index] = run(&candidates[index]);
        }
    }

    let ([own, ours], [low, high]) = (median_shares(&rounds), ratio_interval(&rounds));
    println!("  {what:<42} {own:>13.0} ms {ours:>8.0} ms {:>7.2} {low:>6.2} to {high:.2}", ours / own);
}

/// Returns the shares of podman's bridge and of `cnm-bridge`.
fn median_shares(rounds: &[[f64; 3]; ROUNDS]) -> [f64; 2] {
    [1, 2].map(|index| {
        let mut shares = rounds.map(|times| times[index] - times[0]);
        shares.sort_by(f64::total_cmp);
        shares[ROUNDS / 2]
    })
}

/// Returns the 95 % confidence interval of the ratio, by drawing rounds with replacement (bootstrap).
fn ratio_interval(rounds: &[[f64; 3]; ROUNDS]) -> [f64; 2] {
    let random = RandomState::new();
    let ratio = |sample: usize| {
        let [own, ours] = median_shares(&from_fn(|draw| rounds[random.hash_one((sample, draw)) as usize % ROUNDS]));
        ours / own
    };
    let mut ratios: [f64; RESAMPLES] = from_fn(ratio);
    ratios.sort_by(f64::total_cmp);
    [ratios[RESAMPLES / 40], ratios[RESAMPLES - 1 - RESAMPLES / 40]]
}

/// Runs one container, and returns the time in milliseconds.
fn run(Candidate { podman, options }: &Candidate) -> f64 {
    let (group, port) = (podman.control_group(), if options.ends_with("none") { "" } else { "-p 8080:80" });
    let start = Instant::now();
    podman.command(&format!("run --rm --cgroup-parent={group} {options} {port} local/busybox sleep 0"));
    start.elapsed().as_secs_f64() * 1e3
}
