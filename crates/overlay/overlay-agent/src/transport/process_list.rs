//! Limits the number of agent processes that chitchat knows.
//!
//! chitchat treats each start of an agent as a new member of the cluster. This module calls such a member a *process*.
//! Most of chitchat's messages list all known processes, including the ones that have recently ended. If this list does
//! not fit into one message, chitchat panics.
//!
//! So the agent keeps a copy of the list, and drops an incoming message that would make the list too long.

use std::collections::HashSet;

use chitchat::{ChitchatId, Deserializable, Serializable};

/// The maximum size of the list of agent processes in a gossip message, in bytes. A message holds 65,507 bytes, and
/// must also have room for the state updates that follow the list.
const MAX_LIST_BYTES: usize = 60_000;
/// The number of bytes that follow each agent process's id in a gossip message: a heartbeat counter and two version
/// numbers, 8 bytes each.
const COUNTERS_BYTES: usize = 3 * 8;
/// The offset of the byte that gives a gossip message's type. The magic number and the protocol version precede it.
const TYPE_OFFSET: usize = 3;
/// The types of the gossip messages in which the sender lists all agent processes that it knows: SYN and SYN-ACK.
const TYPES_WITH_LIST: [u8; 2] = [0, 1];

/// A copy of the member list that one instance of chitchat includes in its messages.
#[derive(Default)]
pub(super) struct ProcessList {
    processes: HashSet<ChitchatId>,
    /// The number of bytes that `processes` takes in a message.
    size: usize,
}

impl ProcessList {
    /// Replaces this list with the list of agent processes in `message`, which the local gossip library is about to
    /// send. This removes the processes that the library has forgotten. Does nothing if the message has no list.
    pub(super) fn replace(&mut self, message: &[u8]) {
        if let Some(processes) = parse(message) {
            self.size = processes.iter().map(size).sum();
            self.processes = processes.into_iter().collect();
        }
    }

    /// Adds the agent processes that an incoming gossip message lists. If this list would then exceed
    /// [`MAX_LIST_BYTES`], adds nothing and returns `false`.
    #[must_use]
    pub(super) fn add(&mut self, message: &[u8]) -> bool {
        let mut new = parse(message).unwrap_or_default();
        new.retain(|process| !self.processes.contains(process));
        let size = self.size + new.iter().map(size).sum::<usize>();
        if !new.is_empty() && size > MAX_LIST_BYTES {
            return false;
        }
        self.size = size;
        self.processes.extend(new);
        true
    }
}

/// Returns how many bytes an agent process's entry takes in a gossip message.
fn size(process: &ChitchatId) -> usize {
    process.serialized_len() + COUNTERS_BYTES
}

/// Returns the agent processes that a serialized gossip message lists. Returns `None` if the message has no such list,
/// or is malformed.
fn parse(message: &[u8]) -> Option<Vec<ChitchatId>> {
    let (kind, mut rest) = message.get(TYPE_OFFSET..)?.split_first()?;
    if !TYPES_WITH_LIST.contains(kind) {
        return None;
    }

    let count = u16::deserialize(&mut rest).ok()?;
    let processes = (0..count).map(|_| {
        let process = ChitchatId::deserialize(&mut rest).ok()?;
        rest = rest.get(COUNTERS_BYTES..)?;
        Some(process)
    });
    processes.collect()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    /// Returns a SYN message with a list of these processes.
    fn message(processes: std::ops::Range<u16>) -> Vec<u8> {
        let address = SocketAddr::from(([0x2001, 0xdb8, 0x1111, 0x2222, 0x3333, 0x4444, 0x5555, 0x6666], 4794));
        let mut bytes = vec![0x53, 0xb0, 0, 0];
        (processes.end - processes.start).serialize(&mut bytes);
        for process in processes {
            ChitchatId::new(address.to_string(), process.into(), address).serialize(&mut bytes);
            bytes.extend([0; COUNTERS_BYTES]);
        }
        bytes
    }

    #[test]
    fn messages_with_too_many_new_processes_are_refused() {
        let mut list = ProcessList::default();
        assert!(list.add(&message(0..400)));
        assert!(!list.add(&message(400..800)));
        assert!(list.add(&message(0..400)), "they are known");
        assert!(list.add(&message(400..500)));
        list.replace(&message(0..10));
        assert!(list.add(&message(400..800)), "the others have ended long ago");
    }
}
