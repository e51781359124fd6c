//! Reads the socket tables in `/proc/net`.

use std::{fs, io};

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
