//! Parses the notifications that nf_tables multicasts when any program changes the ruleset, as `nft monitor` shows
//! them.
//!
//! A transaction causes one notification per changed object, and a last one that names the program.

use netlink::{Message, read_text};

use crate::wire::attributes::{
    NFTA_CHAIN_NAME, NFTA_GEN_PROC_NAME, NFTA_RULE_CHAIN, NFTA_SET_ELEM_LIST_SET, NFTA_TABLE_NAME,
};
use crate::wire::message::{HEADER, MessageType};
use crate::wire::object::Hook;
use crate::wire::read::{self, ListedChain, ListedRule};

/// The table and the chain that a notification is about.
#[derive(Debug, PartialEq, Eq)]
pub struct ChangedPlace {
    pub table: String,
    /// Empty if the change concerns neither a chain nor a rule.
    pub chain: String,
}

impl ChangedPlace {
    /// Parses a notification of any kind. Returns `None` for the end of a transaction.
    pub fn read(message: &Message<'_>) -> Option<Self> {
        use MessageType::{DelChain, DelRule, DestroyChain, DestroyRule, NewChain, NewGeneration, NewRule};
        let text = |attribute| message.attributes(HEADER).find(attribute).map(read_text).unwrap_or_default();
        let chain = match MessageType::of(message) {
            Some(NewGeneration) => return None,
            Some(NewRule | DelRule | DestroyRule) => text(NFTA_RULE_CHAIN),
            Some(NewChain | DelChain | DestroyChain) => text(NFTA_CHAIN_NAME),
            _ => String::new(),
        };
        Some(Self { table: text(NFTA_TABLE_NAME), chain })
    }
}

/// A notification of nf_tables.
pub struct Notification {
    /// The name of the table. Empty for [`Event::Committed`].
    pub table: String,
    pub event: Event,
}

/// What has happened in a table.
pub enum Event {
    TableDeleted,
    ChainDeleted,
    SetDeleted,
    RuleAdded(ListedRule),
    RuleDeleted(ListedRule),
    ElementsAdded {
        set: String,
    },
    ElementsDeleted {
        set: String,
    },
    /// A chain on the hook `forward` or `output` was created, or its policy was changed.
    FilterChanged(ListedChain),
    /// The end of a transaction, with the name of the program that has sent it.
    Committed {
        program: String,
    },
}

impl Notification {
    /// Parses a notification. Returns `None` if [`Event`] has no variant for the reported change, such as a new table.
    pub fn read(message: &Message<'_>) -> Option<Self> {
        use MessageType::*;
        let attributes = message.attributes(HEADER);
        let text = |attribute| attributes.find(attribute).map(read_text).unwrap_or_default();
        let is_filter = |chain: &ListedChain| chain.has_hook(Hook::FORWARD) || chain.has_hook(Hook::OUTPUT);

        let event = match MessageType::of(message)? {
            NewGeneration => {
                let event = Event::Committed { program: text(NFTA_GEN_PROC_NAME) };
                return Some(Self { table: String::new(), event });
            }
            DelTable | DestroyTable => Event::TableDeleted,
            DelChain | DestroyChain => Event::ChainDeleted,
            DelSet | DestroySet => Event::SetDeleted,
            DelRule | DestroyRule => Event::RuleDeleted(read::rule(attributes)?),
            NewElement => Event::ElementsAdded { set: text(NFTA_SET_ELEM_LIST_SET) },
            DelElement | DestroyElement => Event::ElementsDeleted { set: text(NFTA_SET_ELEM_LIST_SET) },
            NewChain => Event::FilterChanged(read::chain(message).filter(is_filter)?),
            NewRule => Event::RuleAdded(read::rule(attributes)?),
            _ => return None,
        };
        Some(Self { table: text(NFTA_TABLE_NAME), event })
    }
}
