//! The situations after an upgrade from the last release.

use cnm_tests::Plugins;

use super::site::Site;
use super::{IPTABLES, NFTABLES, SITUATIONS, Setup};

/// A container passes a runtime's CHECK as it is, and a repair gives it the rules that it lacks.
#[test]
fn containers_of_0_4_0_pass_check_and_are_deleted_cleanly() {
    for backends in [NFTABLES, IPTABLES] {
        // 0.4.0 cannot connect two interfaces with iptables: the ports of the second replace those of the first.
        let two_interfaces: fn(&mut Site) = super::situations::two_interfaces;
        let is_possible =
            |situation| backends.portmap == "nftables" || !std::ptr::fn_addr_eq(situation, two_interfaces);
        for situation in SITUATIONS.iter().filter(|situation| is_possible(**situation)) {
            let mut site = Site::new(Setup::uniform(backends));
            site.connecting_plugins = Plugins::released("0.4.0");
            site.examination = Some(Box::new(|site, traffic| {
                site.check_with(site.host.plugins());
                site.repair().expect("a repair");
                site.expect_traffic(traffic);
                site.check_with(&site.connecting_plugins);
            }));
            situation(&mut site);
            site.disconnect_all();
        }
    }
}
