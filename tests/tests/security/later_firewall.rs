//! Docker starts after containers were attached.

use cnm_tests::{Conf, Host, OUTSIDE};

/// The iptables rules that Docker creates when it starts.
const DOCKER: [&str; 4] =
    ["-P FORWARD DROP", "-N DOCKER-USER", "-A DOCKER-USER -j RETURN", "-I FORWARD -j DOCKER-USER"];

/// Checks that a container with the plugin `firewall` stays connected, and that a container without the plugin does
/// not.
fn assert_stays_connected(host: &Host) {
    let _outside = host.outside();
    let web = Conf::bridge("web").version("1.0.0").subnet("10.1.2.0/24").with_nat().with("ipMasq", true);
    let (one, result) = host.attach(&web, "one");
    host.add(&Conf::new("firewall", "web").version("1.0.0").prev_result(&result), &one).succeeds();
    one.assert_reaches(OUTSIDE[0]);
    for change in DOCKER {
        host.run(&format!("iptables {change}"));
    }
    one.assert_reaches(OUTSIDE[0]);
    let (two, _) = host.attach(&Conf::bridge("db").subnet("10.1.3.0/24").with_nat().with("ipMasq", true), "two");
    two.assert_cannot_reach(OUTSIDE[0]);
}

#[test]
fn containers_stay_connected_when_docker_starts() {
    assert_stays_connected(&Host::new());
}

#[test]
fn containers_stay_connected_when_docker_starts_with_legacy_iptables() {
    let host = Host::new();
    host.use_legacy_iptables();
    assert_stays_connected(&host);
}
