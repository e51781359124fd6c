//! The upgrade from the reference plugins.

use cnm_tests::Plugins;
use cnm_tests::connectivity::all_networks;

use super::upgrade;

/// The networks without keys that the reference plugins do not have. Debian 12's do not know `masqAll`.
const NETWORKS: [&str; 6] = ["web", "iptables", "checked", "same", "direct", "ptp"];

/// With ptp, containers see each other's addresses at published ports. With the reference plugins, they see the
/// gateway's address.
const ACCEPTED: &str = "ptp: Y to port at ";

/// This test is slow: it runs hundreds of probes, many of which wait for a timeout.
mod slow {
    use super::*;

    #[test]
    fn containers_of_the_reference_plugins_stay_connected() {
        let mut networks = all_networks();
        networks.retain(|chain| NETWORKS.contains(&chain.name()));
        let (mut problems, _) = upgrade(&Plugins::reference(), &networks);
        problems.retain(|problem| !problem.contains(ACCEPTED));
        assert!(problems.is_empty(), "{}", problems.join("\n"));
    }
}
