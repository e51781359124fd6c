//! A connectivity matrix: containers in every kind of network, and concurrent probes of who reaches whom.

pub mod allow_lists;
pub mod fast_path;
pub mod listed_names;
mod networks;
mod questions;
mod server;
mod watch;

use std::net::IpAddr;
use std::panic::resume_unwind;
use std::sync::{Mutex, PoisonError};
use std::thread;

use ipnet::IpNet;
use serde_json::{Value, json};

use crate::{AddResult, Chain, Host, Outcome, Plugins, RuntimeArguments, Sandbox, UPLINK};
pub use networks::{all_networks, first_port};
pub use questions::Answers;
pub use server::{NamedServer, ask, ask_patiently};
pub use watch::{Connection, keep_connections_opened_during, open_connections_during, watch_connections, watch_ports};

/// The port on which each container answers, by TCP and UDP.
const PORT: u16 = 80;
/// How many plugins run at the same time.
const THREADS: usize = 8;

/// A container in one of the networks. It answers with its name and the client's source address.
#[derive(Debug)]
pub struct Container {
    /// The network.
    chain: Chain,
    /// The host port that is forwarded to the container, if the network publishes ports.
    port: Option<u16>,
    at: RuntimeArguments,
    result: Value,
    sandbox: Sandbox,
    server: NamedServer,
}

impl Container {
    /// Returns the container's name, which consists of its network and a letter: `web-a`.
    #[must_use]
    pub fn name(&self) -> &str {
        self.sandbox.name()
    }

    /// Returns the name of the container's network.
    #[must_use]
    pub fn network(&self) -> &str {
        self.chain.name()
    }

    /// Returns the container's IP addresses.
    #[must_use]
    pub fn addresses(&self) -> Vec<IpAddr> {
        AddResult(self.result.clone()).addresses().iter().map(IpNet::addr).collect()
    }

    /// Runs CHECK for the container with the host's plugins.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    pub fn check(&self, host: &Host) -> Result<(), Outcome> {
        self.chain.check(host, &self.at, &self.result)
    }

    /// Calls DEL of the network's plugins, then deletes the sandbox.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    pub fn disconnect(self, host: &Host) -> Result<(), Outcome> {
        let deleted = self.chain.del(host, &self.at, Some(&self.result));
        self.delete();
        deleted
    }

    /// Deletes the sandbox, then calls DEL without it, like most runtimes.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    pub fn disconnect_later(self, host: &Host) -> Result<(), Outcome> {
        let (chain, at, result) = (self.chain.clone(), self.at.without_namespace(), self.result.clone());
        self.delete();
        chain.del(host, &at, Some(&result))
    }

    /// Deletes the sandbox without DEL.
    pub fn delete(self) {
        // Open sockets would keep the namespace.
        drop(self.server);
        self.sandbox.delete();
    }
}

/// Connects a new container to each of the networks, up to eight at the same time. `letter` is the end of their names.
///
/// # Errors
/// The second list has the outcome of each ADD that failed.
pub fn connect(host: &Host, networks: &[Chain], letter: char, plugins: &Plugins) -> (Vec<Container>, Vec<Outcome>) {
    // Concurrent first ADDs of the reference `portmap` fail: each of them creates the same chain.
    let threads = if plugins.directory() == Plugins::reference().directory() { 1 } else { THREADS };
    let connected = in_threads(threads, networks.iter().collect(), |chain| connect_one(host, chain, letter, plugins));
    let (mut containers, mut failures) = (Vec::new(), Vec::new());
    for one in connected {
        match one {
            Ok(container) => containers.push(container),
            Err(outcome) => failures.push(outcome),
        }
    }
    (containers, failures)
}

fn connect_one(host: &Host, chain: &Chain, letter: char, plugins: &Plugins) -> Result<Container, Outcome> {
    let name = format!("{}-{letter}", chain.name());
    let sandbox = host.sandbox(&name);
    let port =
        networks::first_port(chain.name()) + u16::try_from(letter.to_digit(36).unwrap_or_default()).unwrap_or_default();
    let mappings =
        ["tcp", "udp"].map(|protocol| json!({ "hostPort": port, "containerPort": PORT, "protocol": protocol }));
    let at = RuntimeArguments {
        container: name.clone(),
        ifname: "eth0".into(),
        netns: sandbox.path().into(),
        args: String::new(),
        capabilities: json!({ "portMappings": mappings }),
    };
    let server = NamedServer::start(&sandbox, PORT, &name);
    match chain.with_plugins(plugins).add(host, &at) {
        Ok(result) => {
            let port = chain.kinds().contains(&"portmap".to_owned()).then_some(port);
            Ok(Container { chain: chain.clone(), port, at, result, sandbox, server })
        }
        Err(outcome) => {
            drop(server);
            sandbox.delete();
            Err(outcome)
        }
    }
}

/// Calls `act` for each item, in this many threads. Returns the results in order.
fn in_threads<I: Send, T: Send>(threads: usize, items: Vec<I>, act: impl Fn(I) -> T + Sync) -> Vec<T> {
    let (act, next) = (&act, Mutex::new(items.into_iter().enumerate()));
    let work = || {
        let mut done = Vec::new();
        loop {
            let Some((at, item)) = next.lock().unwrap_or_else(PoisonError::into_inner).next() else { return done };
            done.push((at, act(item)));
        }
    };
    let mut all: Vec<(usize, T)> = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    });
    all.sort_unstable_by_key(|(at, _)| *at);
    all.into_iter().map(|(_, result)| result).collect()
}

/// Calls `act` for all containers in parallel, and returns the failed outcomes.
pub fn for_each(containers: Vec<Container>, act: impl Fn(Container) -> Result<(), Outcome> + Sync) -> Vec<Outcome> {
    in_threads(THREADS, containers, act).into_iter().filter_map(Result::err).collect()
}

/// Creates a machine outside of the host ([`Host::outside`]) that answers, too. It has routes to all containers, so
/// only the firewall keeps it away from them.
#[must_use]
pub fn outside_with_routes(host: &Host) -> (Sandbox, NamedServer) {
    let outside = host.outside();
    outside.run(&format!("ip -4 route add 10.0.0.0/8 via {}", UPLINK[0]));
    outside.run(&format!("ip -6 route add fd00::/8 via {}", UPLINK[1]));
    let server = NamedServer::start(&outside, PORT, "outside");
    (outside, server)
}
