//! Containers with lists that the last release has connected.

use cnm_tests::Plugins;

use super::{DRIVERS, Site};
use crate::test_host::TestHost;

#[test]
fn the_lists_of_0_9_0_hold_after_the_upgrade_and_end_with_their_containers() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        let app = site.sandbox("app");
        site.run_released_cnm(&Plugins::last_release(), "connect box app -p 8080:80");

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
fn the_upgrade_of_a_new_host_names_no_earlier_release() {
    let site = Site::new();
    site.cnm("create --internal -o allowFrom=10.1.2.20 back");
    let _db = site.connect("back", "db", "");

    site.cnm("create -o allowTo=10.1.2.20 front");
    let upgraded = site.run_cnm_with(&["upgrade"], |_| {});
    assert_eq!((upgraded.text(), upgraded.error_text()), (site.cnm("repair"), String::new()));
}

#[test]
fn the_installer_and_the_packages_name_the_networks_that_stop_forwarding_queries() {
    let host = TestHost::new();
    let release = Plugins::last_release();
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
