//! A chain's default is the administrator's decision: cnm overrides it only where the host's settings say so.

use cnm_tests::{OUTSIDE, UPLINK, Watcher};
use serde_json::json;

use super::{BANNED, Firewall, SETTINGS, Site, run_script};
use crate::repair::{NEW_FIREWALL, PUBLISHED, connect};
use crate::test_host::TestHost;

/// Returns the shell command with which a remedy in `text` ends, without its `cnm repair`.
#[track_caller]
fn find_command(text: &str) -> &str {
    let (_, remedy) = text.split_once(", run: ").unwrap_or_else(|| panic!("no command in {text}"));
    remedy.split_once(" && cnm repair").unwrap_or_else(|| panic!("no repair in {text}")).0
}

#[track_caller]
fn follow_remedy(host: &TestHost, text: &str) {
    let _ = run_script(host, find_command(text)).expect_success();
    host.cnm("repair");
}

#[test]
fn a_chain_that_admits_one_client_admits_no_other() {
    for site in Site::all() {
        let friend = OUTSIDE[0];
        site.drop_by_administrators_policy();
        site.run(
            &format!("-A FORWARD -s {friend} -j ACCEPT"),
            &format!("add rule inet filter forward ip saddr {friend} accept ; add rule inet filter forward ip daddr {friend} accept"),
        );
        site.run("-A FORWARD -j REJECT", "add rule inet filter forward reject");

        let (_server, container) = site.start("one", 8080);

        for when in ["connected", "repaired"] {
            let found = [friend, BANNED].map(|client| site.is_open_to(client));
            assert_eq!(found, [true, false], "{:?}, {when}: {}", site.firewall, site.rules());
            site.host.cnm("repair");
        }
        // In iptables, containers get out as with the reference plugin.
        if site.firewall == Firewall::Nftables {
            container.assert_cannot_reach(BANNED);
        } else {
            container.assert_reaches(BANNED);
        }
    }
}

