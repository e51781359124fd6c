//! A host finds the rules with which it closes the cluster's ports, and its remedies open them.

use cnm_tests::cluster::{Cluster, Plan};
use cnm_tests::trace::Shell;
use cnm_tests::{Host, eventually};
use serde_json::Value;

use super::with_hosts;

/// Returns the closed ports among the `problems` or `warnings` of `cnm status`.
fn closed_ports(shell: &Shell<'_>, list: &str) -> Vec<Value> {
    let status: Value = serde_json::from_slice(&shell.try_run("cnm status --json").stdout).expect("a report");
    let mut findings = status[list].as_array().expect("a list").clone();
    findings.retain(|finding| finding["msg"].to_string().contains("is closed for"));
    findings
}

#[track_caller]
fn open(shell: &Shell<'_>, list: &str, words: &str) {
    let ports = closed_ports(shell, list);
    assert!(ports.len() == 1 && ports[0]["msg"].to_string().contains(words), "{ports:#?}");
    shell.run(ports[0]["details"].as_str().expect("a command"));
}

#[test]
fn a_stateful_firewall_stops_vxlan_but_not_the_gossip_that_runs() {
    with_hosts(|hosts| {
        let second = &hosts.second;
        second.run("iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT; iptables -A INPUT -p udp -j DROP");
        open(second, "problems", "UDP port 4789 (VXLAN) is closed for packets from");
        open(second, "warnings", "-A INPUT -p udp -j DROP");
        second.run("iptables -t raw -A OUTPUT -p udp --dport 4789 -j DROP");
        open(second, "problems", "UDP port 4789 (VXLAN) is closed for packets to");

        hosts.overlay.assert_works(&hosts.first);
        assert!(closed_ports(second, "problems").is_empty() && closed_ports(second, "warnings").is_empty());
    });
}

#[test]
fn gossip_in_one_direction_says_nothing_about_vxlan() {
    with_hosts(|hosts| {
        hosts.second.run("iptables -A INPUT -p udp --dport 4794 -j DROP");
        eventually("both hosts notice it", || {
            let problems = hosts.first.status().problems.to_string();
            assert!(!problems.contains("4789"), "{problems}");
            let is_noticed = problems.contains("port 4794") && !closed_ports(&hosts.second, "problems").is_empty();
            if is_noticed { Ok(()) } else { Err(problems) }
        });
        open(&hosts.second, "problems", "--dport 4794 -j DROP");
    });
}

#[test]
fn init_and_join_warn_unless_the_firewall_admits_the_other_host() {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let [first, second] = [1, 2].map(|number| Shell::new(cluster.host(number)));
    for shell in [&first, &second] {
        shell.run("nft 'table inet guard { chain gate { type filter hook input priority 0; policy drop; }; }'");
    }
    let output = first.run("cnm cluster init 2>&1");
    assert_eq!(output.matches("table inet guard: policy drop; remedy: nft").count(), 2, "{output}");
    assert_eq!(output.matches("/etc/nftables.conf").count(), 2, "{output}");

    let join = format!("cnm cluster join {} 2>&1", first.run("cnm cluster token").trim());
    let output = second.run(&join);
    let remedies = Vec::from_iter(output.lines().filter_map(|line| line.split("remedy: ").nth(1)));
    assert_eq!(remedies.len(), 2, "{output}");
    second.run(&remedies.join("; "));
    for command in [join.as_str(), "cnm cluster leave; cnm cluster init 2>&1"] {
        let output = second.run(command);
        assert!(!output.contains("warning"), "{output}");
    }
}

#[test]
fn init_names_its_option_before_it_advises_opening_a_public_address() {
    let host = Host::new();
    let _outside = host.outside();
    let shell = Shell::new(&host);
    shell.run("rm -f /etc/overlay-agent.toml; iptables -P INPUT DROP");
    let output = shell.run("cnm cluster init 2>&1");
    let (before_remedy, _) = output.split_once("remedy: iptables").expect("a remedy");
    assert!(before_remedy.contains("public address 198.51.100.1") && before_remedy.contains("--address"), "{output}");

    for script in [
        "cnm cluster init --address 198.51.100.1",
        "ip address add 10.1.2.3/24 dev eth0; ip route replace default via 10.1.2.1; cnm cluster init",
    ] {
        let output = shell.run(&format!("cnm cluster leave; {script} 2>&1"));
        assert!(output.contains("has started a new cluster") && !output.contains("public"), "{output}");
    }
}
