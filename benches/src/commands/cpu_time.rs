//! The CPU time of the commands that look at a whole host, with their plugins, on a small and on a large host.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

use super::UPLINK;
use crate::host::Host;

/// The name of this benchmark case in the report.
pub const CASE: &str = "CPU time of the commands";
const CONTAINERS_PER_NETWORK: usize = 6;
/// How many times larger the large host is.
const GROWTH: usize = 5;
/// The number of containers that share an alias. One of them publishes a port.
const REPLICAS: usize = 3;

/// Measures the `cnm` in a directory, and returns a table. The large host has this number of `networks`.
///
/// # Errors
/// If a command fails.
pub fn run(directory: &Path, networks: usize) -> Result<String> {
    let few = networks.div_ceil(GROWTH);
    let small = measure(directory, few)?;
    let large = measure(directory, networks)?;

    let mut table =
        format!("\n{CASE}, {CONTAINERS_PER_NETWORK} containers in each network: {few} and {networks} networks\n");
    for ((label, small), (_, large)) in small.into_iter().zip(large) {
        let growth = large.div_duration_f64(small);
        writeln!(table, "  cnm {label:<28}{:6} ms {:6} ms   {growth:.1} times", small.as_millis(), large.as_millis())?;
    }
    Ok(table)
}

/// Returns each command's label and CPU time on a host with this number of networks.
fn measure(directory: &Path, networks: usize) -> Result<Vec<(&'static str, Duration)>> {
    let containers = networks * CONTAINERS_PER_NETWORK;
    // The last sandbox gets the range of ports.
    let host = Host::new(containers + 1).context("make a host")?;
    host.script(UPLINK, "")?;
    let cnm = |line: &str| -> Result<Duration> {
        let start = cpu_time_of_children()?;
        // The output would not fit into a pipe.
        host.script(&format!("exec {}/cnm {line} >/dev/null", directory.display()), "")?;
        Ok(cpu_time_of_children()? - start)
    };

    let names = Vec::from_iter((0..networks).map(|number| format!("n{number}")));
    for (number, name) in names.iter().enumerate() {
        cnm(&format!("create --subnet 10.{}.{}.0/24 {name}", 100 + number / 250, number % 250))?;
    }
    for number in 0..containers {
        let port = if number % REPLICAS == 0 { format!("-p {}:80", 20_000 + number) } else { String::new() };
        cnm(&format!("connect {} sandbox{number} --alias a{} {port}", names[number % networks], number / REPLICAS))?;
    }

    let all_names = names.join(" ");
    let mut times = Vec::new();
    for command in ["status", "graph", "repair"] {
        times.push((command, cnm(command)?));
    }
    host.script("nft flush ruleset", "")?;
    for (label, line) in [
        ("repair after a flush", "repair"),
        ("prune --dry-run", "prune --dry-run"),
        ("sandbox ls", "sandbox ls"),
        ("inspect of all networks", &format!("inspect {all_names}")),
        ("network update", "network update n0 -o allowTo=192.0.2.1:80"),
        ("network create", "network create new"),
        ("connect with 10,000 ports", &format!("connect new sandbox{containers} -p 40000-49999:40000-49999/udp")),
    ] {
        times.push((label, cnm(line)?));
    }

    // The resolver ends with the last container.
    cnm(&format!("rm --force new {all_names}"))?;
    Ok(times)
}

/// Returns the CPU time of the child processes that have ended, including their own children.
fn cpu_time_of_children() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok(Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds().try_into()?))
}
