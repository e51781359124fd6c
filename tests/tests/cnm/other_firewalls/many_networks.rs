//! What further networks add to the path of a packet.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::UdpSocket;
use std::ops::RangeInclusive;
use std::time::Duration;

use cnm_tests::{OUTSIDE, Sandbox, UPLINK};
use serde_json::Value;

use crate::repair::NEW_FIREWALL;
use crate::test_host::TestHost;

/// The chains that cannot look a network up, each with the number of its rules for a subnet. These rules must begin
/// with the comparison of a header field, which the kernel evaluates inline.
const LISTS: [(&str, u64); 4] = [("CNI-FORWARD", 2), ("CNM-INBOUND", 1), ("forward", 3), ("vxlan-overlays", 1)];
/// The options of the networks.
const KINDS: [&str; 2] =
    ["-o isolate=true -o icc=false -o allowTo=0.0.0.0/0,::/0 -o allowFrom=0.0.0.0/0,::/0", "-d overlay -o ingress"];
/// The counted packets are recognised by their length.
const PAYLOAD: [u8; 777] = [0; 777];
/// A request and its response, outgoing and incoming, with IPv4 and IPv6.
const PACKETS: u64 = 8;

/// Creates networks with one container each, and returns the containers. `cnm` runs a command line.
fn create_networks(host: &TestHost, numbers: RangeInclusive<u16>, options: &str, cnm: &dyn Fn(&str)) -> Vec<Sandbox> {
    let create = |number| {
        let subnets = format!("--ipv6 --subnet 10.{number}.0.0/16 --subnet fd00:{number}::/64");
        cnm(&format!("network create {subnets} {options} n{number}"));
        let container = host.sandbox(&format!("c{number}"));
        cnm(&format!("connect n{number} c{number} -p {}:80/udp", 8000 + number));
        container
    };
    numbers.map(create).collect()
}

fn list_rules(host: &TestHost) -> Vec<Value> {
    let ruleset: Value = serde_json::from_str(&host.run("nft --json list ruleset")).unwrap();
    ruleset["nftables"].as_array().unwrap().iter().filter_map(|object| object.get("rule")).cloned().collect()
}

fn exchange(client: &Sandbox, server: &Sandbox, address: (&str, u16)) {
    let client = client.enter(|| UdpSocket::bind("[::]:0")).unwrap();
    let server = server.enter(|| UdpSocket::bind("[::]:80")).unwrap();
    for socket in [&client, &server] {
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    }
    client.send_to(&PAYLOAD, address).unwrap();
    let (_, sender) = server.recv_from(&mut [0]).unwrap();
    server.send_to(&PAYLOAD, sender).unwrap();
    client.recv(&mut [0]).unwrap();
}

/// Numbers of rules, by the name of their chain.
type Counts = BTreeMap<String, u64>;

/// Counts the rules that the packets of the newest network pass, and those that exist.
fn count_rules(networks: u16, options: &str, firewall: &[&str]) -> (Counts, Counts) {
    let host = TestHost::new();
    let outside = host.outside();
    host.allow_accept_rules(&["inet filter"]);
    for command in firewall {
        host.run(command);
    }
    let cnm = |line: &str| drop(host.run_cnm(line).expect_success());
    let _others = create_networks(&host, 2..=networks, options, &cnm);
    let container = create_networks(&host, 1..=1, KINDS[0], &cnm).remove(0);

    // A counter before each rule also counts the packets that the rule does not match.
    let mut existing = Counts::new();
    let mut script = String::new();
    for rule in list_rules(&host) {
        let [family, table, chain] = ["family", "table", "chain"].map(|key| rule[key].as_str().unwrap());
        let is_list = table != "cnm-forwarding" && LISTS.iter().any(|(list, _)| *list == chain);
        if is_list && !rule.to_string().contains("CNI-ADMIN") {
            assert!(rule["expr"][0]["match"]["left"].to_string().contains("payload"), "{rule}");
        }
        let counter = format!("udp length {} counter comment passed", 8 + PAYLOAD.len());
        writeln!(script, "insert rule {family} {table} {chain} position {} {counter}", rule["handle"]).unwrap();
        *existing.entry(chain.to_owned()).or_default() += 1;
    }
    host.write_file("/run/counters", script);
    host.run("nft -f /run/counters");

    for (other_machine, own_host) in OUTSIDE.into_iter().zip(UPLINK) {
        exchange(&container, &outside, (other_machine, 80));
        exchange(&outside, &container, (own_host, 8001));
    }
    let mut passed = Counts::new();
    for rule in list_rules(&host).iter().filter(|rule| rule["comment"] == "passed") {
        let packets = rule["expr"][1]["counter"]["packets"].as_u64().unwrap();
        *passed.entry(rule["chain"].as_str().unwrap().to_owned()).or_default() += packets;
    }
    passed.retain(|_, count| *count > 0);
    (passed, existing)
}

