//! Watches the host's nf_tables for changes that may break the containers' networking, so that the caller can repair
//! the rules.
//!
//! Examples are `nft flush ruleset`, a reload of firewalld, and `ufw enable`. Such a change can delete cnm's own
//! tables, or its accept rules.
//!
//! The kernel sends one notification for each changed object, and a last one at the end of the transaction. The monitor
//! rates each notification (`FirewallDamage`), and reports the worst rating of each transaction.

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use netlink::{Message, Netlink};
use nf_tables::definition::FAST_PATH_TABLE;
use nf_tables::definition::{GATEWAY_DNS_TABLE, INET, ROUTING_BLOCK_TABLE, TRACE_TABLE_PREFIX};
use nf_tables::wire::{Event, Hook, Nft, Notification};
use nix::libc::ENOBUFS;

use super::notifications::NFTABLES_GROUP;
use crate::foreign::forward_accept::UFW_CHAIN;
use crate::foreign::other_tables::FIREWALLD;

/// Strings by which the monitor recognises cnm's rules in other programs' tables. A rule counts as cnm's if one of
/// these strings occurs in it, for example in its comment, its chain's name or its jump target.
const MARKERS: [&[u8]; 3] = [b"cnm ", b"CNM-", b"CNI-"];

/// How badly a change of the nftables ruleset may have affected containers. The variants are ordered from the mildest
/// to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FirewallDamage {
    /// Another program's firewall has changed, so cnm must check its accept rules. Two things may have gone wrong:
    /// - The firewall drops the containers' packets.
    /// - The firewall has a new rule that the containers' packets bypass, because cnm's accept rules come before it.
    Possible,
    /// Some of cnm's rules or set elements were deleted.
    RulesDeleted,
    /// A table named `cnm` was deleted, including any rules that the administrator had added to it.
    TableDeleted,
}

/// An nftables transaction that may have broken the containers' connectivity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirewallChange {
    /// The worst effect that the transaction may have had.
    pub damage: FirewallDamage,
    /// The name of the process that has sent the transaction. `None` if the kernel has dropped notifications.
    pub sender: Option<String>,
}

/// Reports the nftables transactions that may have broken the containers' networking.
#[derive(Debug)]
pub struct FirewallMonitor {
    socket: Netlink,
    /// The worst damage so far in the current transaction. It is reported when the transaction's last notification
    /// arrives.
    damage: Option<FirewallDamage>,
    /// `None` while the chains cannot be listed. Every chain then counts as a forward chain.
    forward_chains: Option<ForwardChains>,
}

/// The table and name of each base chain that filters forwarded packets. The monitor keeps this list, because the
/// notification for a rule does not include the hook of its chain.
type ForwardChains = HashSet<(String, String)>;

impl FirewallMonitor {
    /// Subscribes to the notifications, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// Without root, or if the kernel has no netfilter.
    pub fn open() -> io::Result<Self> {
        let mut socket = Netlink::open(netlink::NETFILTER)?;
        socket.join(NFTABLES_GROUP)?;
        Ok(Self { socket, damage: None, forward_chains: list_forward_chains() })
    }

