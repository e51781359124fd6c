//! Netlink requests that look up one nftables table, chain, set or element without a dump, and their replies.
//! `Nft::ask` sends several such requests in one batch.

use std::fmt;

use netlink::{Batch, Message, flags};

use crate::wire::attributes::*;
use crate::wire::message::{MessageType, begin};
use crate::wire::object::Table;
use crate::wire::read::{self, ChainState};
use crate::wire::set::{Element, ElementPart, Set};

/// A request for a single object of nf_tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request<'a> {
    Table(Table),
    /// A chain, by name.
    Chain(Table, &'a str),
    /// A set or map, by name.
    Set(&'a Set),
    /// An element, by key.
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
            Self::Table(table) => begin(batch, MessageType::GetTable, flags::ACK, *table),
            Self::Chain(table, name) => {
                begin(batch, MessageType::GetChain, flags::ACK, *table);
                batch.text(NFTA_CHAIN_NAME, name);
            }
            Self::Set(set) => {
                begin(batch, MessageType::GetSet, flags::ACK, set.table);
                batch.text(NFTA_SET_NAME, set.name);
            }
            Self::Element(element) => {
                begin(batch, MessageType::GetElement, flags::ACK, element.set.table);
                element.write(batch, ElementPart::Key);
            }
        }
    }

    /// Parses the message that the kernel has sent in reply to this request.
    pub(super) fn read(&self, message: &Message<'_>) -> Reply {
        match self {
            Self::Table(_) => Reply::Table {
                handle: read::table_handle(message),
                comment: read::table_comment(message),
                use_count: read::table_use_count(message),
                is_dormant: read::is_table_dormant(message),
            },
            Self::Chain(..) => Reply::Chain(read::chain_state(message)),
            Self::Set(_) => Reply::Set,
            Self::Element(element) => {
                read::elements(element.set, message).into_iter().next().map_or(Reply::Absent, Reply::Element)
            }
        }
    }
}

/// Names the requested object: `table inet cnm`.
impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Table(table) => table.fmt(f),
            Self::Chain(table, name) => write!(f, "chain {name} of {table}"),
            Self::Set(set) => set.fmt(f),
            Self::Element(element) => write!(f, "element {element} in {}", element.set),
        }
    }
}
