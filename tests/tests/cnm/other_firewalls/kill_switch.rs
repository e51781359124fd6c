//! Kill switches: a table that blocks the host's own packets also applies to containers.

use cnm_tests::{OUTSIDE, Watcher, eventually};
use serde_json::json;

use super::SETTINGS;
use crate::repair::{NEW_FIREWALL, PUBLISHED, connect};
use crate::test_host::TestHost;

/// The two ways in which a chain refuses what no rule accepts.
const OUTPUTS: [&str; 2] = [
    "add chain inet filter output { type filter hook output priority 0 ; policy drop ; oifname lo accept ; }",
    "add chain inet filter output { type filter hook output priority 0 ; oifname lo accept ; counter reject ; }",
];

/// Creates a host with the network `web`.
fn host_with_network() -> TestHost {
    let host = TestHost::new();
    host.cnm("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    host
}

fn own_rules(host: &TestHost) -> usize {
    host.run("nft list table inet filter").matches("comment \"cnm ").count()
}

/// Runs the command that `cnm status` advises.
fn follow_advice(host: &TestHost, network: &str) {
    let error = host.cnm_error(&format!("status {network}"));
    assert!(error.contains("chain forward of table inet filter drops the packets of "), "{error}");
    host.run(&format!("nft {}", error.split('\'').nth(1).unwrap()));
}

#[test]
fn a_kill_switch_blocks_containers_until_the_administrator_follows_the_advice() {
    for output in OUTPUTS {
        let host = host_with_network();
        let outside = host.outside();
        host.run(&format!("{NEW_FIREWALL} ; {output}"));
        let container = connect(&host, "one", 8080);
        let _server = container.echo_on(80);
        assert_eq!(own_rules(&host), 0, "{output}");
        container.assert_cannot_reach(OUTSIDE[0]);
        assert!(host.cnm("repair").starts_with("1 connection is intact"), "{output}");
        assert!(host.cnm_error("check web one").contains("also blocks packets of the host"), "{output}");

        follow_advice(&host, "web");
        // Without ICMPv6, the host's neighbour discovery fails.
        host.run("nft insert rule inet filter output meta l4proto ipv6-icmp accept");
        OUTSIDE.iter().for_each(|to| container.assert_reaches(to));
        assert!(outside.query_tcp((PUBLISHED, 8080)).is_some(), "{output}");
        host.cnm("status web");
    }
}

#[test]
fn a_chain_whose_own_rules_accept_the_containers_is_no_problem() {
    let host = host_with_network();
    let _outside = host.outside();
    host.run(&format!("{NEW_FIREWALL} ; {}", OUTPUTS[0]));
    host.run("nft add rule inet filter output ip daddr 10.80.0.0/24 accept");
    host.run("nft add rule inet filter forward oifname eth0 accept ; add rule inet filter forward ct state established accept");
    connect(&host, "one", 8080).assert_reaches(OUTSIDE[0]);
    let status = host.run_cnm("status web");
    let text = status.error_text();
    assert!(status.status.success() && text.is_empty(), "{text}");
}

#[test]
fn a_hardened_server_is_reported_and_needs_one_line_that_survives_a_reload() {
    let host = host_with_network();
    let _outside = host.outside();
    let load_firewall = || {
        host.run(&format!("{NEW_FIREWALL} ; flush table inet filter ; {}", OUTPUTS[0]));
        for rule in ["ct state invalid drop", "ct state established,related counter accept", "tcp dport 25 reject"] {
            host.run(&format!("nft add rule inet filter forward {rule}"));
        }
    };
    load_firewall();
    let container = connect(&host, "one", 8080);
    let text = host.cnm("upgrade");
    assert!(text.contains("the containers of web are cut off") && !text.contains("intact"), "{text}");
    assert_eq!(host.run_cnm("status").status.code(), Some(1));

    host.write_file(SETTINGS, &text[text.find('{').unwrap()..=text.find('}').unwrap()]);
    let watcher = Watcher::start(&host, "/run/conf");
    container.assert_reaches(OUTSIDE[0]);
    load_firewall();
    watcher.wait_for("nft deleted firewall rules");
    container.assert_reaches(OUTSIDE[0]);
}

#[test]
fn the_advice_for_ptp_works() {
    let host = TestHost::new();
    let _outside = host.outside();
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
    host.add_network("web", "1.0.0", json!([{"type": "ptp", "ipMasq": true, "ipam": ipam}, {"type": "firewall"}]));
    host.run(&format!("{NEW_FIREWALL} ; {}", OUTPUTS[0]));
    let container = host.sandbox("one");
    host.cnm("connect web one");
    container.assert_cannot_reach(OUTSIDE[0]);
    follow_advice(&host, "web");
    container.assert_reaches(OUTSIDE[0]);
    host.cnm("status web");
}

/// Nomad lists the plugin `loopback` before the network's driver.
#[test]
fn status_reports_dropped_packets_of_a_network_that_begins_with_loopback() {
    let host = TestHost::new();
    let _outside = host.outside();
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
    let bridge = json!({"type": "bridge", "isDefaultGateway": true, "ipMasq": true, "ipam": ipam});
    host.add_network("web", "1.0.0", json!([{"type": "loopback"}, bridge, {"type": "firewall"}]));
    host.run(&format!("{NEW_FIREWALL} ; {}", OUTPUTS[0]));
    let container = host.sandbox("one");
    host.cnm("connect web one");
    container.assert_cannot_reach(OUTSIDE[0]);

    follow_advice(&host, "web");
    container.assert_reaches(OUTSIDE[0]);
}

/// Earlier releases added their accept rules to kill switch tables, too.
#[test]
fn upgrade_deletes_the_accept_rules() {
    let host = host_with_network();
    let _outside = host.outside();
    host.run(NEW_FIREWALL);
    let container = connect(&host, "one", 8080);
    host.run(&format!("nft {}", OUTPUTS[0]));
    container.assert_reaches(OUTSIDE[0]);
    let error = host.cnm_error("check web one");
    assert!(error.contains("or blocks the host's own packets"), "{error}");
    host.cnm("upgrade");
    assert_eq!(own_rules(&host), 0);
    container.assert_cannot_reach(OUTSIDE[0]);
}

#[test]
fn the_watcher_follows_the_chain_for_the_hosts_packets() {
    let host = host_with_network();
    host.run(NEW_FIREWALL);
    let _container = connect(&host, "one", 8080);
    let _watcher = Watcher::start(&host, "/run/conf");
    for (command, expected) in [
        (OUTPUTS[0], 0),
        ("chain inet filter output { policy accept ; }", 6),
        ("add rule inet filter output reject", 0),
        ("flush chain inet filter output", 6),
        ("chain inet filter output { policy drop ; }", 0),
        ("delete chain inet filter output", 6),
    ] {
        host.run(&format!("nft {command}"));
        eventually(command, || if own_rules(&host) == expected { Ok(()) } else { Err(own_rules(&host).to_string()) });
    }
}

#[test]
fn other_tables_that_filter_the_hosts_packets_change_nothing() {
    let host = host_with_network();
    host.run(NEW_FIREWALL);
    for command in [
        "add chain inet filter output { type filter hook output priority 0 ; tcp dport 25 reject ; }",
        "add table ip filter ; add chain ip filter out { type filter hook output priority 0 ; policy drop ; }",
    ] {
        host.run(&format!("nft {command}"));
    }
    let _container = connect(&host, "one", 8080);
    assert_eq!(own_rules(&host), 6);
    host.cnm("status web");
}
