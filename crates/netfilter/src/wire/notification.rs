//! Reads the kernel's notifications of changes.

use netlink::{Message, read_text};

use crate::wire::attributes::{NFTA_SET_ELEM_LIST_SET, NFTA_TABLE_NAME};
use crate::wire::message::{HEADER, MessageType};
use crate::wire::object::Table;

/// A notification by which elements of a table appear or disappear.
pub(crate) enum Notification {
    TableOrSetDeleted,
    ElementsChanged { set: String },
}

impl Notification {
    /// Parses a message. `None` if it is about other objects, or about a table with another name.
    pub(crate) fn read(message: &Message<'_>, table: Table) -> Option<Self> {
        let attributes = message.attributes(HEADER);
        if read_text(attributes.find(NFTA_TABLE_NAME)?) != table.name {
            return None;
        }

        if [MessageType::DelTable, MessageType::DelSet].map(MessageType::number).contains(&message.kind) {
            Some(Self::TableOrSetDeleted)
        } else if [MessageType::NewElement, MessageType::DelElement].map(MessageType::number).contains(&message.kind) {
            Some(Self::ElementsChanged { set: read_text(attributes.find(NFTA_SET_ELEM_LIST_SET)?) })
        } else {
            None
        }
    }
}
