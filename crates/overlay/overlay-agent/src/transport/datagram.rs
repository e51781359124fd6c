//! Encodes and encrypts the UDP datagrams between agents.
//!
//! A datagram consists of a version byte, a nonce, a header and a payload. The header and the payload are encrypted
//! with XChaCha20-Poly1305.
//!
//! Most datagrams carry a gossip message, or one part of a message that is too long for one datagram. The others are
//! handshakes, from which an agent learns the other agent's session id.

use std::net::SocketAddr;

use datagram_cipher::{decrypt, encrypt};
use serde::{Deserialize, Serialize};

use super::statistics::Rejection;

/// The largest datagram, in bytes. With its headers, it fits in IPv6's minimum MTU (1280), so it is never fragmented.
/// Some firewalls drop fragments.
pub(super) const MAX_DATAGRAM_BYTES: usize = 1232;
/// The largest payload of one datagram, in bytes. The 1 is the size of the version byte.
pub(super) const MAX_PAYLOAD_BYTES: usize = MAX_DATAGRAM_BYTES - 1 - NONCE_SIZE - Header::SIZE - TAG_SIZE;
/// The version of the datagram format that this agent reads and writes.
pub(super) const VERSION: u8 = 1;
/// The length of the nonce, in bytes.
const NONCE_SIZE: usize = 24;
/// The length of the authentication tag, in bytes.
const TAG_SIZE: usize = 16;

/// Stands for a session id that is not known yet. No process has this id.
pub(super) const UNKNOWN_SESSION: u64 = 0;

/// Length of a key in bytes.
pub(crate) const KEY_SIZE: usize = 32;

/// The keys of the cluster. Datagrams are encrypted with the first key, and can be decrypted with any of the keys.
#[derive(Clone)]
pub(crate) struct Keys(Vec<[u8; KEY_SIZE]>);

impl Keys {
    pub(crate) fn new(keys: &[[u8; KEY_SIZE]]) -> Self {
        Self(keys.to_vec())
    }

    /// Returns a key that everybody knows, for the agent's setting `insecure = true`. With this key, the agent detects
    /// damaged datagrams, but not forged ones.
    pub(crate) fn insecure() -> Self {
        Self::new(&[[0; KEY_SIZE]])
    }

    pub(super) fn contains_all(&self, other: &Self) -> bool {
        other.0.iter().all(|key| self.0.contains(key))
    }

    /// Encrypts a header and a payload into a datagram with the format `version`.
    pub(super) fn seal(&self, version: u8, header: &Header, payload: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_SIZE] = rand::random();
        let text = [&header.encode(), payload].concat();
        // The version byte is not encrypted, but it is authenticated as the cipher's associated data.
        [&[version], &nonce[..], &encrypt(&self.0[0], &nonce, &[version], &text)].concat()
    }

    /// Decrypts a datagram.
    pub(super) fn open(&self, datagram: &[u8]) -> Result<(Header, Vec<u8>), Rejection> {
        if datagram.len() > MAX_DATAGRAM_BYTES {
            return Err(Rejection::Malformed);
        }
        let (&version, rest) = datagram.split_first().ok_or(Rejection::Malformed)?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_SIZE>().ok_or(Rejection::Malformed)?;
        if version != VERSION {
            return Err(Rejection::OtherVersion);
        }
        if sealed.len() < Header::SIZE + TAG_SIZE {
            return Err(Rejection::Malformed);
        }

        let text = self.0.iter().find_map(|key| decrypt(key, nonce, &[version], sealed));
        let mut text = text.ok_or(Rejection::WrongKey)?;
        let payload = text.split_off(Header::SIZE);
        Ok((Header::decode(&text).ok_or(Rejection::Malformed)?, payload))
    }
}

/// The header of a datagram. It is encrypted together with the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// The sender's session id, which each agent process chooses randomly at its start.
    pub(super) from: u64,
    /// The receiver's session id, or [`UNKNOWN_SESSION`] if the sender does not know it yet. A restarted receiver has a
    /// new id, so an attacker cannot replay datagrams from before the restart.
    pub(super) to: u64,
    /// The datagram's sequence number. The sender never uses a number twice.
    pub(super) counter: u64,
    /// The number of the gossip instance that receives the message: 0 for the membership, or else an overlay's VNI.
    pub(super) instance: u32,
    /// The index of this datagram among the parts of its message.
    pub(super) part: u8,
    /// The number of datagrams into which the message is split. These datagrams have consecutive `counter` values. The
    /// number is 0 for a handshake, which carries no message.
    pub(super) parts: u8,
}

