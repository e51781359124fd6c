//! The upgrade from the last release cuts no container off: it stops until the host's settings decide about the accept
//! rules that it would delete. `cnm install` and the packages' script must agree.

use cnm_tests::{EchoServer, OUTSIDE, Plugins, Sandbox};
use serde_json::json;

use super::{BANNED, Firewall, SETTINGS, Site, run_script};

const INSTALL: &str = "install /run/i/cni --bin-dir /run/i/bin --driver-dir /run/i/drivers --unit-dir /run/i/units";
const CHECK_OF_PACKAGES: &str = include_str!("../../../../packaging/check-upgrade");

/// Connects a container by the last release. `options` are for `cnm connect`.
fn start_with_release(site: &Site, options: &str) -> (EchoServer, Sandbox) {
    let container = site.host.sandbox("one");
    site.host.run_released_cnm(&Plugins::last_release(), &format!("connect web one {options}"));
    (container.echo_on(80), container)
}

fn reject_by_administrators_rule(site: &Site) {
    site.drop_by_administrators_policy();
    site.run("-A FORWARD -j REJECT", "add rule inet filter forward reject");
}

fn do_packages_stop(site: &Site) -> bool {
    let release = Plugins::last_release();
    let environment = format!("PATH={0}:$PATH CNI_PATH={0} NETCONFPATH=/run/conf", release.directory());

    let finished =
        run_script(&site.host, &format!("export {environment}\n{CHECK_OF_PACKAGES}\ncheck_upgrade || exit 1"));

    assert_eq!(finished.status.success(), finished.error_text().is_empty(), "{}", finished.error_text());
    !finished.status.success()
}

#[track_caller]
fn assert_upgrade_passes(site: &Site) {
    assert!(!do_packages_stop(site), "{:?}: {}", site.firewall, site.rules());
    site.host.cnm(INSTALL);
}

/// Checks that the upgrade stops without a change, follows the line of its error that begins with `choice`, and
/// upgrades.
#[track_caller]
fn upgrade_after_decision(site: &Site, choice: &str) {
    let rules = site.host.ruleset();
    assert!(do_packages_stop(site), "{:?}: {}", site.firewall, site.rules());
    let error = site.host.cnm_error(INSTALL);
    assert_eq!(site.host.cnm_error("upgrade"), error);
    assert_eq!(site.host.list_directory("/run/i"), Vec::<String>::new());
    assert_eq!(site.host.ruleset(), rules);

    let line = error.lines().find(|line| line.trim().starts_with(choice)).unwrap_or_else(|| panic!("{error}"));
    let _ = run_script(&site.host, line.split_once(": ").unwrap().1).expect_success();
    assert_upgrade_passes(site);
}

#[test]
fn the_upgrade_from_0_9_0_stops_until_the_rules_are_kept_or_deleted() {
    for (choice, is_kept) in [("to keep the rules", true), ("to delete them", false)] {
        for site in Site::all() {
            reject_by_administrators_rule(&site);
            let (_server, container) = start_with_release(&site, "-p 8080:80");
            assert!(site.is_open_to(BANNED));

            upgrade_after_decision(&site, choice);

            assert_eq!(site.is_open_to(BANNED), is_kept, "{:?}: {}", site.firewall, site.rules());
            if is_kept || site.firewall != Firewall::Nftables {
                container.assert_reaches(OUTSIDE[0]);
            } else {
                container.assert_cannot_reach(OUTSIDE[0]);
            }
        }
    }
}

#[test]
fn the_upgrade_from_0_9_0_stops_for_outgoing_packets_in_nftables_and_for_unprotected_networks() {
    for (firewall, mode) in [(Firewall::Nftables, "nat"), (Firewall::Iptables, "nat-unprotected")] {
        let site = Site::new(firewall, json!({}));
        site.set_key(0, "gatewayModeIPv4", mode);
        site.outside.run(&format!("ip route add 10.80.0.0/24 via {}", cnm_tests::UPLINK[0]));
        reject_by_administrators_rule(&site);
        let (_server, container) = start_with_release(&site, "");

        upgrade_after_decision(&site, "to keep the rules");

        container.assert_reaches(OUTSIDE[0]);
        assert_eq!(site.outside.query_tcp(("10.80.0.2", 80)).is_some(), mode == "nat-unprotected");
    }
}

#[test]
fn the_upgrade_from_0_9_0_passes_if_no_container_loses_a_connection() {
    for (chain, options, is_open) in [
        ("DOCKER-USER", "-p 8080:80", true),
        ("ufw-user-forward", "-p 8080:80", false),
        ("MINE", "-p 127.0.0.1:8080:80", false),
        ("MINE", "", false),
    ] {
        for site in Site::with_iptables() {
            site.run(&format!("-N {chain}"), "");
            reject_by_administrators_rule(&site);
            let (_server, container) = start_with_release(&site, options);
            assert_eq!(site.is_open_to(BANNED), is_open, "{chain} {options}");

            assert_upgrade_passes(&site);

            assert_eq!(site.is_open_to(BANNED), is_open, "{chain} {options}");
            container.assert_reaches(OUTSIDE[0]);
            assert_eq!(site.host.read_file(SETTINGS), None);
        }
    }
}

#[test]
fn the_upgrade_from_0_9_0_passes_a_saved_ruleset_without_containers() {
    let site = Site::new(Firewall::Nftables, json!({}));
    reject_by_administrators_rule(&site);
    let _container = start_with_release(&site, "-p 8080:80");
    site.host.write_file("/run/saved.nft", site.host.run("nft list table inet filter"));
    site.host.run_released_cnm(&Plugins::last_release(), "disconnect web one");
    site.host.run("nft -f /run/saved.nft");

    assert_upgrade_passes(&site);
}

#[test]
fn the_upgrade_from_0_9_0_stops_for_an_ingress_port_on_a_host_without_containers() {
    let site = Site::new(Firewall::Nftables, json!({}));
    let release = Plugins::last_release();
    reject_by_administrators_rule(&site);
    let _container = site.host.sandbox("one");
    for line in ["network create -d overlay -o ingress --disable-dns shop", "connect shop one", "disconnect shop one"] {
        site.host.run_released_cnm(&release, line);
    }
    assert!(!do_packages_stop(&site));

    // overlay-agent adds such a map for another host's container.
    site.host.run("nft add map inet cnm ingress_ports { type inet_proto . inet_service : verdict ; }");
    site.host.run("nft add chain inet cnm remote ; add element inet cnm ingress_ports { tcp . 8080 : jump remote }");

    assert!(do_packages_stop(&site));
    site.host.assert_refuses(INSTALL, "table inet filter");
}

#[test]
fn the_upgrade_from_0_9_0_reads_settings_as_windows_saves_them() {
    let site = Site::new(Firewall::Nftables, json!({}));
    reject_by_administrators_rule(&site);
    let _container = start_with_release(&site, "-p 8080:80");
    let text = "\u{feff}{\r\n  \"AllowedTables\": [\r\n    \"table inet  filter\"\r\n  ]\r\n}\r\n";
    site.host.write_file(SETTINGS, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)));

    assert_upgrade_passes(&site);

    assert!(site.is_open_to(BANNED));
}
