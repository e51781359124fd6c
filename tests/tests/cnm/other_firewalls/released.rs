//! An upgrade opens no port, and reports every port that it closes. These tests need the binaries of releases.

use cnm_tests::{EchoServer, OUTSIDE, Plugins, Sandbox};

use super::{BANNED, SETTINGS, Site};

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
