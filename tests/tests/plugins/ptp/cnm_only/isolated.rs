//! `firewall` with an `ingressPolicy` after `ptp`.

use cnm_tests::{Conf, Host};

use super::network_1_1;

/// The containers have no bridge in common, so the firewall rules separate them.
#[test]
fn the_policy_isolated_separates_the_containers() {
    let host = Host::new();
    let _outside = host.outside();
    let firewall = Conf::new("firewall", "web").version("1.1.0").with("ingressPolicy", "isolated");
    let attach = |name: &str| {
        let (sandbox, result) = host.attach(&network_1_1(), name);
        host.add_chained(&firewall, &sandbox, &result).succeeds();
        host.check(&firewall.clone().prev_result(&result), &sandbox).succeeds_silently();
        (sandbox, result)
    };
    let ((one, first), (two, second)) = (attach("one"), attach("two"));
    one.assert_cannot_reach(second.ip());
    two.assert_cannot_reach(first.ip());
    one.assert_reaches("198.51.100.2");
    host.assert_reaches(first.ip());
    let rules = host.ruleset();
    let (three, third) = attach("three");
    host.del(&firewall.clone().prev_result(&third), &three).succeeds_silently();
    host.del(&network_1_1().prev_result(&third), &three).succeeds_silently();
    assert_eq!(host.ruleset(), rules, "nothing is left of a container while others are connected");
}
