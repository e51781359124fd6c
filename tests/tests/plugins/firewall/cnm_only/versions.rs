//! All versions of the CNI specification, and the plugin's own version.

use cnm_tests::{Conf, Host, OUTSIDE};

use super::assert_no_rules;
use crate::firewall::{IPTABLES_DROPS, Network};

/// nerdctl supports isolated networks only if the plugin prints version 1.7.1 or later.
#[test]
fn without_a_command_the_plugin_prints_at_least_version_1_7_1() {
    let host = Host::new();
    let outcome = host.call_plugin("firewall", "").without_env("CNI_COMMAND").run();
    assert!(outcome.status.success() && outcome.stdout.is_empty(), "{outcome:?}");
    let line = outcome.stderr.lines().find_map(|line| line.strip_prefix("CNI firewall plugin v")).expect("the line");
    let number = line.split(['+', '-']).next().unwrap_or_default();
    let parts: Vec<u32> = number.split('.').map(|part| part.parse().expect("a version of three numbers")).collect();
    assert!(parts.len() == 3 && parts >= vec![1, 7, 1], "{line}");
}

#[test]
fn all_versions_are_supported() {
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"] {
        let host = Host::new();
        let _outside = host.outside();
        host.run(IPTABLES_DROPS);
        let old = version < "0.3.0";
        let bridge = Conf::bridge("web").subnet("10.11.0.0/24").with_nat().version(version);
        let firewall = Conf::new("firewall", "web").version(version);
        let network = Network { bridge, firewall };
        // Results before 0.3.0 have no interfaces, so there is no bridge for a policy.
        let network = if old { network } else { network.with("ingressPolicy", "same-bridge") };
        let sandbox = host.sandbox("one");
        let previous = host.add(&network.bridge, &sandbox).succeeds();
        let result = host.add(&network.firewall.clone().prev_result(&previous), &sandbox).succeeds();
        assert_eq!(result, previous, "{version}");
        sandbox.assert_reaches(OUTSIDE[0]);
        network.del_without_prev_result(&host, &sandbox);
        assert_no_rules(&host, &network, &["10.11.0.".into()]);
    }
}
