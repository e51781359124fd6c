//! An Internet with names, for networks whose `allowTo` has some of them.

mod scenario;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use simple_dns::rdata::{CNAME, MX, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, ResourceRecord, TYPE};

pub use self::scenario::{Engine, assert_names_work};
use super::allow_lists::{Surroundings, assert_open, assert_refused};
use crate::dns_messages::UpstreamServer;
use crate::{Host, Namespace};

/// The address of container DNS.
pub const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// Makes the router the host's DNS server, and gives it all of 198.51.100.0/24. A name's first label decides: `h7` has
/// 198.51.100.7, and `store7` has 2,000 addresses from 2001:db8:7007::1.
#[must_use]
pub fn start_internet(host: &Host, around: &Surroundings) -> UpstreamServer {
    host.write_file("/etc/resolv.conf", "nameserver 10.1.2.1\n");
    around.lan.router.run("ip route add local 198.51.100.0/24 dev lo");
    UpstreamServer::with_zone(&around.lan.router, "10.1.2.1", Some(fill_response))
}

fn addresses_of(label: &str) -> Vec<IpAddr> {
    let public = |number: u8| IpAddr::from([198, 51, 100, number]);
    if let Some(Ok(number)) = label.strip_prefix("store").map(str::parse::<u16>) {
        return (1..=2000).map(|last| Ipv6Addr::new(0x2001, 0xdb8, 0x7000 + number, 0, 0, 0, 0, last).into()).collect();
    }
    let texts = match label {
        "code" => "198.51.100.2 2001:db8:51::2",
        "private" => "10.50.0.1",
        "vpn" => "100.64.0.1",
        "link" => "169.254.7.7",
        "self" => "203.0.113.10",
        "station" => "2001:db8:7::20",
        "pool" => return (200..250).map(public).collect(),
        _ => return vec![public(label.trim_start_matches('h').parse().unwrap_or(99))],
    };
    texts.split(' ').filter_map(|text| text.parse().ok()).collect()
}

fn fill_response(response: &mut Packet<'_>) {
    let record = |name: &str, data| ResourceRecord::new(Name::new_unchecked(name).into_owned(), CLASS::IN, 0, data);
    let kind = response.questions[0].qtype;
    let mut name = response.questions[0].qname.to_string().to_ascii_lowercase();
    response.set_flags(PacketFlag::RECURSION_AVAILABLE);
    if name.starts_with("alias.") {
        for target in ["front.cdn.test", "h3.cdn.test"] {
            response.answers.push(record(&name, RData::CNAME(CNAME(Name::new_unchecked(target)))));
            name = target.into();
        }
    }

    let addresses = addresses_of(name.split('.').next().unwrap_or_default()).into_iter().map(|address| match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    });
    let mail = RData::MX(MX { preference: 1, exchange: Name::new_unchecked("mail.test") });
    let is_wanted = |data: &RData<'_>| kind == data.type_code().into() || kind == TYPE::HTTPS.into();
    response.answers.extend(addresses.chain([mail]).filter(is_wanted).map(|data| record(&name, data)));
    response.additional_records.push(record("ns.test", RData::A(Ipv4Addr::new(198, 51, 100, 98).into())));
}

/// Resolves `NAME:PORT`, and returns all its addresses with that port.
#[track_caller]
fn resolve(client: &Namespace, server: &str) -> Vec<String> {
    let (name, port) = server.split_once(':').expect("a port");
    let addresses = client.resolve_patiently((RESOLVER, 53), name).expect("a response");
    assert!(!addresses.is_empty(), "{name} does not resolve");
    addresses.into_iter().map(|address| SocketAddr::new(address, port.parse().expect("a port")).to_string()).collect()
}

/// Checks that each `NAME:PORT` resolves, and is open at once at all its addresses.
#[track_caller]
pub fn assert_names_open(client: &Namespace, servers: &[&str]) {
    for server in servers {
        assert_open(client, &Vec::from_iter(resolve(client, server).iter().map(String::as_str)));
    }
}

/// Checks that each `NAME:PORT` resolves, but is refused at all its addresses.
#[track_caller]
pub fn assert_names_refused(client: &Namespace, servers: &[&str]) {
    for server in servers {
        assert_refused(client, &Vec::from_iter(resolve(client, server).iter().map(String::as_str)));
    }
}
