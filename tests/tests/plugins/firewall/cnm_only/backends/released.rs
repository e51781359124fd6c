//! The situations after an upgrade from a release, and after going back to it.

use cnm_tests::{Conf, Plugins};

use super::site::Site;
use super::{IPTABLES, NFTABLES, SITUATIONS, Setup, situations};

/// A container passes a runtime's CHECK as it is, and a repair gives it the rules that it lacks.
#[test]
fn containers_of_0_4_0_pass_check_and_are_deleted_cleanly() {
    for backends in [NFTABLES, IPTABLES] {
        // 0.4.0 cannot connect two interfaces with iptables: the ports of the second replace the first one's.
        let two_interfaces: fn(&mut Site) = situations::two_interfaces;
        let is_possible =
            |situation| backends.portmap == "nftables" || !std::ptr::fn_addr_eq(situation, two_interfaces);
        for situation in SITUATIONS.iter().filter(|situation| is_possible(**situation)) {
            let mut site = Site::new(Setup::uniform(backends));
            site.connecting_plugins = Plugins::released("0.4.0");
            site.examination = Some(Box::new(|site, traffic| {
                site.check();
                // The first call that may change the tables upgrades them, even the DEL of an unknown container.
                let del = site.host.call_plugin("portmap", "DEL").conf(&Conf::new("portmap", "front"));
                del.container("unknown").ifname("eth0").run().succeeds_silently();
                site.check();
                site.repair().expect("a repair");
                site.expect_traffic(traffic);
            }));
            situation(&mut site);
            site.disconnect_all(&Plugins::under_test());
        }
    }
}

#[test]
fn containers_of_0_5_0_pass_check_and_either_version_deletes_the_others() {
    assert_either_version_deletes_the_others_containers("0.5.0");
}

#[test]
fn containers_of_0_6_0_pass_check_and_either_version_deletes_the_others() {
    assert_either_version_deletes_the_others_containers("0.6.0");
}

#[test]
fn containers_of_0_7_0_pass_check_and_either_version_deletes_the_others() {
    assert_either_version_deletes_the_others_containers("0.7.0");
}

#[test]
fn containers_of_0_8_0_pass_check_and_either_version_deletes_the_others() {
    assert_either_version_deletes_the_others_containers("0.8.0");
}

fn assert_either_version_deletes_the_others_containers(version: &str) {
    let [earlier, current] = [Plugins::released(version), Plugins::under_test()];
    for backends in [NFTABLES, IPTABLES] {
        for situation in [situations::two_interfaces, situations::conditions, situations::trusted_interfaces] {
            let mut site = Site::new(Setup::uniform(backends));
            site.connecting_plugins = earlier.clone();
            site.examination = Some(Box::new(|site, traffic| {
                site.check();
                site.repair().expect("a repair");
                site.expect_traffic(traffic);
            }));
            situation(&mut site);
            site.disconnect_all(&current);

            let mut site = Site::new(Setup::uniform(backends));
            situation(&mut site);
            site.disconnect_all(&earlier);
        }
    }
}

/// The situations with `direct_ports4` are missing: the manual says to stop their containers before going back.
#[test]
fn release_0_4_0_deletes_the_containers_cleanly() {
    for backends in [NFTABLES, IPTABLES] {
        for situation in
            [situations::two_networks, situations::two_interfaces, situations::conditions, situations::ingress_policies]
        {
            let mut site = Site::new(Setup::uniform(backends));
            // If `FORWARD` drops nothing, cnm marks responses with rules that 0.4.0 does not know.
            site.drop_forwarded_packets();
            situation(&mut site);
            site.disconnect_all(&Plugins::released("0.4.0"));
        }
    }
}
