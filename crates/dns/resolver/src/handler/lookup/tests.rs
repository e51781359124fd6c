use std::net::{Ipv4Addr, Ipv6Addr};

use simple_dns::Packet;
use simple_dns::rdata::RData;

use super::*;
use crate::message::Transport;

const MX: u16 = 15;
/// A record type for private use (RFC 6895).
const UNKNOWN: u16 = 0xff42;

fn network(name: &str, lines: &str) -> Rc<NetworkIndex> {
    let mut network = NetworkIndex::new(name);
    network.domain = Some("dns.podman".to_owned());
    network.replace_containers("", lines);
    Rc::new(network)
}

fn shop() -> Rc<NetworkIndex> {
    network(
        "shop",
        "c0ffee 10.1.0.2 fd00::2 web,mail,mail.example.com,web.dns.podman,a9bcd915bbe82469\n\
         @192.0.2.2/cafe 10.1.2.2  web,db\n@192.0.2.3/cafe 10.1.2.2  web,db\n",
    )
}

/// The records of the response with spaces between them, its error, or the kind of forwarding.
fn ask(networks: &[Rc<NetworkIndex>], name: &str, kind: u16) -> String {
    let labels = name.split_terminator('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
    let question: Vec<u8> = labels.chain([0]).chain(kind.to_be_bytes()).chain([0, 1]).collect();
    let query = Query::parse(&[&b"id\x01\0\0\x01\0\0\0\0\0\0"[..], &question].concat(), Transport::Udp).unwrap();
    let response = match look_up(&query, networks, Sender::AtGateway([10, 1, 0, 2].into())) {
        Lookup::NoName => return "NXDOMAIN".to_owned(),
        Lookup::Response(response) if Rcode::of(&response) == Rcode::NXDOMAIN => return "NXDOMAIN".to_owned(),
        Lookup::Response(response) if response[3..8] == [0x80, 0, 1, 0, 0] => return String::new(),
        Lookup::Response(response) => response,
        other => return format!("{other:?}"),
    };
    let packet = Packet::parse(&response).unwrap();
    assert!(packet.answers.iter().all(|record| record.ttl == 0 && record.name == packet.questions[0].qname));
    let records = packet.answers.iter().map(|record| match &record.rdata {
        RData::A(record) => Ipv4Addr::from(record.address).to_string(),
        RData::AAAA(record) => Ipv6Addr::from(record.address).to_string(),
        RData::PTR(record) => record.0.to_string(),
        other => panic!("{other:?}"),
    });
    records.collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_lookups(cases: &[(&str, u16, &str)]) {
    for (name, kind, expected) in cases {
        assert_eq!(ask(&[shop()], name, *kind), *expected, "{name}, type {kind}");
    }
}

#[test]
fn the_container_on_this_host_is_first_and_no_address_is_repeated() {
    assert_lookups(&[("web", A, "10.1.0.2 10.1.2.2"), ("WEB.shop", A, "10.1.0.2 10.1.2.2"), ("web", AAAA, "fd00::2")]);
    assert_eq!(ask(&[shop()], "web", ANY).split(' ').count(), 3);
}

#[test]
fn nearer_hosts_are_first_and_those_within_2_ms_take_turns() {
    let line = |(host, micros): (u8, u32)| format!("@192.0.2.{host}/cafe+{micros} 10.1.{host}.2  db\n");
    let networks = [network("shop", &[(2, 80_000), (3, 11_900), (4, 10_000), (5, 12_500), (6, 0)].map(line).concat())];
    let orders: std::collections::BTreeSet<String> = (0..100).map(|_| ask(&networks, "db", A)).collect();
    let expected = ["10.1.6.2 10.1.3.2 10.1.4.2 10.1.5.2 10.1.2.2", "10.1.6.2 10.1.4.2 10.1.3.2 10.1.5.2 10.1.2.2"];
    assert_eq!(Vec::from_iter(orders), expected);
}

#[test]
fn a_name_without_such_records_has_an_empty_response() {
    assert_lookups(&[("db", AAAA, ""), ("web", MX, ""), ("web.shop", MX, ""), ("web.dns.podman", UNKNOWN, "")]);
}

#[test]
fn tasks_lists_the_containers_of_all_hosts() {
    assert_lookups(&[
        ("tasks.web", A, "10.1.0.2 10.1.2.2"),
        ("Tasks.web.shop", A, "10.1.0.2 10.1.2.2"),
        ("tasks.web.dns.podman", A, "10.1.0.2"),
        ("tasks.web", MX, ""),
        ("tasks.other", A, "Unknown"),
        ("tasks.tasks.web", A, "Unknown"),
        ("tasks.mail.example.com", A, "Unknown"),
    ]);
}

#[test]
fn an_alias_is_one_name() {
    assert_lookups(&[
        ("mail.example.com", A, "10.1.0.2"),
        ("mail.example.com", MX, "OtherRecords"),
        ("mail.example.com", UNKNOWN, "OtherRecords"),
        ("www.example.com", A, "Unknown"),
        ("x.mail.example.com", A, "Unknown"),
        ("example.com", A, "Unknown"),
    ]);
}

#[test]
fn only_names_in_the_domain_of_the_network_do_not_exist() {
    assert_lookups(&[("x.dns.podman", A, "NXDOMAIN"), ("x.web.dns.podman", MX, "NXDOMAIN")]);
    assert_lookups(&[("dns.podman", A, "OtherRecords")]);
    for name in ["xdns.podman", "x.podman", "other", "other.shop", ""] {
        assert_lookups(&[(name, A, "Unknown")]);
    }
}

#[test]
fn an_address_has_one_name() {
    let v6 = format!("2.{}0.0.d.f.ip6.arpa", "0.".repeat(27));
    let v4 = "2.0.1.10.in-addr.arpa";
    assert_lookups(&[(v4, PTR, "web.shop"), (&v6, PTR, "web.shop"), (v4, MX, "")]);
    for name in ["9.0.1.10.in-addr.arpa", "x.in-addr.arpa", "1.2.ip6.arpa"] {
        assert_lookups(&[(name, PTR, "Unknown")]);
    }
}

#[test]
fn a_name_in_two_networks_has_the_addresses_of_the_first() {
    let networks = [network("back", "beef 10.2.0.2  web,tag\n"), shop()];
    assert_eq!([ask(&networks, "web", A), ask(&networks, "web", AAAA)], ["10.2.0.2", ""]);
    assert_eq!([ask(&networks, "web.shop", AAAA), ask(&networks, "db", A)], ["fd00::2", "10.1.2.2"]);
}

#[test]
fn each_of_many_addresses_is_sometimes_in_a_truncated_response() {
    let lines: String = (0..100).map(|number| format!("@192.0.2.2/c{number} 10.1.3.{number}  app\n")).collect();
    let networks = [network("shop", &lines)];
    // An address is missing in all responses with a probability of 0.7 ^ 200.
    let responses: Vec<String> = (0..200).map(|_| ask(&networks, "app", A)).collect();
    let addresses: std::collections::BTreeSet<&str> = responses.iter().flat_map(|text| text.split(' ')).collect();
    assert_eq!(addresses.len(), 100);
}

#[test]
fn a_client_with_prefer_local_gets_only_this_hosts_containers_if_there_are_any() {
    let servers = "d1!starting 10.1.0.3  db,0000000000000003\nd2!unhealthy 10.1.0.4  db,0000000000000004\n\
                   @192.0.2.2/d3 10.1.2.2  db,cache,queue\n";
    let client = |suffix| format!("c0ffee{suffix} 10.1.0.2  app,0000000000000002\n");
    let other = network("other", &(client("!preferLocal") + "q1 10.2.0.3  queue,0000000000000005\n"));

    let preferring = [network("shop", &(client("!preferLocal!drained") + servers)), Rc::clone(&other)];
    for (name, expected) in [("db", "10.1.0.3"), ("db.shop", "10.1.0.3"), ("cache", "10.1.2.2"), ("queue", "10.2.0.3")]
    {
        assert_eq!(ask(&preferring, name, A), expected, "{name}");
    }
    assert_eq!(ask(&preferring, "tasks.db", A).split(' ').count(), 3);

    let beside_preferring = client("") + servers + "e1!preferLocal 10.1.0.9  e,0000000000000009\n";
    assert_eq!(ask(&[network("shop", &beside_preferring), other], "db", A), "10.1.2.2");
}