fn assert_networks_are_looked_up(options: &str, firewall: &[&str]) {
    let (mut passed_of_2, mut existing_of_2) = count_rules(2, options, firewall);
    let (mut passed_of_20, existing_of_20) = count_rules(20, options, firewall);
    assert!(passed_of_2["firewall-forward"] >= PACKETS, "{passed_of_2:?}");

    // With two networks, the marking rules are still a list.
    let [marking_of_2, marking_of_20] = [&mut passed_of_2, &mut passed_of_20].map(|passed| {
        let all: u64 = passed.values().sum();
        passed.retain(|chain, _| !chain.starts_with("mark-responses"));
        all - passed.values().sum::<u64>()
    });
    assert!(marking_of_20 <= marking_of_2, "{marking_of_20} > {marking_of_2}");

    // An overlay with ingress has a second subnet in each family.
    let further_subnets = if options.contains("ingress") { 36 } else { 18 };
    for (chain, rules_of_subnet) in LISTS {
        let growth = passed_of_20.remove(chain).unwrap_or(0) - passed_of_2.remove(chain).unwrap_or(0);
        // A table of the family `inet` has the subnets of both families.
        let families = if chain == "forward" { 2 } else { 1 };
        assert!(growth <= PACKETS * further_subnets * families * rules_of_subnet, "{chain}: {growth}");
        existing_of_2.remove(chain);
    }
    assert_eq!(passed_of_2, passed_of_20);

    // Other packets, such as DNS queries and VXLAN, pass other chains. None of them may grow.
    for (chain, count) in existing_of_2 {
        assert!(existing_of_20[&chain] <= count, "{chain}");
    }
}

#[test]
fn a_packet_passes_no_chain_of_another_network() {
    assert_networks_are_looked_up(KINDS[0], &[]);
}

#[test]
fn a_packet_passes_no_chain_of_an_overlay() {
    assert_networks_are_looked_up(KINDS[1], &[]);
}

#[test]
fn a_packet_passes_no_chain_of_another_network_in_other_firewalls() {
    assert_networks_are_looked_up("", &["iptables -P FORWARD DROP", "ip6tables -P FORWARD DROP", NEW_FIREWALL]);
}

#[test]
fn the_map_of_the_marking_rules_is_repaired_and_goes_with_the_last_network() {
    let host = TestHost::new();
    let _outside = host.outside();
    let containers = create_networks(&host, 1..=9, "--disable-dns", &|line| drop(host.cnm(line)));
    let table = host.run("nft list table inet cnm");
    let chain = table.split_whitespace().find(|word| word.starts_with("mark-responses4-")).unwrap();
    let intact = host.ruleset();
    let flush_own_chain = format!("flush chain inet cnm {}", chain.trim_end_matches(','));
    for damage in ["flush chain inet cnm mark-responses", "flush map inet cnm mark_responses6", &flush_own_chain] {
        host.run(&format!("nft {damage}"));
        assert_ne!(host.ruleset(), intact, "{damage}");
        host.cnm("repair");
        assert_eq!(host.ruleset(), intact, "{damage}");
    }

    host.run("iptables -P FORWARD DROP");
    host.run("ip6tables -P FORWARD DROP");
    for (number, container) in (1..).zip(&containers) {
        OUTSIDE.into_iter().for_each(|address| container.assert_reaches(address));
        host.cnm(&format!("disconnect n{number} c{number}"));
    }
    let table = host.run("nft list table inet cnm");
    assert!(!table.contains("responses4") && !table.contains("responses6"), "{table}");
}
