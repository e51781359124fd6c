//! Containers with lists that an earlier release has connected.

use cnm_tests::Plugins;
use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};
use cnm_tests::connectivity::listed_names::{RESOLVER, assert_names_open};

use super::names::site_with;
use super::{DRIVERS, Site};

#[test]
fn the_lists_of_0_9_0_hold_after_the_upgrade_and_end_with_their_containers() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        let app = site.sandbox("app");
        site.run_released_cnm(&Plugins::released("0.9.0"), "connect box app -p 8080:80");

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

#[test]
fn after_a_flush_0_6_0_restores_the_list_without_its_names() {
    let released = Plugins::released("0.6.0");
    let (site, server, app) = site_with("h5.test,10.1.2.20");
    assert_names_open(&app, &["h5.test:80"]);
    site.run("nft flush ruleset");
    site.kill_processes("cnm-resolver");
    // The repair also reports the network's file as invalid.
    let _ = site.try_run(&format!("env NETCONFPATH=/run/conf CNI_PATH={0} {0}/cnm repair", released.directory()));
    assert_open(&app, &["10.1.2.20:80"]);
    assert_refused(&app, &["198.51.100.5:80", "198.51.100.6:80"]);
    assert_eq!(app.resolve(RESOLVER, "secret.test"), Ok(Vec::new()));
    assert!(!server.was_asked_for("secret"));
}

#[test]
fn the_upgrade_of_a_new_host_names_no_earlier_release() {
    let site = Site::new();
    site.cnm("create --internal -o allowFrom=10.1.2.20 back");
    let _db = site.connect("back", "db", "");

    assert_eq!(site.cnm("upgrade"), site.cnm("repair"));
}
