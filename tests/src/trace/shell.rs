//! Runs `cnm trace` and `cnm status`, and reads their JSON.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

use crate::{Finished, Host};

/// A root shell on a host, in which `cnm` is the binary under test. So it can run the commands that cnm prints.
pub struct Shell<'a> {
    /// The host on which the commands run.
    pub host: &'a Host,
    run_script: Box<dyn Fn(&str) -> Finished + Sync + 'a>,
}

/// A probe of `cnm status` on a host with one network and one published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    /// From the network to the outside, with IPv4.
    Out4,
    /// From the network to the outside, with IPv6.
    Out6,
    /// From outside to the TCP port, with IPv4.
    Tcp4,
    /// From outside to the TCP port, with IPv6.
    Tcp6,
    /// From outside to the UDP port, with IPv4.
    Udp4,
    /// From outside to the UDP port, with IPv6.
    Udp6,
}

/// The result of `cnm status --json`.
#[derive(Debug)]
pub struct Status {
    /// Whether the exit status is 0.
    pub is_success: bool,
    /// The list of problems.
    pub problems: Value,
    /// The result of each probe.
    pub probes: BTreeMap<Probe, Value>,
}

impl Status {
    /// Returns the probes whose state is `open`, `closed` or `unknown`.
    #[must_use]
    pub fn probes_in_state(&self, state: &str) -> Vec<Probe> {
        self.probes.iter().filter(|(_, result)| result["state"] == state).map(|(probe, _)| *probe).collect()
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (probe, result) in &self.probes {
            write!(f, "{probe:?}: {} {}; ", result["state"], result["cause"]["text"])?;
        }
        write!(f, "problems: {}", self.problems)
    }
}

impl<'a> Shell<'a> {
    /// Opens a shell on a host.
    #[must_use]
    pub fn new(host: &'a Host) -> Self {
        Self::with_runner(host, |script| host.start("sh", &["-ec", script]).finish())
    }

    /// Opens a shell whose scripts `run_script` runs, for example in the PID namespace of a container runtime.
    pub fn with_runner(host: &'a Host, run_script: impl Fn(&str) -> Finished + Sync + 'a) -> Self {
        Self { host, run_script: Box::new(run_script) }
    }

    /// Runs a script, which may fail.
    #[must_use]
    pub fn try_run(&self, script: &str) -> Finished {
        let directory = self.host.plugins().directory();
        (self.run_script)(&format!("export CNI_PATH={directory}; cnm() {{ {directory}/cnm \"$@\"; }}; {script}"))
    }

    /// Runs a script, which must succeed. Returns its stdout.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.try_run(script).expect_success()
    }

    /// Runs a command line that begins with `cnm trace`, and returns the report.
    ///
    /// # Panics
    /// If there is no report, or the exit status contradicts its verdict.
    #[must_use]
    #[track_caller]
    pub fn trace(&self, command: &str) -> Value {
        let (report, is_success) = self.run_json(command);
        assert_eq!(is_success, report["verdict"] == "reached", "the exit status of {command}: {report}");
        report
    }

    /// Runs `cnm status`.
    #[must_use]
    #[track_caller]
    pub fn status(&self) -> Status {
        let (report, is_success) = self.run_json("cnm status");
        let mut probes = BTreeMap::new();
        for list in ["outbound", "ports"] {
            for result in report["probes"][list].as_array().into_iter().flatten() {
                let [ipv4, ipv6] = match (list, result["protocol"].as_str()) {
                    ("outbound", _) => [Probe::Out4, Probe::Out6],
                    (_, Some("tcp")) => [Probe::Tcp4, Probe::Tcp6],
                    _ => [Probe::Udp4, Probe::Udp6],
                };
                probes.insert(if result["from"].to_string().contains(':') { ipv6 } else { ipv4 }, result.clone());
            }
        }
        Status { is_success, problems: report["problems"].clone(), probes }
    }

    #[track_caller]
    fn run_json(&self, command: &str) -> (Value, bool) {
        let output = self.try_run(&format!("{command} --json"));
        match (serde_json::from_slice(&output.stdout), output.status.code()) {
            (Ok(report), Some(0 | 1)) => (report, output.status.success()),
            _ => panic!("{command}: {}: {}{}", output.status, output.text(), output.error_text()),
        }
    }
}

impl fmt::Debug for Shell<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a shell on {}", self.host.label())
    }
}
