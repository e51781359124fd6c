//! A ruleset with an unknown layout is loaded while a container with lists runs.

use cnm_tests::connectivity::allow_lists::assert_refused;

use super::{FILE, Site};

/// An address that the network's `allowTo` lacks.
const FORBIDDEN: &str = "10.1.2.20:80";

fn make_layout_unknown(site: &Site) {
    site.run("nft add rule inet cnm admin ip saddr 192.0.2.66 drop");
    site.run("nft delete chain inet cnm layout-5");
    // This stands for a protection of the network that this version does not know.
    site.run("nft add chain inet cnm guard-br-box ; add rule inet cnm firewall-forward jump guard-br-box");
}

#[test]
fn a_repair_replaces_the_table_and_restores_the_lists() {
    let site = Site::new();
    let app = site.app();
    make_layout_unknown(&site);
    assert!(site.run_cnm("status").text().contains("unknown layout"));

    site.cnm("repair");
    let peer = site.connect("box", "peer", "");
    let admin = site.connect("other", "admin", "-p 9090:80");
    site.around.assert_both_lists(&site, [&app, &peer, &admin]);
    let rules = site.run("nft list table inet cnm");
    assert!(rules.contains("192.0.2.66") && !rules.contains("guard-"), "{rules}");
}

#[test]
fn the_table_stays_for_a_container_that_no_repair_reaches() {
    for has_saved_result in [true, false] {
        let site = Site::new();
        let network = site.read_file(FILE).unwrap();
        site.write_file(FILE, network.replacen('{', r#"{"disableCheck": true,"#, 1));
        let app = site.app();
        if !has_saved_result {
            site.run("mv /var/lib/cni/results /run/results");
        }
        make_layout_unknown(&site);

        let _ = site.run_cnm("repair");
        assert_refused(&app, &[FORBIDDEN]);
        let _admin = site.sandbox("admin");
        let error = site.cnm_error("connect other admin");
        assert!(error.contains("layout is unknown") && error.contains("stop the containers on"), "{error}");
        assert_refused(&app, &[FORBIDDEN]);

        if !has_saved_result {
            site.run("cp -rT /run/results /var/lib/cni/results");
        }
        site.cnm("disconnect box app");
        site.cnm("connect other admin");
        assert!(site.run("nft list chain inet cnm admin").contains("192.0.2.66"));
    }
}

#[test]
fn a_table_with_only_the_administrators_objects_has_no_layout_yet() {
    let site = Site::new();
    site.run("nft add table inet cnm ; add chain inet cnm admin ; add set inet cnm banned { type ipv4_addr ; }");
    site.run("nft add chain inet cnm forward { type filter hook forward priority -5 ; }");
    assert!(!site.run_cnm("status").text().contains("layout"));

    let _app = site.app();
    let rules = site.run("nft list table inet cnm");
    assert!(rules.contains("set banned") && rules.contains("chain forward {"), "{rules}");
}
