//! Counts the packets that each allow-list refuses, for the metrics. A counter restarts when its chain is written
//! again.

use model::{ALLOW_LIST_KEYS, Family, KernelError};
use nf_tables::definition::{INET, PROBE_TTL};
use nf_tables::private_table::PrivateTable;
use nf_tables::wire::{Expression, Nft, Rule, Selector};

use super::state_files;

const COMMENT: &str = "count for the metrics, except probes";

/// The number of packets that an allow-list has refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusalCount {
    /// The network's name.
    pub network: String,
    /// The list's key.
    pub list: &'static str,
    /// The number of packets.
    pub packets: u64,
}

/// Returns a rule that matches all packets of a family except cnm's probes.
pub(super) fn without_probes(family: Family) -> Rule {
    let ttl = Selector::ttl(family);
    Rule::default().family(family).differs(ttl, [PROBE_TTL]).differs(ttl, [PROBE_TTL - 1])
}

/// Returns the rule that counts the packets which reach the end of a list's chain.
pub(super) fn rule(family: Family) -> Rule {
    without_probes(family).then([Expression::Counter]).comment(COMMENT)
}

/// Removes the counters from the description of each chain that has none in the kernel, like the chains of the last
/// release. Such lists hold all the same.
pub(crate) fn omit_if_absent(nft: &mut Nft, lists: &mut PrivateTable) -> Result<(), KernelError> {
    for chain in &mut lists.chains {
        let wants_counters = chain.rules.iter().any(|rule| rule.comment == COMMENT);
        if wants_counters && nft.rules(INET, &chain.name)?.iter().all(|rule| rule.comment != COMMENT) {
            chain.rules.retain(|rule| rule.comment != COMMENT);
        }
    }
    Ok(())
}

/// Reads the counters of a network's lists.
pub fn count_refusals(network: &str) -> Result<Vec<RefusalCount>, KernelError> {
    let mut counts = Vec::new();
    for id in state_files::list_ids(network)? {
        let (mut nft, _) = Nft::open(&[])?;
        for list in ALLOW_LIST_KEYS {
            let counters = nft.rules(INET, &id.name(list))?.into_iter().filter_map(|rule| rule.packets);
            if let Some(packets) = counters.reduce(u64::saturating_add) {
                counts.push(RefusalCount { network: network.to_owned(), list, packets });
            }
        }
    }
    Ok(counts)
}
