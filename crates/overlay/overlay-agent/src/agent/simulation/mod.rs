//! Runs whole agents in one thread and in virtual time, on hosts whose kernels and LAN are in memory.
//!
//! Only [`Machine`](super::machine::Machine) is replaced: the agents have their real main loops, timers, gossip,
//! probes and state files. A test changes the kernels as ADD and DEL do, sends the requests of `cnm`, and looks at the
//! *tables* that each agent writes: FDB and neighbour entries, allowed VXLAN senders and DNS names. The hosts have
//! IPv4, and neither WireGuard devices nor ingress rules.

mod addresses;
mod kernel;
mod machine;
mod mesh;
mod names;
mod plugin;
mod sockets;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use agent_protocol::status::Status;
use agent_protocol::{Request, Response};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until};

use super::process::Process;
use super::run_process;
use crate::agent::signals::{Signal, Signals};
use crate::api::socket::Client;
use crate::networks::Vni;
use crate::transport::lan::Lan;
pub(super) use addresses::{address, container_address, container_id, gateway, mac_of, network_name, subnet};
pub(super) use kernel::{Kernel, OverlayLinks, RemoteTables};
use machine::SimulatedMachine;
use mesh::Mesh;
use names::Names;
pub(super) use plugin::check_request;

pub(super) const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// Runs a test with hosts whose agents begin to run at the test's first `await`. `random_seed` determines which packets
/// are lost, delayed or duplicated.
pub(super) fn simulate(random_seed: u64, hosts: usize, test: impl AsyncFnOnce(&mut Simulation)) {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let mut simulation = Simulation::new(random_seed, hosts);
        for host in 0..hosts {
            simulation.start(host).await;
        }
        test(&mut simulation).await;
    });
}

/// All hosts, numbered from 0.
pub(super) struct Simulation {
    pub(super) lan: Lan,
    pub(super) kernels: Arc<[Kernel]>,
    /// The setting `seeds` (the hosts to contact first) for agents that are started or reloaded from now on. Initially
    /// it lists hosts 0 and 1.
    pub(super) seeds: Vec<IpAddr>,
    /// The setting `key`, for the same agents.
    pub(super) keys: Vec<&'static str>,
    pub(super) names: Vec<Names>,
    pub(super) meshes: Vec<Mesh>,
    agents: BTreeMap<usize, RunningAgent>,
    directory: TempDir,
    /// How many agents were started. The count gives each agent's Unix socket a unique name.
    starts: usize,
}

struct RunningAgent {
    task: JoinHandle<()>,
    client: Client,
    signals: mpsc::UnboundedSender<Signal>,
    /// Sending an instant on this channel suspends the agent's main loop until that instant.
    stalls: mpsc::UnboundedSender<Instant>,
}

impl Simulation {
    fn new(random_seed: u64, hosts: usize) -> Self {
        Self {
            lan: Lan::new(random_seed),
            kernels: (0..hosts).map(Kernel::new).collect(),
            seeds: (0..hosts.min(2)).map(address).collect(),
            keys: vec![KEY],
            names: (0..hosts).map(|_| Names::default()).collect(),
            meshes: (0..hosts).map(|_| Mesh::default()).collect(),
            agents: BTreeMap::new(),
            // The agents sync their files, which takes milliseconds on a disk.
            directory: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
            starts: 0,
        }
    }

    pub(super) fn state_directory(&self, host: usize) -> PathBuf {
        self.directory.path().join(format!("host{host}"))
    }

    pub(super) fn write_config(&self, host: usize) -> PathBuf {
        let path = self.state_directory(host).with_extension("toml");
        let seeds: Vec<String> = self.seeds.iter().map(ToString::to_string).collect();
        fs::write(&path, format!("key = {:?}\nname = 'host{host}'\nseeds = {seeds:?}", self.keys)).unwrap();
        path
    }

    /// Changes one of the JSON files in the state directory of a host.
    pub(super) fn edit_state(&self, host: usize, file: &str, edit: impl FnOnce(&mut Value)) {
        let path = self.state_directory(host).join(file);
        let mut content = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        edit(&mut content);
        fs::write(path, content.to_string()).unwrap();
    }

    /// Starts the agent of a host. A running agent is killed, and a host that is switched off is switched on.
    pub(super) async fn start(&mut self, host: usize) {
        self.kill(host).await;
        self.kernels[host].state().is_on = true;

        let lan = self.lan.clone();
        let kernels = self.kernels.clone();
        let names = self.names[host].clone();
        let mesh = self.meshes[host].clone();
        let machine = Box::new(SimulatedMachine { host, lan, kernels, names, mesh });
        // Use a new socket path for each start, because the previous path's lock file may still be locked. If a
        // parallel test forks, its child inherits the lock and holds it until execve(2).
        self.starts += 1;
        let socket = self.directory.path().join(format!("{}.sock", self.starts));
        let (signals, received) = mpsc::unbounded_channel();
        let process = Process::start(machine, &self.write_config(host), &socket, Signals(received)).await.unwrap();

        let client = process.server.client();
        let state = self.state_directory(host);
        let (stalls, mut stalled) = mpsc::unbounded_channel();
        let task = spawn_local(async move {
            let fallback = state.with_extension("fallback");
            let mut agent = Box::pin(run_process(process, &state, &fallback));
            loop {
                tokio::select! {
                    biased;
                    Some(until) = stalled.recv() => sleep_until(until).await,
                    ended = &mut agent => return ended.unwrap(),
                }
            }
        });
        self.agents.insert(host, RunningAgent { task, client, signals, stalls });
    }

