//! The library `simple-dns` builds the queries and parses the responses.

use std::net::IpAddr;

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, ResourceRecord, TYPE};

use super::{Invalid, Query, Rcode, Record, Transport, answer_addresses};

/// A query for the addresses of a name, with an OPT record if `udp_size` is set.
fn message(name: &str, udp_size: Option<u16>) -> Vec<u8> {
    let mut packet = Packet::new_query(0x1234);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new_unchecked(name), TYPE::A.into(), CLASS::IN.into(), false));
    *packet.opt_mut() =
        udp_size.map(|udp_packet_size| OPT { opt_codes: Vec::new(), udp_packet_size, version: 0, flags: 0 });
    packet.build_bytes_vec().unwrap()
}

fn parse(message: &[u8]) -> Query {
    Query::parse(message, Transport::Udp).unwrap()
}

#[track_caller]
fn rejection(message: &[u8]) -> Vec<u8> {
    let Err(Invalid::Rejected(response)) = Query::parse(message, Transport::Tcp) else { panic!("not rejected") };
    response
}

#[test]
fn a_response_repeats_the_id_and_the_case_of_the_name() {
    let query = parse(&message("Web.Shop", None));
    assert_eq!(query.name, "web.shop");
    let response = query.response(Rcode::SERVFAIL, &[]);
    let packet = Packet::parse(&response).unwrap();
    assert_eq!((packet.id(), packet.rcode()), (0x1234, RCODE::ServerFailure));
    assert_eq!(packet.questions[0].qname.to_string(), "Web.Shop");
    assert!(packet.has_flags(PacketFlag::RESPONSE | PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE));
}

#[test]
fn a_dot_inside_a_label_does_not_end_it() {
    let mut message = message("web-shop", None);
    message[16] = b'.';
    assert_eq!(parse(&message).name, "web?shop");
}

#[test]
fn responses_and_fragments_get_no_response() {
    let query = message("web", None);
    for message in [&parse(&query).response(Rcode::NOERROR, &[]), &query[..11], &[]] {
        assert_eq!(Query::parse(message, Transport::Udp).err(), Some(Invalid::NoQuery));
    }
}

#[test]
fn implausible_counts_sizes_and_names_are_format_errors() {
    let query = message("web", None);
    let with_byte = |at: usize, byte: u8| [&query[..at], &[byte], &query[at + 1..]].concat();
    let messages = [
        ("no question", with_byte(5, 0)),
        ("two questions", with_byte(5, 2)),
        ("an answer", with_byte(7, 1)),
        ("256 authorities", with_byte(8, 1)),
        ("three additional records", with_byte(11, 3)),
        ("too long", [query.clone(), vec![0; 20_000]].concat()),
        ("cut", query[..query.len() - 1].to_vec()),
        ("a pointer to itself", [&query[..12], b"\xc0\x0c\0\x01\0\x01", &[0; 300]].concat()),
        ("a long name", message(&["a"; 128].join("."), None)),
    ];
    for (what, message) in messages {
        assert_eq!(Packet::parse(&rejection(&message)).unwrap().rcode(), RCODE::FormatError, "{what}");
    }
    assert_eq!(parse(&message(&["a"; 127].join("."), None)).name.len(), 253);
}

#[test]
fn an_update_may_have_many_records_and_concerns_no_container() {
    let mut update = message("web", None);
    (update[2], update[9]) = (5 << 3, 20);
    assert!(!parse(&update).is_standard());
}

#[test]
fn an_unknown_version_of_edns_gets_badvers() {
    let mut query = message("web", Some(1232));
    let version = query.len() - 5;
    query[version] = 1;
    // The upper bits of the code, then the version that is supported.
    assert_eq!(rejection(&query)[version - 1..=version], [1, 0]);
}

#[test]
fn a_long_response_is_cut_to_what_the_query_accepts() {
    let records: Vec<Record<'_>> = (0..250).map(|number| Record::Address([10, 1, 3, number].into())).collect();
    let cases = [(None, 512), (Some(100), 512), (Some(700), 700), (Some(4096), 1232)];
    for (udp_size, limit) in cases {
        let message = message("app", udp_size);
        let response = parse(&message).response(Rcode::NOERROR, &records);
        let packet = Packet::parse(&response).unwrap();
        assert!(packet.has_flags(PacketFlag::TRUNCATION) && packet.opt().is_some() == udp_size.is_some());
        assert!((limit - 15..=limit).contains(&response.len()), "{} of {limit}", response.len());

        let response = Query::parse(&message, Transport::Tcp).unwrap().response(Rcode::NOERROR, &records);
        let packet = Packet::parse(&response).unwrap();
        assert_eq!((packet.answers.len(), packet.has_flags(PacketFlag::TRUNCATION)), (250, false));
    }
}

#[test]
fn only_the_response_to_the_forwarded_query_is_accepted() {
    let query = parse(&message("example.com", None));
    let response_to = |name: &str| parse(&parse(&message(name, None)).with_id(*b"id")).response(Rcode::NOERROR, &[]);
    let accepted = query.accept_response(*b"id", response_to("EXAMPLE.com")).unwrap();
    assert_eq!(accepted[..2], [0x12, 0x34]);
    assert!(query.accept_response(*b"id", b"id\x81\x05\0\0\0\0\0\0\0\0".to_vec()).is_some());

    assert_eq!(query.accept_response(*b"ID", response_to("example.com")), None);
    assert_eq!(query.accept_response(*b"id", response_to("example.org")), None);
    assert_eq!(query.accept_response(*b"id", query.with_id(*b"id")), None);
}

proptest::proptest! {
    #[test]
    fn the_addresses_of_a_response_are_read_up_to_where_it_is_cut(addresses: Vec<IpAddr>, cut in 0..200_usize) {
        let name = Name::new_unchecked("www.example");
        let record = |data| ResourceRecord::new(name.clone(), CLASS::IN, 0, data);
        let mut packet = Packet::new_reply(1);
        packet.questions.push(Question::new(name.clone(), TYPE::A.into(), CLASS::IN.into(), false));
        packet.answers.push(record(RData::CNAME(name.clone().into())));
        packet.answers.extend(addresses.iter().map(|address| match *address {
            IpAddr::V4(address) => record(RData::A(address.into())),
            IpAddr::V6(address) => record(RData::AAAA(address.into())),
        }));
        packet.additional_records = packet.answers.clone();
        for bytes in [packet.build_bytes_vec().unwrap(), packet.build_bytes_vec_compressed().unwrap()] {
            assert_eq!(answer_addresses(&bytes), addresses);
            assert!(addresses.starts_with(&answer_addresses(&bytes[..cut.min(bytes.len())])));
        }
    }
}
