//! Parses the socket tables in `/proc/net`: `tcp`, `tcp6`, `udp` and `udp6`.

use std::net::{IpAddr, SocketAddr};

/// One line of a socket table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedSocket {
    /// The address to which the socket is bound.
    pub local: SocketAddr,
    /// The peer. Its port is 0 if the socket has none.
    pub remote: SocketAddr,
    /// The kernel's number of the TCP state.
    pub state: u8,
    /// The bytes that the process has not read yet, or the connections that it has not accepted yet.
    pub waiting: u32,
    /// The inode, which the links in `/proc/PID/fd` show.
    pub inode: u64,
}

impl ListedSocket {
    /// Returns the sockets of a table.
    pub fn parse_table(table: &str) -> impl Iterator<Item = Self> {
        table.lines().filter_map(Self::parse)
    }

    /// Returns `None` for the heading.
    fn parse(line: &str) -> Option<Self> {
        let columns = Vec::from_iter(line.split_whitespace());
        let [_, local, remote, state, queues, _timer, _retransmits, _user, _timeout, inode, ..] = columns[..] else {
            return None;
        };
        Some(Self {
            local: parse_address(local)?,
            remote: parse_address(remote)?,
            state: u8::from_str_radix(state, 16).ok()?,
            waiting: u32::from_str_radix(queues.split_once(':')?.1, 16).ok()?,
            inode: inode.parse().ok()?,
        })
    }

    /// Whether the socket is connected.
    #[must_use]
    pub const fn has_peer(&self) -> bool {
        self.remote.port() != 0
    }
}

/// The kernel prints each four bytes of an address as a number in host byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (digits, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for start in (0..digits.len()).step_by(8) {
        octets.extend(u32::from_str_radix(digits.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(octets) {
        Ok(ipv4) => IpAddr::from(ipv4),
        // An IPv6 socket shows an IPv4 connection with addresses like `::ffff:10.244.0.2`.
        Err(octets) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_families_are_read() {
        let table = "sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode
            0: 0100007F:0050 00000000:0000 0A 00000000:00000002 00:00000000 00000000 0 0 77 1
            1: 0000000000000000FFFF00000200F40A:0320 00000000000000000000000001000000:0801 01 0:0 0:0 0 0 0 78";
        let sockets = Vec::from_iter(ListedSocket::parse_table(table));
        let described =
            sockets.iter().map(|it| format!("{} {} {} {} {}", it.local, it.remote, it.state, it.waiting, it.inode));
        assert_eq!(Vec::from_iter(described), ["127.0.0.1:80 0.0.0.0:0 10 2 77", "10.244.0.2:800 [::1]:2049 1 0 78"]);
    }
}
