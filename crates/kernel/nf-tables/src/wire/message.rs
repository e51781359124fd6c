//! Types and headers of the messages of nf_tables (`linux/netfilter/nf_tables.h`).

use netlink::{Batch, Message};

use crate::wire::attributes::*;
use crate::wire::object::Table;

/// The subsystem id of nf_tables in netfilter's netlink protocol (`NFNL_SUBSYS_NFTABLES`).
pub(super) const SUBSYSTEM: u16 = 10;

/// The type of an nf_tables netlink message (`NFT_MSG_*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
#[repr(u16)]
pub(super) enum MessageType {
    NewTable = 0,
    GetTable = 1,
    DelTable = 2,
    NewChain = 3,
    GetChain = 4,
    DelChain = 5,
    NewRule = 6,
    GetRule = 7,
    DelRule = 8,
    NewSet = 9,
    GetSet = 10,
    DelSet = 11,
    NewElement = 12,
    GetElement = 13,
    DelElement = 14,
    NewGeneration = 15,
    GetGeneration = 16,
    NewFlowtable = 22,
    GetFlowtable = 23,
    DestroyTable = 26,
    DestroyChain = 27,
    DestroyRule = 28,
    DestroySet = 29,
    DestroyElement = 30,
}

impl MessageType {
    /// Returns the value for `nlmsg_type`, whose high byte is the netfilter subsystem.
    pub(super) const fn number(self) -> u16 {
        SUBSYSTEM << 8 | self as u16
    }

    /// Returns the type of a message. `None` if it is from another subsystem, or if this enum lacks its type.
    pub(super) fn of(message: &Message<'_>) -> Option<Self> {
        Self::from_repr(message.kind.checked_sub(SUBSYSTEM << 8)?)
    }
}

/// Builds the header that follows the netlink header in every netfilter message (`struct nfgenmsg`). `resource` is its
/// field `res_id`.
pub(super) fn header(family: u8, resource: u16) -> [u8; HEADER] {
    let [high, low] = resource.to_be_bytes();
    [family, 0, high, low]
}

/// The length in bytes of `struct nfgenmsg`, the header of every netfilter message.
pub const HEADER: usize = 4;

/// Begins a message about a table, or about an object in the table. Writes the headers and the table's name.
///
/// `NFTA_TABLE_NAME` also works for chains, rules and sets: their attribute for the table's name, such as
/// `NFTA_CHAIN_TABLE`, has the same number.
pub(super) fn begin(batch: &mut Batch, kind: MessageType, flags: u16, table: Table) {
    batch.message(kind.number(), flags, &header(table.family.number(), 0));
    batch.text(NFTA_TABLE_NAME, table.name);
}