    /// Whether the agent of a host was started, and not stopped.
    pub(super) fn is_running(&self, host: usize) -> bool {
        self.agents.contains_key(&host)
    }

    /// Sends SIGKILL to the agent of a host, if it runs.
    pub(super) async fn kill(&mut self, host: usize) {
        let Some(agent) = self.agents.remove(&host) else { return };
        agent.task.abort();
        assert!(agent.task.await.is_err_and(|error| error.is_cancelled()), "the agent of host{host} has ended");
        self.kernels[host].state().listeners.clear();
        // End any stall, so that it does not delay the packets of the host's next agent.
        self.lan.stall(address(host), Instant::now());
    }

    /// Sends SIGTERM to the agent of a host, if it runs, and waits until it has ended.
    pub(super) async fn stop(&mut self, host: usize) {
        let Some(agent) = self.agents.remove(&host) else { return };
        agent.signals.send(Signal::Terminate).unwrap();
        agent.task.await.unwrap();
        self.kernels[host].state().listeners.clear();
    }

    /// Writes the configuration of a host again, and sends SIGHUP to its agent.
    pub(super) fn reload(&self, host: usize) {
        self.write_config(host);
        self.agents[&host].signals.send(Signal::Reload).unwrap();
    }

    /// Gives the agent of a host no CPU time for a while. Its kernel still answers pings.
    pub(super) fn stall(&self, host: usize, time: Duration) {
        let Some(agent) = self.agents.get(&host) else { return };
        let until = self.lan.when_running(address(host), Instant::now()) + time;
        self.lan.stall(address(host), until);
        agent.stalls.send(until).unwrap();
    }

    /// Switches a host off. It loses its networks and containers, and keeps its state directory.
    pub(super) async fn switch_off(&mut self, host: usize) {
        self.kill(host).await;
        self.kernels[host].switch_off();
        self.names[host] = Names::default();
    }

    /// Splits the LAN in two: the hosts for which `is_apart` is true, and the rest. Replaces any earlier partition.
    pub(super) fn partition(&self, is_apart: impl Fn(usize) -> bool) {
        for one in 0..self.kernels.len() {
            for other in 0..one {
                self.lan.cut(address(one), address(other), is_apart(one) != is_apart(other));
            }
        }
    }

    pub(super) async fn ask(&self, host: usize, request: Request) -> Response {
        self.agents[&host].client.send(request).await.unwrap()
    }

    /// Returns what `cnm overlay` shows on a host.
    pub(super) async fn status(&self, host: usize) -> Status {
        status_of(self.ask(host, Request::Status {}).await)
    }

    /// Returns what the agent of a host reports to `cnm status`.
    pub(super) async fn examine(&self, host: usize) -> Status {
        status_of(self.ask(host, Request::Examine {}).await)
    }

    /// Returns what the agent has written on a host about the other hosts of a network.
    pub(super) fn tables(&self, host: usize, vni: Vni) -> RemoteTables {
        RemoteTables { names: self.names[host].of(&network_name(vni)), ..self.kernels[host].remote_tables(vni) }
    }

    fn expected_tables(&self, host: usize, vni: Vni) -> RemoteTables {
        let mut expected = RemoteTables::default();
        for (_, kernel) in self.kernels.iter().enumerate().filter(|(other, _)| *other != host) {
            kernel.add_own_endpoints(vni, &mut expected);
        }
        expected
    }

    /// Compares each running agent's tables with the other hosts' endpoints, and describes the first mismatch.
    pub(super) fn difference(&self) -> Option<String> {
        self.agents.keys().find_map(|&host| {
            let networks: BTreeSet<Vni> = self.kernels[host].networks();
            networks.into_iter().find_map(|vni| {
                let difference = self.tables(host, vni).difference(&self.expected_tables(host, vni))?;
                Some(format!("host{host}, VNI {vni}: {difference}"))
            })
        })
    }

    /// Waits until each running agent's tables match the other hosts' containers. Panics after `limit`.
    pub(super) async fn settle(&self, limit: Duration) {
        let start = Instant::now();
        while let Some(difference) = self.difference() {
            let elapsed = start.elapsed();
            assert!(elapsed < limit, "after {limit:?}: {difference}");
            sleep((elapsed / 4).max(Duration::from_millis(5)).min(limit - elapsed)).await;
        }
    }
}

fn status_of(response: Response) -> Status {
    let Response::Status(status) = response else { panic!("{response:?} is no status") };
    status
}
