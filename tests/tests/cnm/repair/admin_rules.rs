//! The watcher and the administrator's own rules for published ports.

use cnm_tests::{Sandbox, UPLINK, Watcher, eventually};
use serde_json::json;

use crate::repair::connect;
use crate::test_host::TestHost;

const ADD_TO_IPTABLES: &str = "iptables -A CNI-ADMIN -s 192.0.2.66 -j DROP";
const ADD_TO_NFTABLES: &str = "nft add rule inet cnm admin ip saddr 192.0.2.66 drop";

/// Returns a host whose container publishes the port 8080, and a machine outside.
fn host_with_port(bridge: &str) -> (TestHost, Sandbox, Sandbox) {
    let host = TestHost::new();
    let outside = host.outside();
    host.run("ip link add foreign0 up type bridge");
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
    let main = json!({"type": "bridge", "bridge": bridge, "isDefaultGateway": true, "ipMasq": true, "ipam": ipam});
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    host.add_network("web", "1.0.0", json!([main, portmap, {"type": "firewall"}]));
    let container = connect(&host, "one", 8080);
    (host, container, outside)
}

fn is_open(outside: &Sandbox) -> bool {
    outside.query_tcp((UPLINK[0], 8080)).is_some()
}

fn wait_for_port(outside: &Sandbox) {
    eventually("the port is open", || if is_open(outside) { Ok(()) } else { Err(String::new()) });
}

fn wait_for_records(host: &TestHost, count: usize) {
    eventually("the watcher has seen the chain", || {
        let records = host.list_directory("/run/cnm-admin-rules");
        if records.len() == count { Ok(()) } else { Err(records.join(" ")) }
    });
}

#[test]
fn a_port_is_closed_until_the_lost_rules_are_back_or_given_up() {
    for (bridge, add_rule, flush, remedy) in [
        ("own0", ADD_TO_IPTABLES, "nft flush ruleset", None),
        ("own0", ADD_TO_IPTABLES, "iptables -F", Some(ADD_TO_IPTABLES)),
        ("foreign0", ADD_TO_NFTABLES, "nft flush ruleset", Some(ADD_TO_NFTABLES)),
        ("own0", ADD_TO_NFTABLES, "nft flush table inet cnm", None),
    ] {
        let (host, container, outside) = host_with_port(bridge);
        let _server = container.echo_on(80);
        host.run(add_rule);
        let watcher = Watcher::start(&host, "/run/conf");
        assert_eq!(host.list_directory("/run/cnm-admin-rules").len(), 1);
        assert!(is_open(&outside));

        host.run(flush);
        watcher.wait_for("published ports are closed, because a flush has deleted your rules in chain ");
        watcher.wait_for("repaired 1 connection in web");
        host.cnm("repair web");
        assert!(!is_open(&outside), "{flush}");
        assert!(host.query_tcp("127.0.0.1:8080").is_some());
        assert!(host.run_cnm("status").text().contains("published ports are closed"));

        match remedy {
            Some(command) => drop(host.run(command)),
            None => assert!(host.run_cnm("repair").error_text().contains("a flush has deleted your rules")),
        }
        wait_for_port(&outside);
    }
}

#[test]
fn rules_that_the_administrator_has_deleted_close_no_port() {
    for (add_rule, delete_rule) in
        [(ADD_TO_IPTABLES, "iptables -D CNI-ADMIN 2"), (ADD_TO_NFTABLES, "nft flush chain inet cnm admin")]
    {
        let (host, container, outside) = host_with_port("own0");
        let _server = container.echo_on(80);
        let _watcher = Watcher::start(&host, "/run/conf");
        host.run("iptables -A CNI-ADMIN -j RETURN");
        host.run(add_rule);
        wait_for_records(&host, 1);
        host.run(delete_rule);
        wait_for_records(&host, 0);

        host.run("nft flush ruleset");
        wait_for_port(&outside);
    }
}
