//! Unusual hosts on which connections work: `cnm status` and `cnm check` raise no false alarm.

use cnm_tests::Host;
use cnm_tests::trace::check_fault_is_shown;
use cnm_tests::trace::site::{INBOUND, OUTBOUND};

use super::{bridge_site, nft};

/// Runs a script on the host. Checks that real connections work, and that `unknown` probes are inconclusive while all
/// others are open.
#[track_caller]
fn assert_healthy(script: &str, unknown: usize) {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run(script);
    site.assert_works(OUTBOUND);
    site.assert_works(INBOUND);

    let status = site.shell.status();
    assert!(status.is_success && status.probes_in_state("closed").is_empty(), "{status}");
    assert!(!status.probes.is_empty() && status.probes_in_state("unknown").len() == unknown, "{status}");
    site.shell.run("cnm check web client");
}

#[test]
fn a_bogon_filter_drops_the_documentation_addresses() {
    assert_healthy(&nft("ip", "prerouting", "ip saddr 203.0.113.0/24 meta mark set 9; meta mark 9 drop"), 0);
    assert_healthy("iptables-legacy -t raw -A PREROUTING -d 203.0.113.0/24 -j DROP", 0);
}

#[test]
fn connections_are_in_a_conntrack_zone() {
    let zone = "iptables -t raw -A PREROUTING -j CT --zone 5; iptables -A INPUT -p tcp -j DROP";
    assert_healthy(zone, 1);
}

#[test]
fn rules_match_the_bridge_port_of_the_uplink_and_the_routers_mac() {
    let script = "ip -n outside link set eth0 address 02:00:00:00:07:01
        ip address flush dev eth0
        ip -6 route flush default
        ip link add lan up type bridge
        sysctl net.ipv6.conf.lan.accept_ra=0
        ip link set eth0 master lan
        ip address add 198.51.100.1/24 dev lan
        ip route add default via 198.51.100.2";
    let mark = nft("bridge", "prerouting", "iifname eth0 ether saddr 02:00:00:00:07:01 meta mark set 9");
    let require_mark = nft("ip", "forward", "iifname lan meta mark != 9 drop");
    assert_healthy(&[script, &mark, &require_mark].join("\n"), 0);
}

/// A probe could wait in the queue of the rate limit until nothing stops it any more.
#[test]
fn no_probe_enters_the_rate_limit_of_an_uplink() {
    let script = "ip link add shaper up type ifb
        tc qdisc add dev eth0 ingress
        tc filter add dev eth0 ingress u32 match u32 0 0 action mirred egress redirect dev shaper";
    assert_healthy(script, 6);
}

#[test]
fn a_firewall_for_some_servers_passes_check_and_needs_the_probes_address_for_status() {
    let host = Host::new();
    let site = bridge_site(&host);
    site.shell.run(
        "iptables -N EGRESS; iptables -A EGRESS -d 198.51.100.2 -j RETURN; iptables -A EGRESS -j DROP
         iptables -A CNI-ADMIN -i web0 -j EGRESS
         cnm check web client",
    );
    let status = site.shell.status();
    assert!(status.problems.to_string().contains("also allow the probe to 203.0.113.213:443"), "{status}");
    site.shell.run("iptables -I EGRESS -d 203.0.113.213 -j RETURN; cnm status");
}

#[test]
fn the_comparison_of_verdicts_fails_if_neither_command_shows_a_fault() {
    let host = Host::new();
    let site = bridge_site(&host);
    let check = |to: &str| {
        let trace = site.shell.try_run(&format!("cnm trace client {to}"));
        check_fault_is_shown(&trace, || site.shell.try_run("cnm status"), || false)
    };
    assert!(check("10.80.0.3:80").is_err());
    assert_eq!(check("10.80.0.3:81"), Ok(()));
}
