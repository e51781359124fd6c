//! Netlink requests that look up one nftables table, chain, set or element without a dump, and their replies.
//! `Nft::ask` sends several such requests in one batch.

use netlink::{Batch, Message, flags};

use crate::wire::attributes::*;
use crate::wire::message::{HEADER, MessageType, begin};
use crate::wire::object::{Table, read_comment};
use crate::wire::read::{self, ChainState, be32, be64};
use crate::wire::set::{Element, ElementPart, Set};

/// A request for a single object of nf_tables. `Display` names the object: `table inet cnm`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Request<'a> {
    Table(Table),
    /// A chain, by name.
    #[display("chain {_1} of {_0}")]
    Chain(Table, &'a str),
    /// A set or map, by name.
    Set(&'a Set),
    /// An element, by key.
    #[display("element {_0} in {}", _0.set)]
    Element(&'a Element),
}

/// The kernel's reply to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The object does not exist.
    Absent,
    /// The table exists. Its handle changes if it is deleted and created again.
    Table {
        handle: u64,
        comment: String,
        /// The number of chains, sets and other objects in the table.
        use_count: u32,
        /// Whether the table has the flag `dormant`, which switches off all its chains.
        is_dormant: bool,
    },
    Chain(ChainState),
    Set,
    Element(Element),
}

impl Reply {
    pub const fn is_dormant(&self) -> bool {
        matches!(self, Self::Table { is_dormant: true, .. })
    }

    pub fn exists(&self) -> bool {
        *self != Self::Absent
    }

    pub fn element(self) -> Option<Element> {
        if let Self::Element(element) = self { Some(element) } else { None }
    }

    pub const fn chain(&self) -> Option<ChainState> {
        if let Self::Chain(state) = self { Some(*state) } else { None }
    }
}

/// The kernel's replies to a batch of requests.
#[derive(Debug)]
pub struct View {
    /// The generation of nf_tables just before the first reply.
    pub generation: u32,
    /// One reply for each request, in order.
    pub replies: Vec<Reply>,
}

impl Request<'_> {
    /// Appends the request's netlink message to `batch`.
    pub(super) fn write(&self, batch: &mut Batch) {
        match self {
            Self::Table(table) => begin(batch, MessageType::GetTable, 0, *table),
            Self::Chain(table, name) => {
                begin(batch, MessageType::GetChain, 0, *table);
                batch.text(NFTA_CHAIN_NAME, name);
            }
            Self::Set(set) => {
                begin(batch, MessageType::GetSet, 0, set.table);
                batch.text(NFTA_SET_NAME, set.name);
            }
            Self::Element(element) => {
                // A range can be two elements, so only the acknowledgement marks the end of the reply.
                begin(batch, MessageType::GetElement, flags::ACK, element.set.table);
                element.write(batch, ElementPart::Key);
            }
        }
    }

    /// Parses the message that the kernel has sent in reply to this request.
    pub(super) fn read(&self, message: &Message<'_>) -> Reply {
        let attributes = message.attributes(HEADER);
        match self {
            Self::Table(_) => Reply::Table {
                handle: attributes.find(NFTA_TABLE_HANDLE).and_then(be64).unwrap_or(0),
                // Tables have user data since Linux 5.10.
                comment: attributes.find(NFTA_TABLE_USERDATA).map(read_comment).unwrap_or_default(),
                use_count: attributes.find(NFTA_TABLE_USE).map_or(0, be32),
                is_dormant: attributes.find(NFTA_TABLE_FLAGS).map_or(0, be32) & NFT_TABLE_F_DORMANT != 0,
            },
            Self::Chain(..) => Reply::Chain(read::chain_state(message)),
            Self::Set(_) => Reply::Set,
            Self::Element(element) => {
                let listed = read::element_list(message).find_map(|attributes| read::element(element.set, attributes));
                listed.map_or(Reply::Absent, Reply::Element)
            }
        }
    }
}
