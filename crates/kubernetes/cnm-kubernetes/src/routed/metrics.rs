//! Serves Prometheus metrics about the pod network on this node, over HTTP.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;

use crate::policy::Report;

/// The values of the metrics.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    /// Whether cnm's pod is ready.
    pub is_ready: bool,
    /// How many problems `cnm status` lists for the pod network.
    pub problems: usize,
    /// The number of other nodes with cnm.
    pub peers: usize,
    /// The number of ready nodes that do not answer pings.
    pub unreachable: usize,
    /// How many routes, rules and other kernel objects the daemon has changed since it started.
    pub changes: usize,
    /// The state of the NetworkPolicies.
    pub policy: Report,
}

impl Metrics {
    fn text(&self) -> String {
        let metrics = [
            ("ready", "gauge", "Whether this node's pod network works.", self.is_ready.into()),
            ("problems", "gauge", "Problems of the pod network on this node.", self.problems),
            ("peers", "gauge", "Other nodes with cnm.", self.peers),
            ("unreachable_peers", "gauge", "Ready nodes that do not answer the probes.", self.unreachable),
            ("changes_total", "counter", "Changes that cnm has made to routes and other kernel objects.", self.changes),
            ("policies", "gauge", "NetworkPolicies in the cluster.", self.policy.policies),
            ("policies_applied", "gauge", "Whether the newest policies are enforced.", self.policy.is_applied.into()),
            ("policy_refusals_total", "counter", "Connections refused by policies.", self.policy.refusals as usize),
        ];
        let lines = metrics.map(|(name, kind, help, value)| {
            let name = format!("cnm_pod_network_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        });
        lines.concat()
    }
}

/// Starts a thread that serves metrics at `address`. The caller updates the values through the returned mutex.
///
/// # Errors
/// If the address is in use.
pub fn serve(address: SocketAddr) -> anyhow::Result<Arc<Mutex<Metrics>>> {
    let mut addresses = vec![address];
    if address.ip().is_unspecified() {
        // A kernel without IPv6 refuses `[::]`, so `0.0.0.0` is tried next.
        addresses.push((Ipv4Addr::UNSPECIFIED, address.port()).into());
    }
    let listener =
        TcpListener::bind(addresses.as_slice()).with_context(|| format!("serve the metrics at {address}"))?;
    let metrics = Arc::<Mutex<Metrics>>::default();
    let shared = Arc::clone(&metrics);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let text = shared.lock().unwrap_or_else(PoisonError::into_inner).text();
            // Ignore errors: they concern only this client.
            let _ = respond(client, &text);
        }
    });
    Ok(metrics)
}

fn respond(mut client: TcpStream, text: &str) -> std::io::Result<()> {
    client.set_read_timeout(Some(Duration::from_secs(1)))?;
    // Read the request although its content is ignored. Closing a socket with unread data sends a TCP reset, and the
    // client could lose the response.
    let _ = client.read(&mut [0; 8192])?;
    client.write_all(system::monitoring::http::response("text/plain; version=0.0.4", text).as_bytes())
}
