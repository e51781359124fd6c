//! Describes planned changes of iptables rules, such as "append this rule", and writes them as a script for
//! `iptables-restore`.
//!
//! The module `nf_tables_variant` can translate the same changes to netlink messages instead.

use std::collections::BTreeSet;

use crate::iptables::rule::Rule;

/// A rule that was read from the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedRule {
    pub(crate) chain: String,
    /// The rule's handle in nf_tables, or 0 if the rule was read from `iptables-save`.
    pub(crate) handle: u64,
    pub(crate) rule: Rule,
}

/// A change of the iptables rules. The first field is the table, and a `String` is the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Creates a chain, which must not exist.
    CreateChain(&'static str, String),
    /// Deletes all rules of a chain.
    Flush(&'static str, String),
    /// Deletes a chain and its rules.
    DeleteChain(&'static str, String),
    /// Adds a rule at the end of a chain.
    Append(&'static str, String, Rule),
    /// Adds a rule at the beginning of a chain.
    Insert(&'static str, String, Rule),
    /// Adds a rule after `previous`. `number` is the position of `previous` in its chain, counted from 1.
    InsertAfter { table: &'static str, previous: ListedRule, number: usize, rule: Rule },
    /// Deletes a rule.
    Delete(&'static str, ListedRule),
}

impl Change {
    pub(crate) const fn table(&self) -> &'static str {
        match self {
            Self::CreateChain(table, _) | Self::Flush(table, _) | Self::DeleteChain(table, _) => table,
            Self::Append(table, ..) | Self::Insert(table, ..) | Self::Delete(table, _) => table,
            Self::InsertAfter { table, .. } => table,
        }
    }

    /// Moves the deletions of rules and chains to the end. Deleting a rule renumbers the rules after it, which would
    /// make the `number` of a later `InsertAfter` wrong.
    pub(crate) fn move_deletions_to_end(changes: &mut [Self]) {
        changes.sort_by_key(|change| matches!(change, Self::Delete(..) | Self::DeleteChain(..)));
    }

    /// Returns the lines for `iptables-restore`.
    fn text(&self) -> String {
        match self {
            Self::CreateChain(_, chain) => format!("-N {chain}\n"),
            Self::Flush(_, chain) => format!("-F {chain}\n"),
            Self::DeleteChain(_, chain) => format!("-F {chain}\n-X {chain}\n"),
            Self::Append(_, chain, rule) => format!("-A {chain}{rule}\n"),
            Self::Insert(_, chain, rule) => format!("-I {chain} 1{rule}\n"),
            Self::InsertAfter { previous, number, rule, .. } => format!("-I {} {}{rule}\n", previous.chain, number + 1),
            Self::Delete(_, listed) => format!("-D {}{}\n", listed.chain, listed.rule),
        }
    }

    /// Returns the script for `iptables-restore`.
    ///
    /// `iptables-restore` commits one table after another. The script lists the tables in reverse alphabetical order,
    /// so that `raw` takes effect before `nat`. cnm's rules in `raw` drop packets from or to 127.0.0.0/8 unless they
    /// arrive on `lo`. This protection must be active before the DNAT rules in `nat` publish a port.
    pub(crate) fn script(changes: &[Self]) -> String {
        let tables: BTreeSet<&str> = changes.iter().map(Self::table).collect();
        let lines =
            |table| changes.iter().filter(move |change| change.table() == table).map(Self::text).collect::<String>();
        tables.into_iter().rev().map(|table| format!("*{table}\n{}COMMIT\n", lines(table))).collect()
    }
}