    /// Reads the notifications that have arrived. Does not block.
    pub fn read(&mut self) -> io::Result<Vec<FirewallChange>> {
        let Self { socket, damage, forward_chains } = self;
        if forward_chains.is_none() {
            *forward_chains = list_forward_chains();
        }

        let mut changes = Vec::new();
        loop {
            // The callback returns `true` to continue with the datagram's next message. `Ok(false)` means that no
            // datagram was queued.
            let received = socket.receive_now(|message| {
                match Notification::read(&message) {
                    Some(Notification { event: Event::Committed { program }, .. }) => {
                        if let Some(damage) = damage.take() {
                            changes.push(FirewallChange { damage, sender: Some(program) });
                        }
                    }
                    Some(notification) => {
                        if let Event::FilterChanged(chain) = &notification.event
                            && chain.has_hook(Hook::FORWARD)
                            && !chain.table.starts_with(TRACE_TABLE_PREFIX)
                            && let Some(forward_chains) = forward_chains.as_mut()
                        {
                            forward_chains.insert((chain.table.clone(), chain.name.clone()));
                        }
                        *damage = damage_of(&notification, &message, forward_chains.as_ref()).max(*damage);
                    }
                    None => {}
                }
                true
            });

            match received {
                Ok(true) => {}
                Ok(false) => return Ok(changes),
                // The socket's buffer has overflowed, so notifications are lost and anything may have changed.
                Err(error) if error.raw_os_error() == Some(ENOBUFS) => {
                    *forward_chains = list_forward_chains();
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

/// Lists every base chain that filters forwarded packets. Returns `None` if nf_tables does not answer.
fn list_forward_chains() -> Option<ForwardChains> {
    let chains = Nft::open(&[]).and_then(|(mut nft, _)| nft.chains(None)).ok()?;
    let forwarding = chains.iter().filter(|chain| chain.has_hook(Hook::FORWARD));
    Some(forwarding.map(|chain| (chain.table.clone(), chain.name.clone())).collect())
}

/// Rates the change that one notification reports. Returns `None` if the change is harmless.
fn damage_of(
    notification: &Notification,
    message: &Message<'_>,
    forward_chains: Option<&ForwardChains>,
) -> Option<FirewallDamage> {
    let Notification { table, event } = notification;
    let is_cnm_table = [INET.name, GATEWAY_DNS_TABLE, ROUTING_BLOCK_TABLE].contains(&table.as_str());
    let has_marker = |marker: &[u8]| message.payload.windows(marker.len()).any(|bytes| bytes == marker);
    match event {
        // Ignore the temporary tables of `cnm trace`, and the fast path's cache.
        _ if table.starts_with(TRACE_TABLE_PREFIX) || table == FAST_PATH_TABLE => None,
        Event::TableDeleted if table == INET.name => Some(FirewallDamage::TableDeleted),
        Event::TableDeleted if is_cnm_table => Some(FirewallDamage::RulesDeleted),
        Event::ChainDeleted | Event::SetDeleted | Event::RuleDeleted(_) | Event::ElementsDeleted { .. }
            if is_cnm_table =>
        {
            Some(FirewallDamage::RulesDeleted)
        }
        Event::RuleDeleted(_) if MARKERS.into_iter().any(has_marker) => Some(FirewallDamage::RulesDeleted),
        // cnm has sets in netavark's table.
        Event::ElementsDeleted { set } if set.starts_with("cnm_") => Some(FirewallDamage::RulesDeleted),
        // A deletion in firewalld's table may be part of a reload, in which firewalld forgets the subnets that cnm has
        // added to its zones.
        Event::RuleDeleted(_) if table == FIREWALLD.name => Some(FirewallDamage::Possible),
        // A new rule jumps to `UFW_CHAIN`, which exists only while ufw is enabled. So ufw has become active.
        Event::RuleAdded(rule) if rule.target() == Some(UFW_CHAIN) => Some(FirewallDamage::Possible),
        // A rule was added to or deleted from a chain that filters forwarded packets:
        // - If the chain is another program's, cnm's accept rules there may be in the wrong position. They must come
        //   last, or directly before the chain's catch-all drop rule if there is one.
        // - If the chain is cnm's own, somebody may have loaded a saved ruleset that contains stale rules.
        Event::RuleAdded(rule) | Event::RuleDeleted(rule)
            if forward_chains.is_none_or(|chains| chains.contains(&(table.clone(), rule.chain.clone()))) =>
        {
            Some(FirewallDamage::Possible)
        }
        // Ignore all other changes in cnm's own tables. Also ignore the table `nat`, in which the reference plugins
        // routinely delete chains.
        _ if is_cnm_table || table == "nat" => None,
        // A forward chain may jump to the chain of this rule, and so begin or cease to drop by default.
        Event::RuleAdded(rule) | Event::RuleDeleted(rule) if rule.refuses_all() => Some(FirewallDamage::Possible),
        Event::ChainDeleted | Event::FilterChanged(_) => Some(FirewallDamage::Possible),
        _ => None,
    }
}
