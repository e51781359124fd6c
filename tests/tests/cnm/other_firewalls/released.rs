//! An upgrade opens no port, and reports every port that it closes. These tests need the binaries of releases.

use cnm_tests::{EchoServer, OUTSIDE, Plugins, Sandbox};
use serde_json::json;

use super::{BANNED, Firewall, SETTINGS, Site};

/// Connects a container by the plugins of a release. Its ports 80 and 443 are published as 8080 and 8443.
fn start_with(site: &Site, version: &str) -> (EchoServer, Sandbox) {
    let plugins = Plugins::released(version);
    let container = site.host.sandbox("one");
    let connected = site.host.run_cnm_with(&["connect", "web", "one", "-p", "8080:80", "-p", "8443:443"], |command| {
        command.env("CNI_PATH", plugins.directory());
    });
    let _ = connected.expect_success();
    (container.echo_on(80), container)
}

#[test]
fn a_host_with_ufw_and_no_source_restriction_gets_the_setting_once() {
    for version in ["0.2.0", "0.3.0"] {
        for site in Site::with_iptables() {
            site.enable_ufw();
            site.run("-A ufw-user-forward -i wg0 -o eth0 -j ACCEPT", "");
            let _old = start_with(&site, version);
            if version == "0.3.0" {
                // The new watcher can be faster than the package's script.
                site.host.cnm("repair");
                site.assert_port_is("open", "before cnm upgrade");
            }
            let text = site.host.cnm("upgrade");
            assert!(text.contains("published ports stay open"), "{text}");
            site.assert_port_is("open", "upgraded");

            site.host.run(&format!("rm {SETTINGS}"));
            site.host.cnm("upgrade --from 0.3.0");
            site.assert_port_is("closed", "the administrator has removed the setting");
        }
    }
}

#[test]
fn a_host_with_a_source_restriction_is_told_which_ports_close() {
    for site in Site::with_iptables() {
        site.enable_ufw();
        site.allow_one_client(80);
        let _old = start_with(&site, "0.3.0");
        site.host.cnm("repair");
        site.assert_only_the_ban_holds("before cnm upgrade");

        let text = site.host.cnm("upgrade");
        let expected = "closed now: 8443/tcp. To open them:\n  ufw route allow to any port 443 proto tcp\n";
        assert!(text.contains(expected) && !text.contains("port 80 "), "{text}");
        site.assert_only_the_ban_holds("upgraded");
        assert_eq!(site.host.read_file(SETTINGS), None);
    }
}

/// The overlay of Kubernetes gets `acceptPublishedPorts` with the upgrade.
#[test]
fn a_source_restriction_holds_in_a_network_whose_key_is_true() {
    for mode in [None, Some("nat")] {
        for site in Site::with_iptables() {
            site.set_key(0, "gatewayModeIPv4", mode);
            site.enable_ufw();
            site.allow_one_client(80);
            let _old = start_with(&site, "0.3.0");
            site.set_for_network(Some(true));
            let text = site.host.cnm("upgrade");
            assert!(text.contains("remove that key"), "{text}");
            let _new = site.start("two", 8081);
            site.assert_only_the_ban_holds("upgraded");
        }
    }
}

#[test]
fn the_advice_spares_another_containers_source_restriction_and_names_unprotected_networks() {
    let site = Site::new(Firewall::Iptables, json!({}));
    site.set_key(0, "gatewayModeIPv4", "nat-unprotected");
    site.enable_ufw();
    site.run("-A ufw-user-forward -s 192.0.2.7 -d 10.80.0.9 -p tcp --dport 80 -j ACCEPT", "");
    let _old = start_with(&site, "0.3.0");
    let text = site.host.cnm("upgrade");
    assert!(text.contains("allow to 10.80.0.2 port 80 proto tcp") && !text.contains("any port 80"), "{text}");
    assert!(text.contains("web is nat-unprotected") && !text.contains("allow to 10.80.0.0/24"), "{text}");

    site.set_for_host(Some(true));
    let text = site.host.cnm("upgrade --from 0.3.0");
    assert!(text.contains("overrides ufw's source restriction"), "{text}");
}

#[test]
fn without_containers_the_previous_version_and_the_rules_decide() {
    for (from, rule, gets_setting) in [
        ("0.3.0-1", "-p tcp --dport 80", true),
        ("0.4.0-1", "-p tcp --dport 80", false),
        ("0.3.0-1", "-s 192.0.2.0/24 -p tcp --dport 80", false),
        ("0.3.0-1", "-s 192.0.2.0/24 -o nomad", false),
        ("0.3.0-1", "-s 192.0.2.0/24 -d 172.26.64.0/20", false),
    ] {
        let site = Site::new(Firewall::Iptables, json!({}));
        site.enable_ufw();
        site.run(&format!("-A ufw-user-forward {rule} -j ACCEPT"), "");
        site.host.cnm(&format!("upgrade --from {from}"));
        assert_eq!(site.host.read_file(SETTINGS).is_some(), gets_setting, "{from}: {rule}");
    }
}

#[test]
fn install_finds_the_previous_version() {
    let site = Site::new(Firewall::Iptables, json!({}));
    let install = "install /run/i/cni --bin-dir /run/i/bin --driver-dir /run/i/drivers --unit-dir /run/i/units";
    site.enable_ufw();
    site.host.cnm(install);
    site.host.cnm(install);
    assert_eq!(site.host.read_file(SETTINGS), None);

    site.host.run(&format!("{} {install}", Plugins::released("0.3.0").program("cnm").display()));
    site.host.cnm(install);
    let _container = site.start("one", 8080);
    site.assert_port_is("open", "upgraded");
}

#[test]
fn ufw_decides_if_it_is_enabled_after_the_upgrade() {
    let site = Site::new(Firewall::Iptables, json!({}));
    site.drop_by_policy();
    let _old = start_with(&site, "0.3.0");
    site.host.cnm("upgrade");
    site.enable_ufw();
    site.host.cnm("upgrade");
    site.assert_port_is("closed", "second upgrade");
}

#[test]
fn upgrade_reports_ports_closed_by_a_key_that_gateway_modes_used_to_ignore() {
    for site in Site::all() {
        site.set_key(0, "gatewayModeIPv4", "nat");
        site.set_for_network(Some(false));
        site.reject_by_default();
        let (_server, container) = start_with(&site, "0.3.0");
        assert!(site.is_open_to(BANNED));
        let text = site.host.cnm("upgrade");
        assert!(text.contains("the upgrade has closed") && text.contains("8080/tcp, 8443/tcp"), "{text}");
        site.assert_port_is("closed", "upgraded");
        container.assert_reaches(OUTSIDE[0]);
    }
}

#[test]
fn an_upgrade_from_0_4_0_opens_no_port_that_ufw_has_closed() {
    for site in Site::with_iptables() {
        site.enable_ufw();
        let _old = start_with(&site, "0.4.0");
        site.assert_port_is("closed", "before cnm upgrade");

        site.host.cnm("upgrade");
        site.assert_port_is("closed", "upgraded");
        assert_eq!(site.host.read_file(SETTINGS), None);
    }
}
