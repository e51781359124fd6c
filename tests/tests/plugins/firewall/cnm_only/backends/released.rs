//! The situations after an upgrade from a release.

use cnm_tests::Plugins;

use super::site::Site;
use super::{IPTABLES, NFTABLES, Setup, situations};

#[test]
fn containers_of_the_last_release_pass_check_and_are_deleted_cleanly() {
    let [earlier, current] = [Plugins::last_release(), Plugins::under_test()];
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
        }
    }
}
