//! Lists the TCP connections of this node's pods, from `/proc/net/tcp` and `/proc/net/tcp6` in the pods' network
//! namespaces.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use anyhow::{Context, bail};
use cni_runtime::endpoint::Locator;
use cni_runtime::runtime::Runtime;
use linux::{Sandbox, SandboxError};
use model::pod_admission::NETWORK;
use model::pod_policy::PodConnection;
use model::{ListedSocket, Protocol};

const LISTEN: u8 = 10;
/// The states in which a socket can still send or receive data: `ESTABLISHED`, `FIN_WAIT1`, `FIN_WAIT2`, `CLOSE_WAIT`.
const OPEN_STATES: [u8; 4] = [1, 4, 5, 8];
/// The first port of Linux's default range for clients.
const FIRST_CLIENT_PORT: u16 = 32768;
/// The range of ports for clients in the network namespace of the calling thread. A pod may widen it.
const CLIENT_PORTS_SYSCTL: &str = "/proc/sys/net/ipv4/ip_local_port_range";

/// Adds the TCP connections of the local pods that have one of these `addresses` to `connections`.
///
/// # Errors
/// If a pod's sockets cannot be read. The connections of the other pods are still added.
pub(super) fn add_tcp_connections(
    connections: &mut BTreeSet<PodConnection>,
    addresses: &BTreeSet<IpAddr>,
) -> anyhow::Result<()> {
    let content = Runtime::from_environment().cache.read_network(NETWORK)?;
    let locator = Locator::default();
    let mut outcome = content.check_complete().map_err(anyhow::Error::from);
    for saved in content.saved_results.iter().filter(|saved| saved.ips().any(|ip| addresses.contains(&ip))) {
        match read_connections(&locator.path(saved), addresses) {
            Ok(pod_connections) => connections.extend(pod_connections),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Returns the TCP connections in the network namespace at `netns` whose local end has one of these `addresses`.
fn read_connections(netns: &str, addresses: &BTreeSet<IpAddr>) -> anyhow::Result<Vec<PodConnection>> {
    let sandbox = match Sandbox::open(netns) {
        Ok(sandbox) => sandbox,
        Err(SandboxError::Unreadable(error)) => bail!("cannot open {netns}: {error}"),
        // The pod has ended, or cnm's pod cannot see its namespace. The daemon's main loop reports the latter.
        Err(_) => return Ok(Vec::new()),
    };
    let sockets =
        sandbox.run(|| linux::list_sockets("tcp"))?.with_context(|| format!("cannot list the sockets in {netns}"))?;
    let range = sandbox.run(|| fs::read_to_string(CLIENT_PORTS_SYSCTL))?;
    let range = range.with_context(|| format!("cannot read {CLIENT_PORTS_SYSCTL} in {netns}"))?;
    let first_client_port: u16 = range.split_whitespace().next().unwrap_or_default().parse()?;
    Ok(find_connections(&sockets, first_client_port, addresses))
}

/// Returns the connections among a pod's `sockets` whose local end has one of these `addresses`. The pod's
/// clients use the ports from `first_client_port` on.
fn find_connections(
    sockets: &[ListedSocket],
    first_client_port: u16,
    addresses: &BTreeSet<IpAddr>,
) -> Vec<PodConnection> {
    let listeners = sockets.iter().filter(|socket| socket.state == LISTEN);
    let listening_ports = BTreeSet::from_iter(listeners.map(|socket| socket.local.port()));

    let mut connections = Vec::new();
    for &ListedSocket { local, remote, state, .. } in sockets {
        if OPEN_STATES.contains(&state) && addresses.contains(&local.ip()) {
            // A server may close its listening socket after it has accepted a connection. Then only the ports are left.
            let has_server_ports = local.port() < first_client_port && remote.port() >= FIRST_CLIENT_PORT;
            let is_server = listening_ports.contains(&local.port()) || has_server_ports;
            let outgoing = PodConnection { protocol: Protocol::Tcp.number(), client: local, server: remote };
            connections.push(if is_server { outgoing.reversed() } else { outgoing });
        }
    }
    connections
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_the_server_at_a_listening_port_or_by_the_range_of_the_ports() {
        let sockets = [
            ("0.0.0.0:50051", "0.0.0.0:0", LISTEN),
            ("10.244.0.2:50051", "10.244.1.3:80", 1),
            ("10.244.0.2:81", "10.244.1.3:40000", 8),
            ("10.244.0.2:40001", "10.244.1.3:80", 1),
            ("10.244.0.2:40002", "10.244.1.3:80", 6),
            ("127.0.0.1:40003", "127.0.0.1:80", 1),
            ("10.244.0.2:800", "10.244.1.3:2049", 1),
        ];
        let sockets = sockets.map(|(local, remote, state)| ListedSocket {
            local: local.parse().unwrap(),
            remote: remote.parse().unwrap(),
            state,
            waiting: 0,
            inode: 0,
        });
        let connections = find_connections(&sockets, 32768, &BTreeSet::from([IpAddr::from([10, 244, 0, 2])]));
        let servers = Vec::from_iter(connections.iter().map(|connection| connection.server.to_string()));
        assert_eq!(servers, ["10.244.0.2:50051", "10.244.0.2:81", "10.244.1.3:80", "10.244.1.3:2049"]);
    }
}