impl Header {
    const SIZE: usize = 30;

    /// Whether the datagram is a handshake, rather than a part of a message.
    pub(super) const fn is_handshake(&self) -> bool {
        self.parts == 0
    }

    fn encode(&self) -> [u8; Self::SIZE] {
        let mut bytes = [0; Self::SIZE];
        bytes[..8].copy_from_slice(&self.from.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.to.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.counter.to_be_bytes());
        bytes[24..28].copy_from_slice(&self.instance.to_be_bytes());
        bytes[28..].copy_from_slice(&[self.part, self.parts]);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (from, rest) = bytes.split_first_chunk()?;
        let (to, rest) = rest.split_first_chunk()?;
        let (counter, rest) = rest.split_first_chunk()?;
        let (instance, rest) = rest.split_first_chunk()?;
        let &[part, parts] = rest else { return None };
        Some(Self {
            from: u64::from_be_bytes(*from),
            to: u64::from_be_bytes(*to),
            counter: u64::from_be_bytes(*counter),
            instance: u32::from_be_bytes(*instance),
            part,
            parts,
        })
    }
}

/// The payload of a handshake, in JSON. Two agents exchange handshakes before their first gossip message, to agree on
/// a version of the datagram format, and to detect NAT between them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The highest version of the datagram format that the sender supports. An agent that knows several versions
    /// begins with its oldest, and then uses the newest that both agents know.
    pub(super) version: u8,
    /// The sender's advertised address. If its datagrams arrive from another address, the sender is behind NAT.
    pub(super) address: SocketAddr,
    /// The receiver's address as the sender sees it. The receiver compares it with its own address to detect NAT.
    /// `None` until the sender has got a datagram from the receiver.
    pub(super) seen: Option<SocketAddr>,
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const HEADER: Header = Header { from: 1, to: 2, counter: 3, instance: 94, part: 0, parts: 1 };

    fn keys(numbers: &[u8]) -> Keys {
        Keys::new(&numbers.iter().map(|number| [*number; KEY_SIZE]).collect::<Vec<_>>())
    }

    #[test]
    fn the_first_key_encrypts_and_all_keys_decrypt() {
        let datagram = keys(&[1, 2]).seal(VERSION, &HEADER, b"text");
        assert_eq!(keys(&[1]).open(&datagram), Ok((HEADER, b"text".to_vec())));
        assert_eq!(keys(&[3, 1]).open(&datagram), Ok((HEADER, b"text".to_vec())));
        assert_eq!(keys(&[2, 3]).open(&datagram), Err(Rejection::WrongKey));
        assert_eq!(Keys::insecure().open(&datagram), Err(Rejection::WrongKey));
    }

    #[test]
    fn the_largest_payload_fills_the_largest_datagram() {
        let datagram = keys(&[1]).seal(VERSION, &HEADER, &[0; MAX_PAYLOAD_BYTES]);
        assert_eq!(datagram.len(), MAX_DATAGRAM_BYTES);
        assert!(keys(&[1]).open(&datagram).is_ok());
        assert_eq!(keys(&[1]).open(&[datagram.as_slice(), &[0]].concat()), Err(Rejection::Malformed));
    }

    proptest! {
        #[test]
        fn random_bytes_are_refused(bytes in vec(any::<u8>(), 0..MAX_DATAGRAM_BYTES + 10), version in any::<bool>()) {
            let bytes = if version { [&[VERSION], bytes.as_slice()].concat() } else { bytes };
            prop_assert!(keys(&[1, 2]).open(&bytes).is_err());
        }

        #[test]
        fn changed_datagrams_are_refused(
            payload in vec(any::<u8>(), 0..MAX_PAYLOAD_BYTES), position in any::<prop::sample::Index>(), change in 1..=u8::MAX
        ) {
            let datagram = keys(&[1]).seal(VERSION, &HEADER, &payload);
            let position = position.index(datagram.len());
            prop_assert!(keys(&[1]).open(&datagram[..position]).is_err());
            let mut changed = datagram.clone();
            changed[position] ^= change;
            prop_assert!(keys(&[1]).open(&changed).is_err());
            prop_assert_eq!(keys(&[1]).open(&datagram), Ok((HEADER, payload)));
        }
    }
}
