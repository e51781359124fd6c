//! `acceptPublishedPorts` of the host and of a network, and what happens without it.

use cnm_tests::{OUTSIDE, UPLINK, Watcher, eventually};
use nix::sys::signal::Signal;
use serde_json::json;

use super::{BANNED, Firewall, NETWORK, SETTINGS, Site};
use crate::test_host::cnm_program;

const UFW_COMMAND: &str = "ufw route allow to any port 80 proto tcp";

/// Changes both settings while a container runs, and then disconnects it.
fn assert_settings_hold(site: &Site) {
    site.reject_by_default();
    site.set_for_network(Some(false));
    let (_server, container) = site.start("one", 8080);
    site.assert_port_is("closed", "first container");
    for (host, network, expected) in [
        (None, None, "open"),
        (Some(false), None, "closed"),
        (Some(false), Some(true), "open"),
        (Some(true), Some(false), "closed"),
    ] {
        site.set_for_host(host);
        site.set_for_network(network);
        site.host.cnm("repair");
        site.assert_port_is(expected, &format!("host {host:?}, network {network:?}"));
        site.host.cnm("check web one");
    }
    container.assert_reaches(OUTSIDE[0]);

    site.host.cnm("disconnect web one");
    let rules = site.rules();
    assert!(!rules.contains("CNM-") && !rules.contains("accept-"), "{rules}");
}

#[test]
fn the_settings_hold_for_running_containers_with_each_backend() {
    Site::all().for_each(|site| assert_settings_hold(&site));
}

#[test]
fn the_settings_hold_with_a_gateway_mode_and_each_backend() {
    for site in Site::all() {
        site.set_key(0, "gatewayModeIPv4", "nat");
        assert_settings_hold(&site);
    }
}

#[test]
fn the_settings_hold_for_unprotected_networks_and_ptp() {
    for firewall in [Firewall::Iptables, Firewall::Nftables] {
        for (key, value) in [("gatewayModeIPv4", "nat-unprotected"), ("type", "ptp")] {
            let site = Site::new(firewall, json!({}));
            let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
            site.set_key(0, "ipam", ipam);
            site.set_key(0, key, value);
            assert_settings_hold(&site);
        }
    }
}

/// nerdctl and Nomad have no file in cnm's directory.
#[test]
fn a_new_container_applies_the_setting_and_an_older_container_does_not_undo_it() {
    for firewall in [Firewall::Iptables, Firewall::Nftables] {
        let site = Site::new(firewall, json!({"acceptPublishedPorts": true}));
        site.set_key(0, "gatewayModeIPv4", "nat");
        site.set_for_host(Some(false));
        site.reject_by_default();
        let _old = site.start("one", 8080);
        site.assert_port_is("open", "with the key");

        site.set_for_network(None);
        let _new = site.start("two", 8081);
        site.assert_port_is("closed", "new container");
        site.host.run(&format!("rm {NETWORK}"));
        assert_eq!(site.host.cnm("repair"), "2 connections are intact\n");
    }
}

#[test]
fn the_watcher_applies_changed_settings() {
    let site = Site::new(Firewall::Iptables, json!({}));
    site.set_key(0, "gatewayModeIPv4", "nat");
    site.reject_by_default();
    let _container = site.start("one", 8080);
    let watcher = Watcher::start(&site.host, "/run/conf");
    site.set_for_host(Some(false));
    watcher.wait_for("the firewall settings changed");
    site.assert_port_is("closed", "host");
    site.set_for_network(Some(true));
    eventually("the port is open", || if site.is_open_to(BANNED) { Ok(()) } else { Err(site.rules()) });
}

