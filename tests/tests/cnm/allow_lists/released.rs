//! Containers with lists that an earlier release has connected.

use cnm_tests::Plugins;

use super::{DRIVERS, Site};

#[test]
fn the_lists_of_0_6_0_hold_after_the_upgrade_and_end_with_their_containers() {
    let released = Plugins::released("0.6.0");
    let old_cnm = format!("env NETCONFPATH=/run/conf CNI_PATH={0} {0}/cnm", released.directory());
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        let app = site.sandbox("app");
        site.run(&format!("{old_cnm} connect box app -p 8080:80"));

        site.cnm("check box app");
        let peer = site.connect("box", "peer", "");
        let admin = site.connect("other", "admin", "-p 9090:80");
        site.around.assert_both_lists(&site, [&app, &peer, &admin]);

        site.cnm("repair");
        let rules = site.run("nft list table inet cnm");
        assert!(rules.contains("168.63.129.16") && rules.contains("allow-ports"), "{rules}");

        site.cnm("disconnect box peer");
        site.cnm("disconnect box app");
        site.assert_no_lists();
    }
}
