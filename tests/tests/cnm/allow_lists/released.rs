//! Containers with lists that an earlier release has connected.

use cnm_tests::Plugins;
use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};
use cnm_tests::connectivity::listed_names::{RESOLVER, assert_names_open};

use super::names::site_with;
use super::{DRIVERS, Site};
use crate::test_host::TestHost;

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

#[test]
fn the_installer_and_the_packages_name_the_networks_that_stop_forwarding_queries() {
    let host = TestHost::new();
    let release = Plugins::released(Plugins::LAST_RELEASE);
    for (name, options) in [
        ("a", "-o allowTo=192.168.7.66:5432"),
        ("b", "-o allowTo=host:53/udp,10.0.0.0/8,fd00::1,[fd00::/64]:1-9"),
        ("closed", "-o allowTo=none"),
        ("named", "-o allowTo=10.0.0.1,1.abc:443"),
        ("public", "-o allowTo=internet,host"),
        ("any4", "-o allowTo=0.0.0.0/0:443"),
        ("any6", "-o allowTo=[::/0]:443"),
        ("inner", "--internal -o allowTo=host"),
        ("nameless", "--disable-dns -o allowTo=host"),
        ("plain", "-o gatewayModeIPv4="),
    ] {
        host.run_released_cnm(&release, &format!("create {options} {name}"));
    }
    let expected = "whose allowTo has only addresses: a, b\n";

    let environment = format!("PATH={0}:$PATH CNI_PATH={0} NETCONFPATH=/run/conf", release.directory());
    let check = include_str!("../../../../packaging/check-upgrade");
    let script = format!("set -e; export {environment}\n{check}\ncheck_upgrade || exit 1");
    let packages = host.start("sh", &["-c", &script]).finish();
    assert!(packages.status.success() && packages.error_text().contains(expected), "{}", packages.error_text());

    // The installation fails at its first file, so the warnings come before any change.
    host.run("mount --mkdir -t tmpfs -o ro none /run/i");
    let printed = host.cnm_error("install /run/i/cni --bin-dir /run/i/bin --driver-dir /run/i/d --unit-dir /run/i/u");
    assert!(printed.contains(expected), "{printed}");
    assert!(printed.contains("connects no further container to network plain: the key gatewayModeIPv4"), "{printed}");
}
