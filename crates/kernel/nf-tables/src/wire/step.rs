//! The changes that an nf_tables transaction consists of, such as "create this chain".

use netlink::{Batch, flags};

use crate::wire::attributes::*;
use crate::wire::message::{MessageType, begin};
use crate::wire::object::{Hook, Table, comment_data};
use crate::wire::rule::Rule;
use crate::wire::set::{Element, ElementPart, Set};

/// The chunk size for splitting a long list of steps into several transactions. A whole transaction must fit into the
/// netlink socket's buffer (about 200 KiB).
///
/// Nothing enforces this number. A transaction may be somewhat longer, if a chunk needs further steps that must be
/// applied atomically with it.
pub const MAX_STEPS: usize = 128;

/// A single change to the nftables ruleset. It is sent as one netlink message of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Creates a table with a comment. Succeeds if the table exists.
    AddTable(Table, &'static str),
    /// Creates a table that the kernel deletes when the socket is closed. Needs Linux 5.12.
    AddOwnedTable(Table),
    /// Clears a table's flag `dormant`. The kernel refuses that in a transaction that adds or deletes a base chain.
    WakeTable(Table),
    /// Deletes a table with everything in it.
    DeleteTable(Table),
    /// Creates a set or map. Succeeds if it exists with the same definition.
    AddSet(&'static Set),
    /// Deletes a set or map by its name. Fails with `EBUSY` while a rule looks something up in it.
    DeleteSet(Table, String),
    /// Deletes all elements of a set or map, by its name.
    FlushSet(Table, String),
    /// Creates a chain, which is a base chain if it has a hook. Fails if the chain exists.
    AddChain(Table, String, Option<Hook>),
    /// Creates a base chain in a hook (`NF_NETDEV_*`) of a device. The table must have the family `netdev`.
    AddDeviceChain { table: Table, name: String, device: String, hook_number: u32, priority: i32 },
    /// Creates a flowtable unless it exists, and adds at most [`MAX_STEPS`] devices to it. Its hook comes after the
    /// devices' ingress chains.
    AddFlowtable { table: Table, name: &'static str, devices: Vec<String> },
    /// Creates a chain without a hook. Succeeds if the chain exists.
    EnsureChain(Table, String),
    /// Adds a rule at the end of a chain.
    AddRule(Table, String, Rule),
    /// Adds a rule at the beginning of a chain.
    InsertRule(Table, String, Rule),
    /// Adds a rule after the rule with the given handle.
    AddRuleAfter(Table, String, u64, Rule),
    /// Adds an element. Fails if its key already exists.
    AddElement(Element),
    /// Deletes an element by its key.
    DeleteElement(Element),
    /// Deletes a chain with its rules. Fails with `EBUSY` while an element or a rule of another chain jumps to it.
    DeleteChain(Table, String),
    /// Deletes all rules of a chain.
    FlushChain(Table, String),
    /// Deletes a rule by its handle.
    DeleteRule(Table, String, u64),
}

impl Step {
    /// Appends the step's netlink message to `batch`.
    pub(super) fn write(&self, batch: &mut Batch) {
        const NEW: u16 = flags::CREATE | flags::EXCL;
        let (kind, flags, table) = match self {
            Self::AddTable(table, _) | Self::AddOwnedTable(table) => (MessageType::NewTable, flags::CREATE, *table),
            Self::WakeTable(table) => (MessageType::NewTable, 0, *table),
            Self::DeleteTable(table) => (MessageType::DelTable, 0, *table),
            Self::AddSet(set) => (MessageType::NewSet, flags::CREATE, set.table),
            Self::DeleteSet(table, _) => (MessageType::DelSet, 0, *table),
            Self::AddChain(table, ..) | Self::AddDeviceChain { table, .. } => (MessageType::NewChain, NEW, *table),
            Self::AddFlowtable { table, .. } => (MessageType::NewFlowtable, flags::CREATE, *table),
            Self::EnsureChain(table, _) => (MessageType::NewChain, flags::CREATE, *table),
            Self::DeleteChain(table, _) => (MessageType::DelChain, 0, *table),
            Self::AddRule(table, ..) | Self::AddRuleAfter(table, ..) => {
                (MessageType::NewRule, flags::CREATE | flags::APPEND, *table)
            }
            Self::InsertRule(table, ..) => (MessageType::NewRule, flags::CREATE, *table),
            Self::FlushChain(table, _) | Self::DeleteRule(table, ..) => (MessageType::DelRule, 0, *table),
            Self::AddElement(element) => (MessageType::NewElement, NEW, element.set.table),
            Self::DeleteElement(element) => (MessageType::DelElement, 0, element.set.table),
            Self::FlushSet(table, _) => (MessageType::DelElement, 0, *table),
        };
        begin(batch, kind, flags, table);
        match self {
            Self::AddTable(_, "") | Self::DeleteTable(_) => {}
            Self::AddTable(_, comment) => batch.attribute(NFTA_TABLE_USERDATA, &comment_data(comment)),
            Self::WakeTable(_) => batch.be32(NFTA_TABLE_FLAGS, 0),
            Self::AddOwnedTable(_) => batch.be32(NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER),
            Self::AddDeviceChain { name, device, hook_number, priority, .. } => {
                batch.text(NFTA_CHAIN_NAME, name);
                batch.nest(NFTA_CHAIN_HOOK, |hook| {
                    hook.be32(NFTA_HOOK_HOOKNUM, *hook_number);
                    hook.be32(NFTA_HOOK_PRIORITY, priority.cast_unsigned());
                    hook.text(NFTA_HOOK_DEV, device);
                });
            }
            Self::AddFlowtable { name, devices, .. } => {
                batch.text(NFTA_FLOWTABLE_NAME, name);
                // With this flag, conntrack's accounting includes the flowtable's packets.
                batch.be32(NFTA_FLOWTABLE_FLAGS, NFT_FLOWTABLE_COUNTER);
                batch.nest(NFTA_FLOWTABLE_HOOK, |hook| {
                    hook.be32(NFTA_FLOWTABLE_HOOK_NUM, NF_NETDEV_INGRESS);
                    hook.be32(NFTA_FLOWTABLE_HOOK_PRIORITY, i32::MAX.cast_unsigned());
                    hook.nest(NFTA_FLOWTABLE_HOOK_DEVS, |list| {
                        devices.iter().for_each(|device| list.text(NFTA_DEVICE_NAME, device));
                    });
                });
            }
            Self::AddSet(set) => set.write(batch),
            Self::DeleteSet(_, name) => batch.text(NFTA_SET_NAME, name),
            Self::FlushSet(_, name) => batch.text(NFTA_SET_ELEM_LIST_SET, name),
            Self::AddChain(_, name, hook) => {
                batch.text(NFTA_CHAIN_NAME, name);
                if let Some(hook) = hook {
                    hook.write(batch);
                }
            }
            Self::EnsureChain(_, name) | Self::DeleteChain(_, name) => batch.text(NFTA_CHAIN_NAME, name),
            Self::AddRule(_, chain, rule) | Self::InsertRule(_, chain, rule) => {
                batch.text(NFTA_RULE_CHAIN, chain);
                rule.write(batch);
            }
            Self::AddRuleAfter(_, chain, handle, rule) => {
                batch.text(NFTA_RULE_CHAIN, chain);
                batch.attribute(NFTA_RULE_POSITION, &handle.to_be_bytes());
                rule.write(batch);
            }
            Self::FlushChain(_, chain) => batch.text(NFTA_RULE_CHAIN, chain),
            Self::DeleteRule(_, chain, handle) => {
                batch.text(NFTA_RULE_CHAIN, chain);
                batch.attribute(NFTA_RULE_HANDLE, &handle.to_be_bytes());
            }
            Self::AddElement(element) => element.write(batch, ElementPart::Whole),
            Self::DeleteElement(element) => element.write(batch, ElementPart::Key),
        }
    }

    /// Describes the step for errors and traces: `create table inet cnm`.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::AddTable(table, _) | Self::AddOwnedTable(table) => format!("create {table}"),
            Self::WakeTable(table) => format!("clear the flag dormant of {table}"),
            Self::DeleteTable(table) => format!("delete {table}"),
            Self::AddFlowtable { table, name, .. } => format!("write flowtable {name} of {table}"),
            Self::AddSet(set) => format!("create {set}"),
            Self::DeleteSet(table, name) => format!("delete set {name} of {table}"),
            Self::FlushSet(table, name) => format!("delete the elements of set {name} of {table}"),
            Self::AddChain(table, name, _)
            | Self::AddDeviceChain { table, name, .. }
            | Self::EnsureChain(table, name) => {
                format!("create chain {name} of {table}")
            }
            Self::AddRule(table, chain, _)
            | Self::InsertRule(table, chain, _)
            | Self::AddRuleAfter(table, chain, ..) => {
                format!("add a rule to chain {chain} of {table}")
            }
            Self::AddElement(element) => format!("add element {element} to {}", element.set),
            Self::DeleteElement(element) => format!("delete element {element} from {}", element.set),
            Self::DeleteChain(table, name) => format!("delete chain {name} of {table}"),
            Self::FlushChain(table, chain) => format!("delete the rules of chain {chain} of {table}"),
            Self::DeleteRule(table, chain, handle) => format!("delete rule {handle} from chain {chain} of {table}"),
        }
    }
}
