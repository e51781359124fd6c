//! Random rule sets: `cnm trace` and `cnm status` must agree with real connections.

use std::thread;

use cnm_tests::trace::site::{INBOUND, INBOUND_UDP6, OUTBOUND, OUTBOUND6, PEER, Site, TO_HOST};
use cnm_tests::trace::{Probe, Status};
use cnm_tests::{Host, Random, eventually};

use super::bridge_site;

const RULE_SETS: usize = 10;

/// The connections, each with the probe of `cnm status` that stands for it.
const CONNECTIONS: [(&str, Option<Probe>); 7] = [
    (OUTBOUND, Some(Probe::Out4)),
    (OUTBOUND6, Some(Probe::Out6)),
    (INBOUND, Some(Probe::Tcp4)),
    (INBOUND_UDP6, Some(Probe::Udp6)),
    (PEER, None),
    (TO_HOST, None),
    ("host fd00:80::3", None),
];

const HOOKS: [&str; 6] = ["prerouting", "input", "forward", "forward", "output", "postrouting"];
/// Priorities before and after DNAT, cnm's filters and SNAT.
const PRIORITIES: [i32; 4] = [-150, -50, 50, 150];
const PATH_MATCHES: [&str; 7] =
    ["", "iifname eth0", "iifname web0", "oifname eth0", "oifname web0", "meta nfproto ipv4", "meta nfproto ipv6"];
const PACKET_MATCHES: [&str; 9] = [
    "",
    "meta l4proto tcp",
    "meta l4proto udp",
    "tcp dport { 80, 443 }",
    "tcp sport { 80, 443 }",
    "ct state new",
    "ct status dnat",
    "ct direction reply",
    "meta mark 1",
];
/// Accepts what a trace does not follow: neighbour discovery, and the client's packets after the first.
const FIRST_RULES: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
    ct direction original ct state established accept";

/// Set `TRACE_SEED` for other rule sets.
#[test]
fn trace_and_status_agree_with_real_connections() {
    let mut random = Random(std::env::var("TRACE_SEED").map_or(0x7ace_5eed, |seed| seed.parse().unwrap()));
    let host = Host::new();
    let site = bridge_site(&host);
    for (arguments, _) in CONNECTIONS {
        site.assert_works(arguments);
    }

    for _ in 0..RULE_SETS {
        let table = generate_table(&mut random);
        host.write_file("/run/random.nft", &table);
        site.shell.run("nft -f /run/random.nft; cnm repair");

        let status = site.shell.status();
        let is_cut_off = [Probe::Out4, Probe::Out6].iter().any(|probe| status.probes[probe]["state"] == "closed");
        assert_eq!(status.is_success, !is_cut_off, "{status}\n{table}");
        thread::scope(|scope| {
            for connection in &CONNECTIONS {
                scope.spawn(|| assert_agreement(&site, &status, *connection, &table));
            }
        });
        host.run("nft delete table inet lottery");
    }
}

fn assert_agreement(site: &Site<'_>, status: &Status, (arguments, probe): (&str, Option<Probe>), table: &str) {
    let connection = site.connection(arguments);
    let report = site.shell.trace(&connection.command);
    let cause = &report["cause"];
    let context = format!("{arguments}: {report}\n{status}\n{table}");
    if cause.is_null() {
        eventually(&context, || connection.open());
    } else {
        assert!(connection.open().is_err(), "{context}");
        assert_eq!(cause["rule"]["table"], "inet lottery", "{context}");
    }

    let Some(probe) = probe else { return };
    // The probe of a published port does not reach the container, so it has no reply.
    let is_unprobed = cause["reply"] == true && ![Probe::Out4, Probe::Out6].contains(&probe);
    if cause.is_null() || is_unprobed {
        assert_eq!(status.probes[&probe]["state"], "open", "{context}");
    } else {
        assert_eq!(status.probes[&probe]["state"], "closed", "{context}");
        assert_eq!(status.probes[&probe]["cause"]["rule"], cause["rule"], "{context}");
    }
}

/// Generates a table with three base chains, and a chain that they share.
fn generate_table(random: &mut Random) -> String {
    let rules = generate_rules(random, &["accept", "drop", "return"]);
    let mut chains = format!("chain shared {{\n{rules}}}\n");
    for number in 0..3 {
        let hook = random.choose(&HOOKS);
        let priority = random.choose(&PRIORITIES) + number;
        let policy = random.choose(&["accept", "accept", "accept", "accept", "drop"]);
        let reject = if hook.ends_with("routing") { "drop" } else { "reject" };
        let rules =
            generate_rules(random, &["accept", "drop", reject, "jump shared", "goto shared", "meta mark set 1"]);
        let header = format!("type filter hook {hook} priority {priority}; policy {policy}");
        chains += &format!("chain base{number} {{ {header}\n    {FIRST_RULES}\n{rules}}}\n");
    }
    format!("table inet lottery {{\n{chains}}}\n")
}

fn generate_rules(random: &mut Random, actions: &[&str]) -> String {
    let mut rules = String::new();
    for _ in 0..=random.below(4) {
        let parts = [&PATH_MATCHES[..], &PACKET_MATCHES, actions].map(|choices| random.choose(choices));
        rules += &format!("    {}\n", parts.join(" "));
    }
    rules
}
