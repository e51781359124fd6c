//! Reads the socket tables in `/proc/net`.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::{fs, io};

use model::Protocol;
use model::{KernelError, ListedSocket};

/// Lists the sockets of both address families in the calling thread's network namespace. `protocol` is `tcp` or `udp`.
pub fn list_sockets(protocol: &str) -> Result<Vec<ListedSocket>, KernelError> {
    let mut sockets = Vec::new();
    for suffix in ["", "6"] {
        let path = format!("/proc/thread-self/net/{protocol}{suffix}");
        match fs::read_to_string(&path) {
            Ok(table) => sockets.extend(ListedSocket::parse_table(&table)),
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(KernelError::io(format!("read {path}"), &error)),
        }
    }
    Ok(sockets)
}

/// Returns the addresses at which sockets of the calling thread's network namespace wait for clients.
pub fn list_listeners(protocol: Protocol) -> Result<Vec<SocketAddr>, KernelError> {
    let mut addresses = Vec::new();
    for suffix in ["", "6"] {
        let path = format!("/proc/thread-self/net/{protocol}{suffix}");
        match read_listeners(&path, protocol) {
            Ok(listed) => addresses.extend(listed),
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(KernelError::io(format!("read {path}"), &error)),
        }
    }
    Ok(addresses)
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
