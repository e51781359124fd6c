//! Containers with lists that an earlier release has connected.

use cnm_tests::Plugins;
use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};
use cnm_tests::connectivity::listed_names::{RESOLVER, assert_names_open};

use super::names::site_with;
use super::{DRIVERS, Site};

#[test]
fn the_lists_of_0_6_0_hold_after_the_upgrade_and_end_with_their_containers() {
    assert_lists_hold_after_the_upgrade("0.6.0");
}

#[test]
fn the_lists_of_0_7_0_hold_after_the_upgrade_and_end_with_their_containers() {
    assert_lists_hold_after_the_upgrade("0.7.0");
}

#[test]
fn the_lists_of_0_9_0_hold_after_the_upgrade_and_end_with_their_containers() {
    assert_lists_hold_after_the_upgrade("0.9.0");
}

fn assert_lists_hold_after_the_upgrade(version: &str) {
    let released = Plugins::released(version);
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

#[test]
fn containers_start_after_the_way_back_to_0_6_0_and_another_upgrade() {
    let released = Plugins::released("0.6.0");
    let site = Site::new();
    let first = site.app();
    // That release deletes only the start of a range that it does not know.
    site.run(&format!("env NETCONFPATH=/run/conf CNI_PATH={0} {0}/cnm repair", released.directory()));
    site.cnm("upgrade --from 0.6.0");
    let second = site.connect("box", "second", "");
    [first, second].iter().for_each(|container| site.around.assert_allow_to(container));
    assert!(site.run("nft list table inet cnm").contains("168.63.129.16"));
}

#[test]
fn a_key_that_0_7_0_has_changed_outlives_the_upgrade_and_its_file() {
    let old_cnm = format!("env NETCONFPATH=/run/conf CNI_PATH={0} {0}/cnm", Plugins::released("0.7.0").directory());
    let closing_changes = ["network update other -o acceptPublishedPorts=false", "connect other later"];
    for change in closing_changes {
        let site = Site::new();
        site.run("iptables -P FORWARD DROP");
        let file = "/run/conf/zz-other.conflist";
        site.run(&format!("{old_cnm} network update other -o acceptPublishedPorts=true"));
        let [app, _later] = ["app", "later"].map(|name| site.sandbox(name));
        let _server = app.echo_on(80);
        site.run(&format!("{old_cnm} connect other app -p 8080:80"));
        assert_open(&site.around.lan.station, &["10.1.2.10:8080"]);
        let closed = site.read_file(file).unwrap().replace("Ports\": true", "Ports\": false");
        site.write_file(file, closed);
        site.run(&format!("{old_cnm} {change}"));

        site.run(&format!("rm {file}"));
        site.cnm("upgrade --from 0.7.0");
        site.run("nft delete table inet cnm");
        site.cnm("repair");
        assert_eq!(site.around.lan.station.query_tcp("10.1.2.10:8080"), None, "{change}");
        assert_open(&site, &["127.0.0.1:8080"]);
        assert!(!site.list_directory("/run").contains(&"cnm-published-ports".to_owned()));
    }
}

#[test]
fn an_upgrade_that_cannot_store_a_key_keeps_the_file_of_0_7_0() {
    let old_cnm = format!("env NETCONFPATH=/run/conf CNI_PATH={0} {0}/cnm", Plugins::released("0.7.0").directory());
    let site = Site::new();
    let _app = site.sandbox("app");
    site.run(&format!("{old_cnm} connect other app"));
    site.run(&format!("{old_cnm} network update other -o acceptPublishedPorts=false"));
    site.run("mount --mkdir -t tmpfs -o ro none /run/cnm-allow-lists");

    assert!(site.cnm_warnings("upgrade --from 0.7.0").contains("cannot take over the networks' changed keys"));
    assert_eq!(site.list_directory("/run/cnm-published-ports").len(), 1);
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
