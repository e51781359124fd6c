//! Limits the number of agent processes that the gossip library chitchat knows. Each start of an agent adds a process.
//!
//! Most of chitchat's messages contain a list of all processes that ran lately. If the list exceeds one message,
//! chitchat panics.

use std::collections::HashSet;

use chitchat::{ChitchatId, Deserializable, Serializable};

/// The maximum size of the process list, in bytes. A message holds 65,507 bytes, and needs room for changes, too.
const MAX_LIST_BYTES: usize = 60_000;
/// The bytes that follow each process id in the list: a heartbeat counter and two version numbers, 8 bytes each.
const COUNTERS_BYTES: usize = 3 * 8;
/// The bytes before a gossip message's type: the magic number and the protocol version.
const TYPE_OFFSET: usize = 3;
/// The types of the chitchat messages that contain a process list: SYN and SYN-ACK.
const TYPES_WITH_LIST: [u8; 2] = [0, 1];

/// The processes that a chitchat instance knows.
#[derive(Default)]
pub(super) struct ProcessList {
    processes: HashSet<ChitchatId>,
    size: usize,
}

impl ProcessList {
    /// If the outgoing `message` lists agent processes, copies the list, to forget the processes that chitchat dropped.
    pub(super) fn replace(&mut self, message: &[u8]) {
        if let Some(processes) = parse(message) {
            self.size = processes.iter().map(size).sum();
            self.processes = processes.into_iter().collect();
        }
    }

    /// Adds the agent processes that the sender of a gossip message knows. Returns `false`, and adds nothing, if the
    /// list would become too long.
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

/// Returns the bytes that a process takes in the list.
fn size(process: &ChitchatId) -> usize {
    process.serialized_len() + COUNTERS_BYTES
}

/// Parses the list of processes in a message. Returns `None` if the message has none.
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
