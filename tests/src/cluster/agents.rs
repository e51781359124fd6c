//! `overlay-agent` on the hosts of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::daemon::Daemon;
use super::{Cluster, Family, Node};
use crate::{Plugins, ServiceManager, eventually};

/// The numbers of the seed hosts, through which the other hosts join the cluster.
const SEEDS: [usize; 2] = [1, 2];
/// The key of all agents: 32 bytes in base64.
pub const AGENT_KEY: &str = "dGVzdCB0ZXN0IHRlc3QgdGVzdCB0ZXN0IHRlc3QgdGU=";

/// `overlay-agent` on all hosts of a cluster. Drop this value before the cluster. If the test is killed, the agents
/// end, too.
#[derive(Debug)]
pub struct Agents {
    hosts: BTreeMap<usize, Daemon>,
}

impl Agents {
    /// Starts the agent on all hosts.
    ///
    /// # Panics
    /// If the agent is not built.
    #[must_use]
    #[track_caller]
    pub fn start(cluster: &Cluster) -> Self {
        let mut agents = Self::configure(cluster);
        for host in cluster.hosts() {
            agents.restart(host);
        }
        agents
    }

    /// Writes the configuration of the agent on all hosts, without starting it.
    #[must_use]
    #[track_caller]
    pub fn configure(cluster: &Cluster) -> Self {
        let agents = Self { hosts: BTreeMap::new() };
        for host in cluster.hosts() {
            agents.configure_with_key(cluster, host.number(), AGENT_KEY);
        }
        agents
    }

    /// Writes the configuration of a host's agent. `keys` are separated by spaces. The agent reads it at the next start
    /// or [`reload`](Self::reload).
    #[track_caller]
    pub fn configure_with_key(&self, cluster: &Cluster, host: usize, keys: &str) {
        let host = cluster.host(host);
        let (name, address) = (host.label(), host.vtep(Family::V4).to_string());
        let seeds = SEEDS.map(|seed| cluster.plan().vtep(Family::V4, seed).to_string());
        let keys: Vec<&str> = keys.split(' ').collect();
        let text = format!("name = {name:?}\naddress = {address:?}\nseeds = {seeds:?}\nkey = {keys:?}\n");
        host.write_file("/run/overlay-agent.toml", text);
    }

    /// Lets the agent of a host read its configuration again.
    ///
    /// # Panics
    /// If the agent is not running.
    #[track_caller]
    pub fn reload(&self, host: &Node) {
        self.signal(host, Signal::SIGHUP);
    }

    /// Sends a signal to the agent of a host.
    ///
    /// # Panics
    /// If the agent is not running.
    #[track_caller]
    pub fn signal(&self, host: &Node, signal: Signal) {
        let (pid, _) = process(host);
        host.run(&format!("kill -{signal} {pid}"));
    }

    /// Starts the agent of a host again, or for the first time.
    ///
    /// # Panics
    /// If the agent is not built.
    #[track_caller]
    pub fn restart(&mut self, host: &Node) {
        self.restart_with(host, host.plugins());
    }

    /// Restarts a host's agent with the binary from the directory of `plugins`. Like `systemctl start`, returns when
    /// the agent is ready.
    ///
    /// # Panics
    /// If the agent is not built, or does not start.
    #[track_caller]
    pub fn restart_with(&mut self, host: &Node, plugins: &Plugins) {
        self.kill(host);
        let program = plugins.program("overlay-agent");
        let program = program.display();
        let manager = ServiceManager::new(host);
        let variable = manager.variable();
        let command = format!("{variable} {program} --config /run/overlay-agent.toml 2>>/run/overlay-agent.log");
        self.hosts.insert(host.number(), Daemon::start_program(host, &command));

        manager.wait_until_ready().unwrap_or_else(|error| {
            let log = host.read_file("/run/overlay-agent.log").unwrap_or_default();
            panic!("the agent of {} is not ready: {error}\n{log}", host.label())
        });
    }

    /// Kills the agent of a host. What it has written to the kernel stays.
    pub fn kill(&mut self, host: &Node) {
        self.hosts.remove(&host.number());
    }

