//! The watcher and the administrator's own rules for published ports.

use cnm_tests::{Watcher, eventually};

use crate::repair::connect;
use crate::test_host::TestHost;

/// For each of the administrator's chains: the command that adds a rule, and the one that deletes it.
const CHAINS: [(&str, &str); 2] = [
    ("iptables -A CNI-ADMIN -s 192.0.2.66 -j DROP", "iptables -F CNI-ADMIN"),
    ("nft add rule inet cnm admin ip saddr 192.0.2.66 drop", "nft flush chain inet cnm admin"),
];

fn is_published(host: &TestHost) -> bool {
    host.run("nft list ruleset").contains("8080")
}

fn wait_for_port(host: &TestHost) {
    eventually("the port is published", || if is_published(host) { Ok(()) } else { Err(String::new()) });
}

fn wait_for_record(host: &TestHost, exists: bool) {
    eventually("the watcher has seen the chain", || match host.read_file("/run/cnm-admin-rules") {
        record if record.is_some() == exists => Ok(()),
        record => Err(record.unwrap_or_default()),
    });
}

#[test]
fn a_port_stays_closed_until_the_lost_rules_are_back_or_given_up() {
    for (add_rule, _) in CHAINS {
        for remedy in [add_rule, "cnm repair"] {
            let host = TestHost::new();
            host.cnm("network create --subnet 10.80.0.0/24 web");
            let _container = connect(&host, "one", 8080);
            host.run(add_rule);
            let watcher = Watcher::start(&host, "/run/conf");
            wait_for_record(&host, true);

            host.run("nft flush ruleset");
            watcher.wait_for("published ports stay closed, because a flush has deleted your rules in chain ");
            assert!(host.run("nft list ruleset").contains("masquerade"));
            assert!(!is_published(&host));

            match remedy.strip_prefix("cnm ") {
                Some(command) => drop(host.cnm(command)),
                None => drop(host.run(remedy)),
            }
            wait_for_port(&host);
        }
    }
}

#[test]
fn rules_that_the_administrator_has_deleted_close_no_port() {
    for (add_rule, delete_rule) in CHAINS {
        let host = TestHost::new();
        host.cnm("network create --subnet 10.80.0.0/24 web");
        let _container = connect(&host, "one", 8080);
        let _watcher = Watcher::start(&host, "/run/conf");
        host.run(add_rule);
        wait_for_record(&host, true);
        host.run(delete_rule);
        wait_for_record(&host, false);

        host.run("nft flush ruleset");
        wait_for_port(&host);
    }
}
