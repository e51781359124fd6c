//! The commands of `cnm` that visit every network and container, on a small and on a large host.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::Host;
use crate::process::Invocation;

/// Its name in the report.
pub const CASE: &str = "commands for all containers";
/// The numbers of networks. Each has two containers.
const NETWORKS: [usize; 2] = [125, 500];
/// The commands, in this order. `rm` gets the names of all networks.
const COMMANDS: [&str; 4] = ["repair", "graph", "prune", "rm --force"];

/// Measures the commands of the `cnm` in a directory, and returns a table.
///
/// # Errors
/// If a command fails.
pub fn run(directory: &Path) -> Result<String> {
    let [few, many] = NETWORKS;
    let (small, large) = (measure(directory, few)?, measure(directory, many)?);
    let mut table = format!("\n{CASE}: {few} and {many} networks with two containers each\n");
    for ((command, small), large) in COMMANDS.iter().zip(small).zip(large) {
        let (small, large) = (small.as_secs_f64(), large.as_secs_f64());
        writeln!(table, "  cnm {command:<12}{small:7.2} s {large:7.2} s   {:.1} times", large / small)?;
    }
    Ok(table)
}

fn measure(directory: &Path, networks: usize) -> Result<Vec<Duration>> {
    let host = Host::new(2 * networks).context("make a host")?;
    let cnm = |line: String| -> Result<Duration> {
        let environment = [("NETCONFPATH", "/run/networks"), ("PATH", "/usr/sbin:/usr/bin")];
        // The output would not fit into a pipe.
        let invocation = Invocation {
            program: "/bin/sh".into(),
            arguments: vec!["-c".into(), format!("exec {}/cnm {line} >/dev/null", directory.display())],
            environment: environment.map(|(name, value)| (name.into(), value.into())).into(),
            input: String::new(),
        };
        Ok(host.run(move || invocation.run())??.elapsed)
    };

    let names: Vec<String> = (0..networks).map(|number| format!("n{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        cnm(format!("create --subnet 10.{}.{}.0/24 {name}", 100 + number / 250, number % 250))?;
        cnm(format!("connect {name} sandbox{}", 2 * number))?;
        cnm(format!("connect {name} sandbox{}", 2 * number + 1))?;
    }
    let line = |command: &str| {
        if command.starts_with("rm") { format!("{command} {}", names.join(" ")) } else { command.into() }
    };
    COMMANDS.into_iter().map(|command| cnm(line(command))).collect()
}
