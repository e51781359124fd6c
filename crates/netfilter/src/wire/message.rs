//! Types and headers of the messages of nf_tables (`linux/netfilter/nf_tables.h`).

use netlink::Batch;

use crate::wire::attributes::*;
use crate::wire::object::Table;

/// `NFNL_SUBSYS_NFTABLES`.
pub(super) const SUBSYSTEM: u16 = 10;

/// `NFT_MSG_*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    DestroyTable = 26,
    DestroyChain = 27,
    DestroyRule = 28,
    DestroySet = 29,
    DestroyElement = 30,
}

impl MessageType {
    pub(super) const fn number(self) -> u16 {
        SUBSYSTEM << 8 | self as u16
    }
}

/// `struct nfgenmsg`.
pub(super) fn header(family: u8, resource: u16) -> [u8; HEADER] {
    let [high, low] = resource.to_be_bytes();
    [family, 0, high, low]
}

/// Length of [`header`].
pub(crate) const HEADER: usize = 4;

/// Begins a message about a table or an object in it. The attribute for the table's name has the same number in all
/// message types.
pub(super) fn begin(batch: &mut Batch, kind: MessageType, flags: u16, table: Table) {
    batch.message(kind.number(), flags, &header(table.family.number(), 0));
    batch.text(NFTA_TABLE_NAME, table.name);
}
