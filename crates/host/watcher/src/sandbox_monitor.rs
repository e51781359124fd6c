//! Reports when cnm's nftables rules in a container's sandbox are deleted, so that the caller can restore them.
//!
//! cnm has four kinds of rules in a sandbox. The `dns_redirection` rules redirect the container's DNS queries, the
//! `service_table` translates virtual addresses, the `ingress_target` rules let the container serve an ingress port,
//! and the `response_sources` and `client_marks` route a port's responses. A container deletes them by accident if it
//! runs `nft flush ruleset` for its own firewall.
//!
//! One netlink socket on the host receives the nftables notifications of all sandboxes that have a netns ID.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};

use dns_tables::SANDBOX_TABLES;
use netfilter::{NFTABLES_GROUP, client_marks, ingress_target, response_sources};
use netlink::Netlink;
use nf_tables::wire::{Event, Notification};
use nix::libc::ENOBUFS;

/// The maximum number of datagrams per `read`, because a container can cause an endless stream of notifications.
const MAX_DATAGRAMS: usize = 10_000;

/// A transaction that has deleted cnm's rules in a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SandboxChange {
    /// The id (nsid) of the sandbox's network namespace on the host.
    pub(super) netns_id: i32,
    /// The name of the process that has sent the transaction.
    pub(super) sender: String,
}

/// A socket for the notifications of nf_tables in all network namespaces that have an id on the host.
#[derive(Debug)]
pub(super) struct SandboxMonitor {
    socket: Netlink,
    /// The netns IDs of the sandboxes that have lost cnm's rules, but are not reported yet. The report waits for the
    /// transaction's last notification, which names the sending process.
    damaged: BTreeSet<i32>,
}

impl SandboxMonitor {
    /// Opens the socket, and subscribes to the notifications.
    ///
    /// # Errors
    /// Without `CAP_NET_BROADCAST`, or if the kernel has no netfilter.
    pub(super) fn open() -> io::Result<Self> {
        let mut socket = Netlink::open(netlink::NETFILTER)?;
        socket.join(NFTABLES_GROUP)?;
        socket.socket().set_listen_all_namespaces(true)?;
        Ok(Self { socket, damaged: BTreeSet::new() })
    }

    /// Reads the pending notifications without blocking. A `None` in the result means that the kernel has dropped
    /// notifications.
    pub(super) fn read(&mut self) -> io::Result<Vec<Option<SandboxChange>>> {
        let mut changes = Vec::new();
        for _ in 0..MAX_DATAGRAMS {
            match self.read_datagram(&mut changes) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.raw_os_error() == Some(ENOBUFS) => changes.push(None),
                Err(error) => return Err(error),
            }
        }
        Ok(changes)
    }

    /// Reads one datagram of notifications. Adds an entry to `changes` if the datagram completes a transaction that has
    /// deleted cnm's rules.
    fn read_datagram(&mut self, changes: &mut Vec<Option<SandboxChange>>) -> io::Result<()> {
        let Self { socket, damaged } = self;
        let netns_id = socket.next_netns_id()?;
        // The callback returns `true` to continue with the datagram's next message.
        let received = socket.receive_now(|message| {
            let Some((netns_id, Notification { table, event })) = netns_id.zip(Notification::read(&message)) else {
                return true;
            };
            match event {
                Event::Committed { program } if damaged.remove(&netns_id) => {
                    changes.push(Some(SandboxChange { netns_id, sender: program }));
                }
                Event::TableDeleted
                | Event::ChainDeleted
                | Event::SetDeleted
                | Event::RuleDeleted(_)
                | Event::ElementsDeleted { .. }
                    if SANDBOX_TABLES.contains(&table.as_str())
                        || table.starts_with(ingress_target::TABLE_PREFIX)
                        || table == response_sources::TABLE.name
                        || table == client_marks::TABLE.name =>
                {
                    damaged.insert(netns_id);
                }
                _ => {}
            }
            true
        });
        received.map(drop)
    }
}

impl AsFd for SandboxMonitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.socket().as_fd()
    }
}