#[test]
fn create_connect_and_status_print_the_command_that_opens_a_port() {
    for site in Site::all() {
        site.drop_by_administrators_policy();
        site.run("-A FORWARD -j REJECT", "add rule inet filter forward reject");
        site.host.write_file(SETTINGS, r#"{"forbiddenTables": ["inet vpn"]}"#);
        let chain =
            if site.firewall == Firewall::Nftables { "forward of table inet filter" } else { "FORWARD of iptables" };
        let container = site.host.sandbox("one");
        let _server = container.echo_on(80);

        let texts = [
            site.host.cnm_warnings("network create other"),
            site.host.cnm("connect web one -p 8080:80"),
            site.host.run_cnm("status").text(),
        ];

        for text in &texts {
            assert!(text.contains(chain) && text.contains("every client"), "{text}");
            assert_eq!(find_command(text), find_command(&texts[0]));
        }
        assert!(!site.is_open_to(BANNED), "{}", site.rules());
        follow_remedy(&site.host, &texts[0]);
        site.assert_port_is("open", "after the remedy");
        container.assert_reaches(OUTSIDE[0]);
        assert!(site.host.read_file(SETTINGS).unwrap().contains("inet vpn"));
        assert!(!site.host.cnm_warnings("network create later").contains(chain));
    }
}

#[test]
fn the_command_for_a_table_opens_both_address_families_and_published_ports() {
    let host = TestHost::new();
    let outside = host.outside();
    for table in ["ip own", "ip6 own"] {
        host.run(&format!(
            "nft add table {table} ; add chain {table} gate {{ type filter hook forward priority 0 ; policy drop ; }}"
        ));
    }
    host.run("iptables -P FORWARD DROP");

    let warnings = host.cnm_warnings("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    let container = connect(&host, "one", 8080);
    let _server = container.echo_on(80);

    let remedies = Vec::from_iter(warnings.lines().filter(|line| line.contains(", run: ")));
    assert_eq!(remedies.len(), 3, "{warnings}");
    assert!(remedies[2].contains("run only one such command"), "{warnings}");
    for remedy in &remedies[..2] {
        follow_remedy(&host, remedy);
        OUTSIDE.iter().for_each(|to| container.assert_reaches(to));
        assert!(UPLINK.iter().all(|address| outside.query_tcp((*address, 8080)).is_some()), "{remedy}");
    }
}

#[test]
fn the_command_for_another_chain_leaves_a_kill_switch_closed() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.run(NEW_FIREWALL);
    host.run(
        "nft add table inet vpn ; add chain inet vpn gate { type filter hook forward priority 0 ; policy drop ; }",
    );
    host.run("iptables -P FORWARD DROP");

    let warnings = host.cnm_warnings("network create --subnet 10.80.0.0/24 web");
    let container = connect(&host, "one", 8080);

    let remedies =
        Vec::from_iter(warnings.lines().filter(|line| line.contains(", run: ") && !line.contains("inet vpn")));
    assert_eq!(remedies.len(), 2, "{warnings}");
    for remedy in remedies {
        follow_remedy(&host, remedy);
        container.assert_cannot_reach(OUTSIDE[0]);
    }
}

#[test]
fn status_names_the_chain_that_closes_a_network_without_published_ports() {
    let host = TestHost::new();
    let outside = host.outside();
    outside.run(&format!("ip route add 10.80.0.0/24 via {}", UPLINK[0]));
    host.cnm("network create --subnet 10.80.0.0/24 -o gatewayModeIPv4=nat-unprotected web");
    host.run("iptables -P FORWARD DROP");
    let _container = host.sandbox("one");
    host.cnm("connect web one");
    outside.assert_cannot_reach("10.80.0.2");

    let status = host.run_cnm("status").text();

    assert!(status.contains("FORWARD of iptables") && status.contains("cannot reach the containers"), "{status}");
    follow_remedy(&host, &status);
    outside.assert_reaches("10.80.0.2");
}

#[test]
fn a_decision_to_keep_ports_closed_ends_the_advice() {
    let site = Site::new(Firewall::Iptables, json!({"acceptPublishedPorts": false}));
    site.drop_by_administrators_policy();
    let _container = site.start("one", 8080);

    assert!(!site.host.run_cnm("status").text().contains(SETTINGS));
    assert!(!site.host.cnm_warnings("network create -o acceptPublishedPorts=false closed").contains(SETTINGS));
    assert!(!site.host.cnm_warnings("network create --internal inner").contains(SETTINGS));
}

#[test]
fn docker_opens_only_the_address_family_that_it_manages() {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    for command in ["iptables -A FORWARD -j REJECT", "ip6tables -A FORWARD -j REJECT", "iptables -N DOCKER-USER"] {
        host.run(command);
    }

    let container = connect(&host, "one", 8080);
    let _server = container.echo_on(80);

    OUTSIDE.iter().for_each(|to| container.assert_reaches(to));
    assert_eq!(UPLINK.map(|address| outside.query_tcp((address, 8080)).is_some()), [true, false]);
}

#[test]
fn the_watcher_opens_the_ports_when_docker_starts() {
    let site = Site::new(Firewall::Iptables, json!({}));
    let _container = site.start("one", 8080);
    let watcher = Watcher::start(&site.host, "/run/conf");

    for rule in ["-P FORWARD DROP", "-N DOCKER-USER", "-I FORWARD -j DOCKER-USER"] {
        site.run(rule, "");
    }

    watcher.wait_for("missing");
    site.assert_port_is("open", "Docker has started");
}

#[test]
fn every_command_names_the_table_that_cuts_containers_off() {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    host.run(NEW_FIREWALL);
    let without_containers = host.run_cnm("status web").text();
    let container = connect(&host, "one", 8080);
    let _server = container.echo_on(80);
    container.assert_cannot_reach(OUTSIDE[0]);

    let trace = format!("trace one {}:443", OUTSIDE[0]);
    let failures = ["status", "status web", "check web one", &trace].map(|command| {
        let finished = host.run_cnm(command);
        assert_eq!(finished.status.code(), Some(1), "{command}");
        finished.text() + &finished.error_text()
    });

    for text in failures.iter().chain([&without_containers, &host.cnm("upgrade")]) {
        assert!(text.contains("forward of table inet filter"), "{text}");
        assert_eq!(find_command(text), find_command(&without_containers));
    }
    follow_remedy(&host, &without_containers);
    OUTSIDE.iter().for_each(|to| container.assert_reaches(to));
    assert!(outside.query_tcp((PUBLISHED, 8080)).is_some());
    host.cnm("status web");
}

#[test]
fn an_allowed_table_gets_its_rules_back_after_a_reload_and_loses_them_with_the_setting() {
    let site = Site::new(Firewall::Nftables, json!({}));
    site.drop_by_policy();
    let (_server, container) = site.start("one", 8080);
    let watcher = Watcher::start(&site.host, "/run/conf");

    site.run("", "flush table inet filter");
    watcher.wait_for("nft deleted firewall rules");
    container.assert_reaches(OUTSIDE[0]);

    site.host.write_file(SETTINGS, "{}");
    watcher.wait_for("allowedTables does not list this table");
    assert!(!site.host.run("nft list table inet filter").contains("accept"));
}

#[test]
fn a_chain_whose_own_rules_accept_the_containers_is_no_problem() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.cnm("network create --subnet 10.80.0.0/24 web");
    host.run(NEW_FIREWALL);
    host.run("nft add rule inet filter forward oifname eth0 accept ; add rule inet filter forward ct state established accept");

    connect(&host, "one", 8080).assert_reaches(OUTSIDE[0]);

    let status = host.run_cnm("status web");
    let text = status.error_text();
    assert!(status.status.success() && text.is_empty(), "{text}");
}

/// Nomad lists the plugin `loopback` before the network's driver.
#[test]
fn the_remedy_works_for_ptp_and_for_a_network_that_begins_with_loopback() {
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
    let ptp = json!({"type": "ptp", "ipMasq": true, "ipam": ipam});
    let bridge = json!({"type": "bridge", "isGateway": true, "ipMasq": true, "ipam": ipam});
    for plugins in [json!([ptp, {"type": "firewall"}]), json!([{"type": "loopback"}, bridge, {"type": "firewall"}])] {
        let host = TestHost::new();
        let _outside = host.outside();
        host.add_network("web", "1.0.0", plugins);
        host.run(NEW_FIREWALL);
        let container = host.sandbox("one");
        host.cnm("connect web one");
        container.assert_cannot_reach(OUTSIDE[0]);

        follow_remedy(&host, &host.cnm_error("status web"));

        container.assert_reaches(OUTSIDE[0]);
        host.cnm("status web");
    }
}