#[test]
fn a_typing_error_opens_no_port() {
    let site = Site::new(Firewall::Iptables, json!({}));
    site.reject_by_default();
    let _container = site.start("one", 8080);
    site.set_for_network(Some(false));
    site.host.cnm("repair");
    let valid = site.host.read_file(NETWORK).unwrap();
    for damage in ["sed -i s/false/fals/", "truncate -s 0", "rm"] {
        site.host.run(&format!("{damage} {NETWORK}"));
        site.host.cnm("repair");
        assert!(!site.is_open_to(BANNED), "{damage}: {}", site.rules());
    }

    site.host.write_file(NETWORK, valid.replace("false", "null"));
    site.host.write_file(SETTINGS, r#"{"acceptPublishedPort": false}"#);
    let _second = site.host.sandbox("two");
    for command in ["repair", "connect web two", "status web"] {
        site.host.assert_refuses(command, "/etc/cni/cnm-firewall.json: unknown key");
    }
    assert!(!site.is_open_to(BANNED), "{}", site.rules());
    site.host.cnm("disconnect web one");
}

#[test]
fn the_last_applied_value_outlasts_a_broken_network_file_and_a_reload() {
    for new_value in [None, Some(false)] {
        let site = Site::new(Firewall::Iptables, json!({"acceptPublishedPorts": true}));
        site.set_for_host(Some(false));
        site.drop_by_policy();
        let (_server, container) = site.start("one", 8080);
        site.set_for_network(new_value);
        site.host.cnm("repair");

        site.host.write_file(NETWORK, "{");
        for damage in ["true", "iptables -F FORWARD", "nft delete table inet cnm"] {
            site.host.run(damage);
            site.host.cnm("repair");
            assert!(!site.is_open_to(BANNED), "{new_value:?}, {damage}: {}", site.rules());
            container.assert_reaches(OUTSIDE[0]);
        }
    }
}

#[test]
fn a_port_is_not_restored_while_outdated_accept_rules_cannot_be_corrected() {
    let site = Site::new(Firewall::Iptables, json!({}));
    site.drop_by_policy();
    let _container = site.start("one", 8080);
    site.host.run("iptables-save -f /run/open.rules");
    site.set_for_host(Some(false));
    site.host.cnm("repair");

    site.host.write_file(SETTINGS, "{");
    site.host.run("nft flush ruleset");
    site.host.run("iptables-restore /run/open.rules");
    site.host.assert_refuses("repair", SETTINGS);
    assert!(!site.is_open_to(BANNED), "{}", site.rules());
}

#[test]
fn isolation_returns_while_the_settings_are_invalid() {
    let site = Site::new(Firewall::Nftables, json!({}));
    site.set_key(0, "gatewayModeIPv4", "nat");
    let _container = site.start("one", 8080);
    site.outside.run(&format!("ip route add 10.80.0.0/24 via {}", UPLINK[0]));
    site.host.write_file(SETTINGS, "{");
    site.host.run("nft flush ruleset");
    site.outside.assert_reaches("10.80.0.2");
    site.host.assert_refuses("repair", SETTINGS);
    site.outside.assert_cannot_reach("10.80.0.2");
    assert!(site.is_open_to(BANNED), "no chain drops by default, so the settings cannot close the port");
}

#[test]
fn ufw_decides_unless_a_setting_says_otherwise() {
    for site in Site::with_iptables() {
        site.enable_ufw();
        let container = site.host.sandbox("one");
        let _server = container.echo_on(80);
        for command in ["connect web one -p 8080:80", "status", "status web", "upgrade"] {
            let text = site.host.cnm(command);
            assert!(text.contains(UFW_COMMAND), "{command}: {text}");
        }
        site.assert_port_is("closed", "no rule");
        container.assert_reaches(OUTSIDE[0]);

        site.allow_one_client(80);
        site.assert_only_the_ban_holds("source restriction");
        site.run("-F ufw-user-forward", "");
        site.host.cnm("repair");
        site.assert_port_is("closed", "deleted source restriction");

        site.set_for_host(Some(true));
        site.host.cnm("repair");
        site.assert_port_is("open", "setting");
        assert!(!site.host.cnm("status").contains(UFW_COMMAND));
    }
}

/// The chain's drop policy was set by Docker, so it stays when ufw is disabled.
#[test]
fn the_watcher_follows_ufw_when_it_is_enabled_and_disabled() {
    let site = Site::new(Firewall::Iptables, json!({}));
    site.drop_by_policy();
    let _container = site.start("one", 8080);
    let watcher = Watcher::start(&site.host, "/run/conf");
    // ufw loads its rules at once, so the watcher must not see a part of them.
    watcher.process.signal(Signal::SIGSTOP);
    site.enable_ufw();
    watcher.process.signal(Signal::SIGCONT);
    watcher.wait_for("should be empty");
    site.assert_port_is("closed", "enabled");
    site.run("-F ufw-before-forward", "");
    site.run("-X ufw-user-forward", "");
    eventually("the port is open", || if site.is_open_to(BANNED) { Ok(()) } else { Err(site.rules()) });
}

/// With `IPV6=no`, ufw sets only the policy of ip6tables.
#[test]
fn ufw_without_ipv6_decides_about_ipv6_too() {
    for site in Site::with_iptables() {
        site.set_key(0, "ipam", json!({"type": "host-local", "subnet": "fd00:80::/64"}));
        site.enable_ufw();
        site.host.run("ip6tables -P FORWARD DROP");
        let _container = site.start("one", 8080);
        let rules = site.host.run("ip6tables -S");
        assert!(rules.contains("fd00:80:") && !rules.contains("DNAT"), "{rules}");
    }
}

#[test]
fn a_forbidden_table_loses_its_accept_rules() {
    for firewall in [Firewall::Iptables, Firewall::Legacy, Firewall::Nftables] {
        let site = Site::new(firewall, json!({}));
        site.reject_by_default();
        let (_server, container) = site.start("one", 8080);
        site.host.write_file(SETTINGS, r#"{"forbiddenTables": ["ip filter", "inet filter"]}"#);
        site.host.cnm("repair");
        let _second = site.start("two", 8081);
        let rules = site.rules();
        assert!(!rules.contains("CNM-") && !rules.contains("\"cnm "), "{rules}");
        container.assert_cannot_reach(OUTSIDE[0]);
        let key = if firewall == Firewall::Nftables { "allowedTables" } else { "forbiddenTables" };
        site.host.assert_refuses("status web", key);
    }
}

#[test]
fn settings_that_root_may_not_read_open_no_port() {
    let site = Site::new(Firewall::Iptables, json!({}));
    site.reject_by_default();
    site.set_for_host(Some(false));
    let _container = site.start("one", 8080);
    site.host.run(&format!("chown 1000 {SETTINGS}"));
    site.host.run(&format!("chmod 600 {SETTINGS}"));

    let variables = format!("NETCONFPATH=/run/conf CNI_PATH={}", site.host.plugins().directory());
    let restricted = "setpriv --bounding-set=-dac_override,-dac_read_search";
    let repair = site.host.try_run(&format!("env {variables} {restricted} {} repair", cnm_program()));
    assert!(!repair.status.success() && repair.error_text().contains(SETTINGS), "{}", repair.error_text());
    assert!(!site.is_open_to(BANNED), "{}", site.rules());
}

#[test]
fn status_warns_while_true_overrides_a_source_restriction() {
    for (host, network, origin) in [(Some(true), None, SETTINGS), (None, Some(true), "network web")] {
        let site = Site::new(Firewall::Iptables, json!({}));
        site.enable_ufw();
        site.set_for_host(host);
        site.set_for_network(network);
        let _container = site.start("one", 8080);
        let find_warning = |command: &str| {
            let text = site.host.run_cnm(command).text();
            text.lines().find(|line| line.contains("overrides ufw's source restriction")).map(str::to_owned)
        };
        assert_eq!(find_warning("status"), None);

        site.allow_one_client(80);
        site.run("-A ufw-user-forward -p tcp --dport 81 -j REJECT", "");
        assert!(site.is_open_to(BANNED));
        for command in ["status", "status web"] {
            assert!(find_warning(command).is_some_and(|msg| msg.contains(origin)), "{command}: {origin}");
        }

        site.run("-A ufw-user-forward -p tcp --dport 80 -j REJECT", "");
        site.assert_only_the_ban_holds("with a deny rule");
        assert_eq!(find_warning("status"), None);
    }
}
