//! The sets and maps of the table `inet cnm-services`.

use std::time::Duration;

use DataType::{Integer, Ipv4, Ipv6, Port};
use model::Family;
use nf_tables::wire::{ANONYMOUS, DataType, Set, Table, TableFamily, Value};

pub(crate) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-services" };
/// The kernel validates the whole table in each transaction, which takes milliseconds with a thousand services.
pub const SERVICES_PER_TRANSACTION: usize = 16;
const RETRIED: Value = Value::Limited { seconds: 3, size: 8192 };
/// The timeout is the default of `nf_conntrack_tcp_timeout_syn_sent`.
const ATTEMPTS: Value = Value::Limited { seconds: 120, size: 1024 };
/// How long conntrack keeps an idle flow without a connection at most, by default (`nf_conntrack_generic_timeout`).
pub const FLOW_TIMEOUT: Duration = Duration::from_secs(600);
/// A container has at most 1,024 virtual addresses at a time.
const WITH_FLOWS: Value = Value::Limited { seconds: FLOW_TIMEOUT.as_secs(), size: 1536 };
const ACCEPTING: Value = Value::Limited { seconds: 24 * 60 * 60, size: 1536 };

/// The sets of one address family.
pub(super) struct FamilySets {
    /// Maps each virtual address to its service's chain.
    pub(super) services: Set,
    /// The virtual addresses once more, because a filter chain cannot use a map that leads to NAT rules.
    pub(super) addresses: Set,
    /// The virtual addresses whose refused connections get a second try.
    pub(super) retry_addresses: Set,
    /// The connections (virtual address and local port) that have recently got their second try.
    pub(super) retried: Set,
    /// The TCP connections (virtual address and local port) whose SYN has no response yet.
    pub(super) attempts: Set,
    /// The virtual addresses with flows of other protocols, or with more attempts than fit into `attempts`.
    pub(super) with_flows: Set,
    /// The anonymous maps from a hash to a replica. Each service of a transaction needs one with another id.
    pub(super) replicas: [Set; SERVICES_PER_TRANSACTION],
}

const fn set(name: &'static str, key: &'static [DataType], value: Value) -> Set {
    Set { table: TABLE, name, key, value, intervals: false, anonymous_id: 0 }
}

const fn replica_maps(first_id: u32, value: &'static [DataType]) -> [Set; SERVICES_PER_TRANSACTION] {
    let mut maps = [const { set(ANONYMOUS, &[Integer], Value::None) }; SERVICES_PER_TRANSACTION];
    let mut index = 0;
    while index < maps.len() {
        maps[index].value = Value::Data(value);
        maps[index].anonymous_id = first_id + index as u32;
        index += 1;
    }
    maps
}

static SETS4: FamilySets = FamilySets {
    services: set("services4", &[Ipv4], Value::Verdict),
    addresses: set("addresses4", &[Ipv4], Value::None),
    retry_addresses: set("retry_addresses4", &[Ipv4], Value::None),
    retried: set("retried4", &[Ipv4, Port], RETRIED),
    attempts: set("attempts4", &[Ipv4, Port], ATTEMPTS),
    with_flows: set("with_flows4", &[Ipv4], WITH_FLOWS),
    replicas: replica_maps(100, &[Ipv4]),
};
static SETS6: FamilySets = FamilySets {
    services: set("services6", &[Ipv6], Value::Verdict),
    addresses: set("addresses6", &[Ipv6], Value::None),
    retry_addresses: set("retry_addresses6", &[Ipv6], Value::None),
    retried: set("retried6", &[Ipv6, Port], RETRIED),
    attempts: set("attempts6", &[Ipv6, Port], ATTEMPTS),
    with_flows: set("with_flows6", &[Ipv6], WITH_FLOWS),
    replicas: replica_maps(200, &[Ipv6]),
};

/// Takes the place of `retry_addresses6` for the services that have IPv4, too. Many servers listen only on IPv4. Their
/// clients try IPv6 first, and need its refusal at once. So only the ports in [`ACCEPTING6`] get a second try.
pub(super) static DUAL_STACK_RETRY_ADDRESSES6: Set = set("dual_stack_retry_addresses6", &[Ipv6], Value::None);
/// The IPv6 virtual addresses and ports that have accepted their last connection.
pub(super) static ACCEPTING6: Set = set("accepting6", &[Ipv6, Port], ACCEPTING);

pub(super) fn sets(family: Family) -> &'static FamilySets {
    if family.is_v6() { &SETS6 } else { &SETS4 }
}

/// Returns the sets of one family in which the resolver lists virtual addresses.
pub(super) fn address_sets(family: Family) -> Vec<&'static Set> {
    let sets = sets(family);
    let mut address_sets = vec![&sets.services, &sets.addresses, &sets.retry_addresses];
    if family.is_v6() {
        address_sets.push(&DUAL_STACK_RETRY_ADDRESSES6);
    }
    address_sets
}

/// Returns all named sets.
pub(super) fn named_sets() -> Vec<&'static Set> {
    let mut named = vec![&ACCEPTING6];
    for family in Family::BOTH {
        let sets = sets(family);
        named.extend(address_sets(family));
        named.extend([&sets.retried, &sets.attempts, &sets.with_flows]);
    }
    named
}
