//! The commands of `cnm` that visit every network and container, on a small and on a large host.

pub mod cpu_time;

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::Host;

/// The name of this benchmark case in the report.
pub const CASE: &str = "commands for all containers";
/// Pairs of a small host and a four times larger host, each as (networks, containers per network).
const HOSTS: [[(usize, usize); 2]; 2] = [[(5, 25), (20, 25)], [(50, 2), (200, 2)]];
/// The commands, in this order. `rm` gets the names of all networks.
const COMMANDS: [&str; 5] = ["status", "repair", "graph", "prune", "rm --force"];
/// A script that gives a host an uplink with a default route.
const UPLINK: &str = "ip link add uplink up type veth peer name switch; ip link set switch up
    ip address add 192.0.2.10/24 dev uplink; ip route add default via 192.0.2.1";

/// Measures the commands of the `cnm` in a directory, and returns a table.
///
/// # Errors
/// If a command fails.
pub fn run(directory: &Path) -> Result<String> {
    let mut table = String::new();
    for [(few, containers), large] in HOSTS {
        writeln!(table, "\n{CASE}, {containers} in each network: {few} and {} networks", large.0)?;
        let (small, large) = (measure(directory, (few, containers))?, measure(directory, large)?);
        for ((command, small), large) in COMMANDS.iter().zip(small).zip(large) {
            let (small, large) = (small.as_secs_f64(), large.as_secs_f64());
            writeln!(table, "  cnm {command:<12}{small:7.2} s {large:7.2} s   {:.1} times", large / small)?;
        }
    }
    Ok(table)
}

fn measure(directory: &Path, (networks, containers): (usize, usize)) -> Result<Vec<Duration>> {
    let host = Host::new(networks * containers).context("make a host")?;
    // `cnm status` probes the firewall only on a host with an uplink.
    host.script(UPLINK, "")?;
    let cnm = |line: String| -> Result<Duration> {
        // The output would not fit into a pipe.
        Ok(host.script(&format!("exec {}/cnm {line} >/dev/null", directory.display()), "")?.elapsed)
    };

    let names: Vec<String> = (0..networks).map(|number| format!("n{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        cnm(format!("create --subnet 10.{}.{}.0/24 {name}", 100 + number / 250, number % 250))?;
        for sandbox in number * containers..(number + 1) * containers {
            cnm(format!("connect {name} sandbox{sandbox}"))?;
        }
    }
    let line = |command: &str| {
        if command.starts_with("rm") { format!("{command} {}", names.join(" ")) } else { command.into() }
    };
    COMMANDS.into_iter().map(|command| cnm(line(command))).collect()
}