    /// Returns the resident memory of a host's agent, in bytes.
    ///
    /// # Panics
    /// If the agent is not running.
    #[must_use]
    #[track_caller]
    pub fn memory(&self, host: &Node) -> u64 {
        let (pid, _) = process(host);
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("its memory");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") * 1024
    }

    /// Returns the CPU time that a host's agent has used.
    ///
    /// # Panics
    /// If the agent is not running.
    #[must_use]
    #[track_caller]
    pub fn processor_time(&self, host: &Node) -> Duration {
        let (pid, _) = process(host);
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("a running process");
        let time = |thread: std::io::Result<std::fs::DirEntry>| -> u64 {
            let text = std::fs::read_to_string(thread.expect("a thread").path().join("schedstat")).expect("its times");
            text.split(' ').next().and_then(|time| time.parse().ok()).expect("nanoseconds")
        };
        Duration::from_nanos(threads.map(time).sum())
    }

    /// Counts how often a host's agent opens a netlink socket of netfilter while `work` runs.
    ///
    /// # Panics
    /// If the agent is not running.
    #[track_caller]
    pub fn count_netfilter_sockets(&self, host: &Node, work: impl FnOnce()) -> usize {
        let (pid, _) = process(host);
        let strace = host.start("strace", &["-e", "trace=socket", "-p", &pid.to_string()]);
        eventually("strace is attached", || {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
            if status.contains("TracerPid:\t0\n") { Err(status) } else { Ok(()) }
        });
        work();
        strace.signal(Signal::SIGTERM);
        strace.finish().error_text().matches("NETLINK_NETFILTER").count()
    }

    /// Returns what `cnm overlay --json` prints on a host.
    ///
    /// # Panics
    /// If the agent does not answer.
    #[must_use]
    #[track_caller]
    pub fn status(&self, host: &Node) -> Value {
        host.json(&format!("{} overlay --json", host.plugins().program("cnm").display()))
    }

    /// Waits until `cnm overlay` of a host shows this number of other hosts whose agents run.
    ///
    /// # Panics
    /// If the wait times out.
    #[track_caller]
    pub fn wait_for_hosts(&self, host: &Node, count: usize) {
        eventually(&format!("{} knows {count} other hosts", host.label()), || {
            let status = self.status(host);
            let alive = status["hosts"].as_array().into_iter().flatten().filter(|other| other["alive"] == true);
            if alive.count() == count { Ok(()) } else { Err(status.to_string()) }
        });
    }

    /// Waits until `cnm overlay` of a host shows a problem with all these words.
    ///
    /// # Panics
    /// If the wait times out.
    #[track_caller]
    pub fn wait_for_problem(&self, host: &Node, words: &[&str]) {
        eventually(&format!("{} reports {words:?}", host.label()), || {
            let problems = self.problems(host);
            let has_all = |text: &String| words.iter().all(|word| text.contains(word));
            if problems.iter().any(has_all) { Ok(()) } else { Err(format!("{problems:#?}")) }
        });
    }

    /// Waits until `cnm overlay` of a host shows no problem.
    ///
    /// # Panics
    /// If the wait times out.
    #[track_caller]
    pub fn wait_for_no_problems(&self, host: &Node) {
        eventually(&format!("{} reports no problem", host.label()), || match self.problems(host) {
            problems if problems.is_empty() => Ok(()),
            problems => Err(format!("{problems:#?}")),
        });
    }

    #[track_caller]
    fn problems(&self, host: &Node) -> Vec<String> {
        self.status(host)["problems"].as_array().expect("a list of problems").iter().map(Value::to_string).collect()
    }
}

/// Returns the path of the agent.
fn program(host: &Node) -> String {
    host.plugins().program("overlay-agent").display().to_string()
}

/// Returns the id and the command line of a host's agent.
#[track_caller]
fn process(host: &Node) -> (i32, String) {
    let program = program(host);
    let is_agent = |(_, command): &(i32, String)| command.starts_with(&program);
    host.processes().into_iter().find(is_agent).expect("an agent that runs")
}
