//! What an operator sees of a cluster's faults: status, the log, and the alerts of Prometheus.

use super::members::{Member, two_members};

#[test]
fn a_service_without_a_ready_replica_stays_listed_and_is_logged() {
    let (first, mut second, _lan) = two_members();
    first.wait_for_log("host h2 (10.1.2.11) has joined the cluster");
    first.cnm("network create -d overlay shop");
    let _web = first.connect("shop", "web");
    second.wait_for_network("shop");
    let _db = second.sandbox("db1");
    second.cnm("connect shop db1 --alias db");
    first.wait_for_output("overlay", "1/1");

    second.cnm("drain db1");
    first.wait_for_output("status", "service db has no ready replica (0 of 1): db1 (h2, drained");
    first.wait_for_log("service db has no ready replica (0 of 1)");
    second.cnm("drain --undo db1");
    first.wait_for_log("service db is ready (1 of 1)");

    switch_off(&mut second);
    first.wait_for_output("status", "(0 of 1): db1 (h2, host is down)");
    first.wait_for_output("overlay", "0/1");
    first.wait_for_log("host h2 (10.1.2.11) is down");
    switch_on(&mut second);
    first.wait_for_log("host h2 (10.1.2.11) is back");
    first.wait_for_output("overlay", "1/1");

    second.kill_agent();
    first.remove_host(&second);
    first.wait_for_log("host h2 (10.1.2.11) was removed");
    first.wait_for_output("overlay", "0/0");
    assert!(first.cnm("status").contains("service db has no ready replica (0 of 0)"));
}

fn switch_off(host: &mut Member) {
    host.kill_agent();
    host.run(
        "nft add table inet off ; add chain inet off output { type filter hook output priority 0 ; policy drop ; }",
    );
    host.run(
        "nft add table bridge off ; add chain bridge off input { type filter hook input priority 0 ; policy drop ; }",
    );
}

fn switch_on(host: &mut Member) {
    host.run("nft delete table inet off ; delete table bridge off");
    host.start_agent();
}

/// Modules with this name belong to `make test-slow`.
mod real_programs {
    mod main_path {
        use std::collections::BTreeSet;

        use cnm_tests::{Running, Watcher, eventually};

        use super::super::{Member, switch_off, switch_on, two_members};

        const RULES: &str = include_str!("../../../../conf-examples/prometheus/cnm-alerts.yml");
        const PAGE: &str = include_str!("../../../../docs/monitoring.md");
        const CONFIGURATION: &str = "/etc/overlay-agent.toml";

        /// Starts Prometheus with the manual's configuration, and with times that suit a test.
        fn start_prometheus(host: &Member) -> Running {
            let rules = Vec::from_iter(RULES.lines().filter(|line| !line.trim().starts_with("for:"))).join("\n");
            host.write_file("/etc/prometheus/cnm-alerts.yml", rules.replace("[10m]", "[8s]"));
            let settings = PAGE.split("```").find_map(|block| block.strip_prefix("yaml")).expect("a configuration");
            let intervals = "global: {scrape_interval: 1s, evaluation_interval: 1s}";
            host.write_file("/etc/prometheus/prometheus.yml", format!("{intervals}{settings}"));
            host.start(
                "prometheus",
                &["--storage.tsdb.path=/run/prometheus", "--web.listen-address=127.0.0.1:9090", "--log.level=warn"],
            )
        }

        /// Waits until `is_expected` accepts the names of the firing alerts.
        #[track_caller]
        fn wait_for_alerts(host: &Member, what: &str, is_expected: impl Fn(&BTreeSet<&str>) -> bool) {
            eventually(what, || {
                let text = host.try_run("curl --silent --noproxy * http://127.0.0.1:9090/api/v1/alerts").text();
                let json: serde_json::Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
                let alerts = json["data"]["alerts"].as_array().ok_or_else(|| text.clone())?;
                let names = alerts.iter().filter_map(|alert| alert["labels"]["alertname"].as_str());
                if is_expected(&names.collect()) { Ok(()) } else { Err(text) }
            });
        }

        #[test]
        fn each_alert_fires_at_its_fault_and_ends() {
            let (mut first, mut second, lan) = two_members();
            let mut third = Member::in_lan(&lan, 3);
            third.join(&first);
            for (host, last) in [&mut first, &mut second, &mut third].into_iter().zip(10..) {
                host.kill_agent();
                let old = host.read_file(CONFIGURATION).expect("the file");
                host.write_file(CONFIGURATION, format!("{old}metrics = \"10.1.2.{last}:9794\"\n"));
                host.start_agent();
            }
            first.cnm("network create -d overlay -o allowTo=none shop");
            let [web, _app2, _app3] = [(&first, "web"), (&second, "app"), (&third, "app")].map(|(host, alias)| {
                host.wait_for_network("shop");
                let sandbox = host.sandbox("one");
                host.cnm(&format!("connect shop one --alias {alias}"));
                sandbox
            });
            let _watcher = Watcher::start(&second, "/etc/cni/net.d");
            let _prometheus = start_prometheus(&first);
            eventually("all hosts are scraped", || {
                let text = first
                    .try_run("curl --silent --noproxy * http://127.0.0.1:9090/api/v1/query?query=overlay_agent_key")
                    .text();
                if text.matches("fingerprint").count() == 3 { Ok(()) } else { Err(text) }
            });

            let mut seen = BTreeSet::new();
            let mut assert_fires = |names: &[&'static str]| {
                wait_for_alerts(&first, &format!("{names:?} fire"), |firing| {
                    names.iter().all(|name| firing.contains(name))
                });
                seen.extend(names.iter().copied());
            };
            let assert_all_end = || wait_for_alerts(&first, "no alert fires", |firing| firing.is_empty());
            assert_all_end();

            second.cnm("drain one");
            assert_fires(&["CnmServiceDegraded"]);
            third.cnm("drain one");
            assert_fires(&["CnmServiceDown"]);
            second.cnm("drain --undo one");
            third.cnm("drain --undo one");
            assert_all_end();

            assert_eq!(web.query_tcp("10.1.2.20:80"), None);
            assert_fires(&["CnmConnectionsRefused"]);
            second.run("nft flush ruleset");
            assert_fires(&["CnmRepairs"]);
            assert_all_end();

            first.cnm("network create -d overlay --subnet 10.95.0.0/28 -o hostPrefix=29 tiny");
            first.cnm("connect tiny one");
            assert_fires(&["CnmFewAddresses"]);
            first.cnm("disconnect tiny one");
            assert_all_end();

            let with_old_key = third.read_file(CONFIGURATION).expect("the file");
            let old_line = with_old_key.lines().find(|line| line.starts_with("key = ")).expect("a key");
            let new_key = first.run(&format!("{} --new-key", first.plugins().program("overlay-agent").display()));
            let restart_with = |host: &mut Member, text: &str| {
                host.kill_agent();
                host.write_file(CONFIGURATION, text);
                host.start_agent();
            };
            restart_with(&mut third, &with_old_key.replace(old_line, &format!("key = {:?}", new_key.trim())));
            assert_fires(&["CnmKeysDiffer", "CnmProblems"]);
            restart_with(&mut third, &with_old_key);
            assert_all_end();

            switch_off(&mut third);
            assert_fires(&["CnmAgentDown", "CnmHostUnreachable", "CnmServiceDegraded"]);
            switch_on(&mut third);
            assert_all_end();

            let all = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
            assert_eq!(seen, all.collect());
        }
    }
}
