//! Decodes recorded datagrams of the released version 0.1.0-beta, which every later version must understand.
//!
//! `released-0.1.0-beta.txt` has the datagrams that the host 192.0.2.1 sent to another host, while both connected their
//! first container.

use std::collections::HashMap;

use chitchat::{ChitchatMessage, Deserializable};
use zstd::bulk::Decompressor;

use super::session::Session;
use super::{Keys, MAX_MESSAGE_BYTES};

/// Returns the values of the recorded gossip entries, each with the id of its gossip instance: 0 for the cluster's
/// membership, or a network's VNI.
pub(crate) fn values() -> Vec<(u32, String)> {
    // The recording's cluster key consists of the bytes 0 to 31. Each line is one datagram in hexadecimal.
    let keys = Keys::new(&[std::array::from_fn(|byte| u8::try_from(byte).unwrap())]);
    let mut sessions: HashMap<u64, Session> = HashMap::new();
    let mut decompressor = Decompressor::new().unwrap();
    let mut values = vec![];
    for line in include_str!("released-0.1.0-beta.txt").lines() {
        let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
        let datagram: Vec<u8> = (0..line.len()).step_by(2).map(byte).collect();
        let (header, payload) = keys.open(&datagram).unwrap();
        let session = sessions.entry(header.from).or_default();
        session.accept(header.counter).unwrap();
        // Skip handshakes, which carry no gossip message.
        if header.is_handshake() {
            continue;
        }
        let message = session.add(&header, payload).unwrap().expect("each message fits into one datagram");
        let message = decompressor.decompress(&message, MAX_MESSAGE_BYTES).unwrap();
        let message = ChitchatMessage::deserialize(&mut message.as_slice()).unwrap();
        // The gossip library chitchat keeps a message's fields private, so extract the values from its `Debug` output.
        let text = format!("{message:?}");
        let strings = text.split("value: ").skip(1);
        let strings = strings.filter_map(|rest| serde_json::Deserializer::from_str(rest).into_iter().next()?.ok());
        values.extend(strings.map(|value: String| (header.instance, value)));
    }
    values
}
