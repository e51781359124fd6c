//! Features that the reference plugin does not have.

mod backends;
mod bad_input;
mod collect;
mod crash;
mod detach;
mod drop;
mod firewalld;
mod parallel;
mod published;
mod upgrade;
mod versions;

use cnm_tests::Host;

use crate::firewall::Network;

/// The first CNI version with GC and STATUS.
const NEWEST: &str = "1.1.0";

/// Checks that no rule has the network's tag, its bridge or `addresses`, and that cnm's chains are deleted if it was
/// the last network.
#[track_caller]
fn assert_no_rules(host: &Host, network: &Network, addresses: &[String]) {
    let rules = host.ruleset();
    let (bridge, tag) = (network.bridge.bridge_name(), format!("net: {}", network.bridge.name()));
    for trace in [bridge, &tag].into_iter().chain(addresses.iter().map(String::as_str)) {
        assert_eq!(rules.mentions(trace), Vec::<String>::new(), "{trace}");
    }
    if rules.mentions("net: ").is_empty() {
        assert_eq!(rules.mentions("CNM-"), Vec::<String>::new());
    }
}
