//! Test support: decodes gossip datagrams that were captured from an agent of release 0.1.0-beta. Tests use them
//! to check that the current agent still understands that release.
//!
//! `released-0.1.0-beta.txt` has the datagrams that the host 192.0.2.1 sent to another host, while each of the two
//! hosts connected its first container.

use std::collections::HashMap;

use chitchat::{ChitchatMessage, Deserializable};
use zstd::bulk::Decompressor;

use super::session::Session;
use super::{Keys, MAX_MESSAGE_BYTES};

/// Decodes the datagrams in `released-0.1.0-beta.txt`, and returns the values of the key-value pairs that they gossip.
///
/// Agents run one instance of the gossip protocol for the cluster's membership, and one for each network. Each value is
/// returned with the id of its instance: 0 for the membership, otherwise the network's VNI.
pub(crate) fn values() -> Vec<(u32, String)> {
    // The captured datagrams were encrypted with a key that consists of the bytes 0, 1, …, 31.
    let keys = Keys::new(&[std::array::from_fn(|byte| u8::try_from(byte).unwrap())]);
    let mut sessions: HashMap<u64, Session> = HashMap::new();
    let mut decompressor = Decompressor::new().unwrap();
    let mut values = vec![];
    // Each line of the file is one datagram in hexadecimal.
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
