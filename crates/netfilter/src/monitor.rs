//! Watches nf_tables for transactions that may cut off containers.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use netlink::{Message, Netlink};
use nix::libc::ENOBUFS;

use crate::gateway_dns;
use crate::nftables::definition::INET;
use crate::nftables::other_tables::FIREWALLD;
use crate::notifications::NFTABLES_GROUP;
use crate::wire::{Event, Notification};

/// The rules of cnm in the tables of others have one of these strings in their comment, their chain or their target.
const MARKERS: [&[u8]; 3] = [b"cnm ", b"CNM-", b"CNI-"];

/// What a transaction may have done to containers, from the least to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FirewallDamage {
    /// Another firewall may drop their packets, or be meant to.
    Possible,
    /// Rules or elements of cnm are deleted.
    RulesDeleted,
    /// A table of cnm is deleted, with the administrator's rules in it.
    TableDeleted,
}

/// A transaction that may cut off containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirewallChange {
    /// What it may have done.
    pub damage: FirewallDamage,
    /// The name of the program that has sent it. `None` if the kernel has dropped notifications.
    pub sender: Option<String>,
}

/// A socket for the notifications of nf_tables.
#[derive(Debug)]
pub struct FirewallMonitor {
    socket: Netlink,
    /// The damage of the transaction whose end was not read yet.
    damage: Option<FirewallDamage>,
}

impl FirewallMonitor {
    /// Subscribes to the notifications, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// Without root, or if the kernel has no netfilter.
    pub fn open() -> io::Result<Self> {
        let mut socket = Netlink::open(netlink::NETFILTER)?;
        socket.join(NFTABLES_GROUP)?;
        Ok(Self { socket, damage: None })
    }

    /// Reads the notifications that have arrived. Does not wait.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn read(&mut self) -> io::Result<Vec<FirewallChange>> {
        let Self { socket, damage } = self;
        let mut changes = Vec::new();
        loop {
            let received = socket.receive_now(|message| {
                match Notification::read(&message) {
                    Some(Notification { event: Event::Committed { program }, .. }) => {
                        changes.extend(damage.take().map(|damage| FirewallChange { damage, sender: Some(program) }));
                    }
                    Some(notification) => *damage = damage_of(&notification, &message).max(*damage),
                    None => {}
                }
                true
            });

            match received {
                Ok(true) => {}
                Ok(false) => return Ok(changes),
                Err(error) if error.raw_os_error() == Some(ENOBUFS) => {
                    let damage = damage.take().unwrap_or(FirewallDamage::Possible);
                    changes.push(FirewallChange { damage, sender: None });
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl AsFd for FirewallMonitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.socket().as_fd()
    }
}

fn damage_of(notification: &Notification, message: &Message<'_>) -> Option<FirewallDamage> {
    let is_own = [INET.name, gateway_dns::TABLE.name].contains(&notification.table.as_str());
    let has_marker = |marker: &[u8]| message.payload.windows(marker.len()).any(|bytes| bytes == marker);
    match notification.event {
        Event::TableDeleted if notification.table == INET.name => Some(FirewallDamage::TableDeleted),
        Event::TableDeleted if is_own => Some(FirewallDamage::RulesDeleted),
        Event::ChainDeleted | Event::SetDeleted | Event::RuleDeleted { .. } | Event::ElementsDeleted { .. }
            if is_own =>
        {
            Some(FirewallDamage::RulesDeleted)
        }
        Event::RuleDeleted { .. } if MARKERS.into_iter().any(has_marker) => Some(FirewallDamage::RulesDeleted),
        // firewalld forgets the subnets in its zones when it is reloaded.
        Event::RuleDeleted { .. } if notification.table == FIREWALLD.name => Some(FirewallDamage::Possible),
        // The table may have stopped blocking the host's packets. The reference plugins delete chains in `nat`.
        Event::RuleDeleted { refused_all: true } | Event::ChainDeleted if notification.table != "nat" => {
            Some(FirewallDamage::Possible)
        }
        Event::FilterChanged | Event::RefusingRuleAdded if !is_own => Some(FirewallDamage::Possible),
        _ => None,
    }
}
