//! Lists the TCP connections of this node's pods, from `/proc/net/tcp` and `/proc/net/tcp6` in the pods' network
//! namespaces.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail};
use cni_runtime::endpoint::Locator;
use cni_runtime::runtime::Runtime;
use linux::{Sandbox, SandboxError};
use model::Protocol;
use model::pod_admission::NETWORK;
use model::pod_policy::PodConnection;

const LISTEN: u8 = 10;
/// The states in which a socket can still send or receive data: `ESTABLISHED`, `FIN_WAIT1`, `FIN_WAIT2`, `CLOSE_WAIT`.
const OPEN_STATES: [u8; 4] = [1, 4, 5, 8];
/// The first port of Linux's default range for clients.
const FIRST_CLIENT_PORT: u16 = 32768;
/// The range of ports for clients in the network namespace of the calling thread. A pod may widen it.
const CLIENT_PORTS_SYSCTL: &str = "/proc/sys/net/ipv4/ip_local_port_range";

/// One line of `/proc/net/tcp`.
struct Socket {
    local: SocketAddr,
    remote: SocketAddr,
    state: u8,
}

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
    let table = sandbox.run(read_own_sockets)?.with_context(|| format!("cannot list the sockets in {netns}"))?;
    let range = sandbox.run(|| fs::read_to_string(CLIENT_PORTS_SYSCTL))?;
    let range = range.with_context(|| format!("cannot read {CLIENT_PORTS_SYSCTL} in {netns}"))?;
    let first_client_port: u16 = range.split_whitespace().next().unwrap_or_default().parse()?;
    Ok(parse_connections(&table, first_client_port, addresses))
}

fn read_own_sockets() -> io::Result<String> {
    let ipv4 = fs::read_to_string("/proc/thread-self/net/tcp")?;
    match fs::read_to_string("/proc/thread-self/net/tcp6") {
        // The kernel has no IPv6.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(ipv4),
        ipv6 => Ok(ipv4 + ipv6?.as_str()),
    }
}

/// Returns the connections in a pod's `table` of sockets whose local end has one of these `addresses`. The pod's
/// clients use the ports from `first_client_port` on.
fn parse_connections(table: &str, first_client_port: u16, addresses: &BTreeSet<IpAddr>) -> Vec<PodConnection> {
    let sockets = Vec::from_iter(table.lines().filter_map(parse_socket));
    let listeners = sockets.iter().filter(|socket| socket.state == LISTEN);
    let listening_ports = BTreeSet::from_iter(listeners.map(|socket| socket.local.port()));

    let mut connections = Vec::new();
    for Socket { local, remote, state } in sockets {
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

/// Parses a line like `0: 0100007F:0050 00000000:0000 0A …`. Returns `None` for the heading.
fn parse_socket(line: &str) -> Option<Socket> {
    let mut fields = line.split_whitespace().skip(1);
    Some(Socket {
        local: linux::parse_socket_address(fields.next()?)?,
        remote: linux::parse_socket_address(fields.next()?)?,
        state: u8::from_str_radix(fields.next()?, 16).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_the_server_at_a_listening_port_or_by_the_range_of_the_ports() {
        let table = "sl local_address rem_address st
            0: 00000000:C383 00000000:0000 0A
            1: 0200F40A:C383 0301F40A:0050 01
            2: 0200F40A:0051 0301F40A:9C40 08
            3: 0200F40A:9C41 0301F40A:0050 01
            4: 0200F40A:9C42 0301F40A:0050 06
            5: 0100007F:9C43 0100007F:0050 01
            0: 0000000000000000FFFF00000200F40A:0320 0000000000000000FFFF00000301F40A:0801 01";
        let connections = parse_connections(table, 32768, &BTreeSet::from([IpAddr::from([10, 244, 0, 2])]));
        let servers = Vec::from_iter(connections.iter().map(|connection| connection.server.to_string()));
        assert_eq!(servers, ["10.244.0.2:50051", "10.244.0.2:81", "10.244.1.3:80", "10.244.1.3:2049"]);
    }
}
