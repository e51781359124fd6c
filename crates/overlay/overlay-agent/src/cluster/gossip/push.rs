//! Encodes the message that sends this host's changes directly to all other hosts, without a full gossip exchange.
//!
//! A full exchange of chitchat (SYN, SYN-ACK, ACK) also transfers lists of all hosts. Announcing one new container to
//! 300 hosts in that way takes 850 kB. The ACK, however, carries only changes (a "delta"), and chitchat accepts an ACK
//! without the preceding messages. So this module encodes an ACK itself. A host that has missed an earlier change
//! ignores the ACK, and catches up in its next regular exchange.

use chitchat::{NodeState, Serializable};

/// The first bytes of an ACK: chitchat's magic number 45139, its protocol version, and the type of the message.
const ACK: [u8; 4] = [0x53, 0xb0, 0, 2];
/// In chitchat's encoding of changes, the tag byte that precedes the id of the host whose changes follow.
const NODE: u8 = 0;
/// In chitchat's encoding of changes, the tag byte that precedes each key-value pair.
const ENTRY: u8 = 1;
/// chitchat divides the encoded changes into blocks. This byte follows the last block.
const END: u8 = 0;
/// The byte that starts an uncompressed block of changes. Compressing a block is unnecessary, because the agent's
/// transport compresses whole messages.
const UNCOMPRESSED: u8 = 2;
/// The status byte that follows a key-value pair if the key is set.
const SET: u8 = 0;
/// The status byte that follows a key-value pair if the key is deleted.
const DELETED: u8 = 1;
/// The maximum size of the encoded changes (chitchat's "delta") in one message. They are sent as a single block, and a
/// block's length field has only 16 bits.
const MAX_DELTA_BYTES: usize = 60_000;

/// Encodes this host's changes as a chitchat ACK. Returns `None` if they do not fit into one message.
///
/// chitchat numbers a host's changes with increasing versions. The ACK has the changes whose version is higher than
/// `after`.
pub(in crate::cluster) fn encode_changes(state: &NodeState, after: u64) -> Option<Vec<u8>> {
    let mut delta = vec![NODE];
    state.chitchat_id().serialize(&mut delta);
    state.last_gc_version().serialize(&mut delta);
    after.serialize(&mut delta);

    let mut changed: Vec<_> = state.key_values_including_deleted().filter(|(_, value)| value.version > after).collect();
    changed.sort_unstable_by_key(|(_, value)| value.version);
    for (key, value) in changed {
        delta.push(ENTRY);
        key.serialize(&mut delta);
        value.value.serialize(&mut delta);
        value.version.serialize(&mut delta);
        delta.push(if value.is_deleted() { DELETED } else { SET });
    }

    let length = u16::try_from(delta.len()).ok().filter(|length| usize::from(*length) <= MAX_DELTA_BYTES)?;
    let mut message = ACK.to_vec();
    message.push(UNCOMPRESSED);
    length.serialize(&mut message);
    message.extend(delta);
    message.push(END);
    Some(message)
}
