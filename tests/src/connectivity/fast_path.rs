//! TCP connections that last long enough for the fast path.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::{Namespace, eventually};

/// The number of round trips in [`Conversation::talk`]. The fast path samples packets at random, so it misses a
/// connection of this length only once in millions of tries.
const ROUND_TRIPS: usize = 1000;

/// Both ends of a TCP connection.
#[derive(Debug)]
pub struct Conversation {
    client: TcpStream,
    server: TcpStream,
}

impl Conversation {
    /// Connects `client` to `target`, which must lead to `port` of `server`.
    #[must_use]
    pub fn open(client: &Namespace, target: impl ToSocketAddrs + Send, server: &Namespace, port: u16) -> Self {
        let listener = server.enter(|| TcpListener::bind(("::", port))).expect("a free port");
        let client = client.enter(|| TcpStream::connect(target)).expect("a connection");
        let (server, _) = listener.accept().expect("a client");
        for end in [&client, &server] {
            end.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket");
            end.set_nodelay(true).expect("a socket");
        }
        Self { client, server }
    }

    /// Sends many bytes in turn in both directions, and checks that they arrive.
    #[track_caller]
    pub fn talk(&self) {
        for _ in 0..ROUND_TRIPS {
            for (mut sender, mut receiver) in [(&self.client, &self.server), (&self.server, &self.client)] {
                sender.write_all(b"x").expect("the connection is open");
                receiver.read_exact(&mut [0]).expect("the byte arrives");
            }
        }
    }

    /// Whether `host` has the connection in a flowtable.
    fn is_offloaded_by(&self, host: &Namespace) -> bool {
        let connections = host.read_file("/proc/thread-self/net/nf_conntrack").expect("connection tracking");
        let port = format!(" sport={} ", self.client.local_addr().expect("an address").port());
        connections.lines().any(|line| line.contains(&port) && line.contains("[OFFLOAD]"))
    }

    /// Talks until `host` has the connection in a flowtable.
    #[track_caller]
    pub fn wait_until_fast(&self, host: &Namespace) {
        eventually("the connection takes the fast path", || {
            self.talk();
            if self.is_offloaded_by(host) { Ok(()) } else { Err(host.run("nft list ruleset")) }
        });
        self.talk();
    }

    /// Checks that the connection works, but not through a flowtable of `host`. Some other connection must show that
    /// the host has the fast path.
    #[track_caller]
    pub fn assert_slow(&self, host: &Namespace) {
        eventually("the connection has left the flowtable", || {
            if self.is_offloaded_by(host) { Err(host.run("nft list ruleset")) } else { Ok(()) }
        });
        self.talk();
        assert!(!self.is_offloaded_by(host), "{}", host.run("nft list ruleset"));
    }

    /// Checks that the client's next packet is answered by a reset.
    #[track_caller]
    pub fn assert_ended(&self) {
        let mut client = &self.client;
        let result = client.write_all(b"x").and_then(|()| client.read_exact(&mut [0]));
        assert_eq!(result.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    }

    /// Checks that nothing from the client reaches the server, even after the server has sent many packets.
    #[track_caller]
    pub fn assert_requests_are_dropped(&self) {
        assert_dropped(&self.client, &self.server);
    }

    /// Checks that nothing from the server reaches the client, even after the client has sent many packets.
    #[track_caller]
    pub fn assert_responses_are_dropped(&self) {
        assert_dropped(&self.server, &self.client);
    }
}

#[track_caller]
fn assert_dropped(mut sender: &TcpStream, mut receiver: &TcpStream) {
    for _ in 0..ROUND_TRIPS {
        receiver.write_all(b"x").expect("the connection is open");
    }
    for _ in 0..ROUND_TRIPS {
        sender.write_all(b"x").expect("the connection is open");
    }
    receiver.set_read_timeout(Some(Duration::from_secs(2))).expect("a socket");
    assert_eq!(receiver.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
}

/// Returns the handle of the fast path's table, which changes whenever the table is created again.
#[must_use]
pub fn table_handle(host: &Namespace) -> Option<u64> {
    // With --json, nft before 1.1 crashes on a table that has an owner.
    let table = host.try_run("nft --terse --handle list table inet cnm-fast-path").text();
    let (_, rest) = table.lines().next()?.split_once("# handle ")?;
    rest.split([' ', ',']).next()?.parse().ok()
}

/// Waits until the fast path's table is deleted, or has another handle than `handle`.
#[track_caller]
pub fn wait_until_emptied(host: &Namespace, handle: Option<u64>) {
    assert!(handle.is_some());
    eventually("the cache is emptied", || if table_handle(host) == handle { Err(String::new()) } else { Ok(()) });
}
