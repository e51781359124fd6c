//! Describes the sets and chains that a table should have.
//!
//! Methods like [`Chain::create`] do not change the kernel. They return [`Step`]s, which the caller commits.

use model::KernelError;

use crate::wire::{DataType, Hook, Nft, Rule, Set, Step, Table, TableFamily, Value};

/// cnm's table for IP packets.
pub const INET: Table = Table { family: TableFamily::Inet, name: "cnm" };
/// cnm's table for bridged frames.
pub const BRIDGE: Table = Table { family: TableFamily::Bridge, name: "cnm" };
/// The name of the host's table that redirects DNS queries to gateways.
pub const GATEWAY_DNS_TABLE: &str = "cnm-gateway-dns";
/// The name of the tables that keep the host from routing between its own interfaces, in the families `ip` and `ip6`.
pub const ROUTING_BLOCK_TABLE: &str = "cnm-forwarding";
/// The name of the table with cnm's flowtable.
pub const FAST_PATH_TABLE: &str = "cnm-fast-path";
/// The beginning of the names of all tracers' tables. A random number follows.
pub const TRACE_TABLE_PREFIX: &str = "cnm-trace-";

/// Defines a set in table `inet cnm`.
pub const fn set(name: &'static str, key: &'static [DataType]) -> Set {
    Set { table: INET, name, key, value: Value::None, intervals: false, anonymous_id: 0 }
}

/// Defines a map in table `inet cnm` from a key to a chain.
pub const fn map(name: &'static str, key: &'static [DataType]) -> Set {
    Set { value: Value::Verdict, ..set(name, key) }
}

/// The desired state of a chain.
#[derive(Debug, Clone)]
pub struct Chain {
    /// The table that has the chain.
    pub table: Table,
    /// The name, which is unique in the table.
    pub name: String,
    /// The netfilter hook to which the chain is attached. `None` for a regular chain, which has no hook.
    pub hook: Option<Hook>,
    /// The rules in their order.
    pub rules: Vec<Rule>,
}

impl Chain {
    /// Returns a chain in table `inet cnm` that is attached to a netfilter hook.
    pub fn with_hook(name: &str, hook: Hook, rules: Vec<Rule>) -> Self {
        Self { table: INET, name: name.to_owned(), hook: Some(hook), rules }
    }

    /// Returns the steps that create the chain with its rules.
    pub fn create(&self) -> impl Iterator<Item = Step> {
        let add = Step::AddChain(self.table, self.name.clone(), self.hook);
        std::iter::once(add).chain(self.add_rules())
    }

    /// Returns the steps that add the rules to the empty chain.
    pub fn add_rules(&self) -> impl Iterator<Item = Step> {
        self.rules.iter().map(|rule| Step::AddRule(self.table, self.name.clone(), rule.clone()))
    }

    /// Returns the steps that replace all rules of the existing chain.
    pub fn replace_rules(&self) -> impl Iterator<Item = Step> {
        std::iter::once(Step::FlushChain(self.table, self.name.clone())).chain(self.add_rules())
    }
}

/// The TTL or hop limit with which cnm sends its test packets, so that its counters can leave them out. Other packets
/// start with 64, 128 or 255. A packet mark would not survive the way from a container to its host.
pub const PROBE_TTL: u8 = 77;

/// Whether another program has a flowtable. Unlike cnm's, it may forward the packets of an interface with tc filters.
pub fn has_foreign_flowtable(nft: &mut Nft) -> Result<bool, KernelError> {
    Ok(nft.tables_with_flowtables()?.iter().any(|table| table != FAST_PATH_TABLE))
}
