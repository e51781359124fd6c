//! The UDP queries that wait for an upstream server or a virtual address. At an upgrade, they are handed to the new
//! resolver. Otherwise their clients would wait for a timeout.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::net::SocketAddr;
use std::os::fd::RawFd;

use itertools::Itertools;
use nix::sys::memfd::{MFdFlags, memfd_create};

/// A query, and the client that has sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingQuery {
    pub(crate) peer: SocketAddr,
    pub(crate) message: Vec<u8>,
}

thread_local! {
    /// Each query with the descriptor of the socket on which it has arrived. A descriptor keeps its number when the new
    /// binary is executed.
    static QUERIES: RefCell<BTreeMap<u64, (RawFd, PendingQuery)>> = RefCell::default();
    static NEXT_ID: Cell<u64> = const { Cell::new(0) };
}

/// Keeps a query in the list until it is dropped.
pub(crate) struct Registration(u64);

impl Registration {
    pub(crate) fn new(socket: RawFd, query: PendingQuery) -> Self {
        let id = NEXT_ID.replace(NEXT_ID.get() + 1);
        QUERIES.with_borrow_mut(|queries| queries.insert(id, (socket, query)));
        Self(id)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        QUERIES.with_borrow_mut(|queries| queries.remove(&self.0));
    }
}

/// Writes the pending queries to a file in memory. A line is `DESCRIPTOR PEER BYTE…`, with decimal bytes.
pub(crate) fn save() -> io::Result<File> {
    let mut text = String::new();
    QUERIES.with_borrow(|queries| {
        for (socket, PendingQuery { peer, message }) in queries.values() {
            text += &format!("{socket} {peer} {}\n", message.iter().join(" "));
        }
    });
    let mut file = File::from(memfd_create(c"pending-queries", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

/// Reads the file that the previous resolver has written with [`save`].
pub(crate) fn load(mut file: File) -> io::Result<Vec<(RawFd, PendingQuery)>> {
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let parse = |line: &str| {
        let mut words = line.split(' ');
        let socket = words.next()?.parse().ok()?;
        let peer = words.next()?.parse().ok()?;
        let message = words.map(|byte| byte.parse().ok()).collect::<Option<_>>()?;
        Some((socket, PendingQuery { peer, message }))
    };
    Ok(text.lines().filter_map(parse).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unanswered_queries_are_handed_over() {
        let query = |peer: &str| PendingQuery { peer: peer.parse().unwrap(), message: vec![0, b'\n', b' ', 255] };
        let _pending = Registration::new(7, query("[::1]:4000"));
        drop(Registration::new(8, query("127.0.0.1:4001")));
        assert_eq!(load(save().unwrap()).unwrap(), [(7, query("[::1]:4000"))]);
    }
}
