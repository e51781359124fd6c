//! Reads the socket tables in `/proc/net`.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::{fs, io};

use model::{KernelError, ListedSocket, Protocol};

/// Lists the sockets of both address families in the calling thread's network namespace. `protocol` is `tcp` or `udp`.
pub fn list_sockets(protocol: &str) -> Result<Vec<ListedSocket>, KernelError> {
    read_tables(protocol, |path| Ok(ListedSocket::parse_table(&fs::read_to_string(path)?).collect()))
}

/// Returns the addresses at which sockets of the calling thread's network namespace wait for clients.
pub fn list_listeners(protocol: Protocol) -> Result<Vec<SocketAddr>, KernelError> {
    read_tables(&protocol.to_string(), |path| read_listeners(path, protocol))
}

/// Calls `read` with the paths of a protocol's IPv4 and IPv6 tables, and joins the results.
fn read_tables<T>(protocol: &str, read: impl Fn(&str) -> io::Result<Vec<T>>) -> Result<Vec<T>, KernelError> {
    let mut entries = Vec::new();
    for suffix in ["", "6"] {
        let path = format!("/proc/thread-self/net/{protocol}{suffix}");
        match read(&path) {
            Ok(listed) => entries.extend(listed),
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(KernelError::io(format!("read {path}"), &error)),
        }
    }
    Ok(entries)
}

fn read_listeners(path: &str, protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for line in BufReader::new(fs::File::open(path)?).lines() {
        match ListedSocket::parse_table(&line?).next() {
            Some(socket) if !socket.has_peer() => addresses.push(socket.local),
            // The kernel lists the listening TCP sockets before the connections, of which a host can have very many.
            Some(_) if protocol == Protocol::Tcp => break,
            _ => {}
        }
    }
    Ok(addresses)
}
