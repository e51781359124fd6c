//! Compares the DNS responses in a container of Docker's own bridge network with the responses in cnm's bridge network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::thread;

use cnm_runtime_tests::Docker;
use cnm_tests::dns_messages::{TRANSPORTS, Transport, UpstreamServer, exchange, query};
use cnm_tests::{Host, Root, Sandbox};
use simple_dns::rdata::RData;
use simple_dns::{Packet, PacketFlag, RCODE, TYPE};

use Expected::{Different, Same};

const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// The host's upstream servers. Nobody listens at the first one.
const UPSTREAM: [&str; 3] = ["127.0.0.52", "127.0.0.53", "127.0.0.54"];
/// The containers of both networks: the last byte of the address, the name and the aliases. The first container sends
/// the queries.
const CONTAINERS: [(u8, &str, &[&str]); 3] =
    [(10, "client", &[]), (11, "web", &["pool", "mail.example.com"]), (12, "MixedCase", &["pool", "under_score"])];

/// The responses to a query, as [`describe`] writes them.
enum Expected {
    Same(&'static str),
    Different { docker: &'static str, cnm: &'static str, reason: &'static str },
}

/// A name, a type, and the responses. `REVERSE4` and `REVERSE6` are the reverse names of `web`.
type Case = (&'static str, TYPE, Expected);

const NAMES: &[Case] = &[
    ("web", TYPE::A, Same("v4:11")),
    ("web", TYPE::AAAA, Same("v6:11")),
    ("web.shop", TYPE::A, Same("v4:11")),
    ("pool", TYPE::A, Same("v4:11 v4:12")),
    ("under_score", TYPE::A, Same("v4:12")),
    ("WEB", TYPE::A, Same("v4:11")),
    ("mixedcase", TYPE::A, Same("v4:12")),
    ("MixedCase", TYPE::A, Same("v4:12")),
    ("mail.example.com", TYPE::A, Same("v4:11")),
    ("www.example.com", TYPE::A, Same("upstream")),
    ("below.mail.example.com", TYPE::A, Same("upstream")),
    ("WwW.eXaMpLe.CoM", TYPE::A, Same("upstream")),
    ("unknown", TYPE::A, Same("upstream")),
    ("unknown.shop", TYPE::A, Same("upstream")),
    ("nxdomain.example.com", TYPE::A, Same("NameError")),
    ("REVERSE4", TYPE::PTR, Same("web.shop")),
    ("REVERSE6", TYPE::PTR, Same("web.shop")),
    ("9.2.0.192.in-addr.arpa", TYPE::PTR, Same("upstream")),
    ("web", TYPE::MX, Same("")),
    ("example.com", TYPE::MX, Same("upstream")),
    ("mail.example.com", TYPE::TXT, Same("upstream")),
    ("_http._tcp.web", TYPE::SRV, Same("upstream")),
    (
        "mail.example.com",
        TYPE::MX,
        Different { docker: "", cnm: "upstream", reason: "an alias with a dot may be a public name that gets mail" },
    ),
    (
        "web",
        TYPE::TXT,
        Different { docker: "upstream", cnm: "", reason: "upstream servers would say that the name does not exist" },
    ),
    ("REVERSE4", TYPE::TXT, Different { docker: "upstream", cnm: "", reason: "the same for the name of an address" }),
    (
        "WEB.SHOP",
        TYPE::A,
        Different { docker: "upstream", cnm: "v4:11", reason: "the name of the network is case-insensitive, too" },
    ),
    (
        "web.dns.podman",
        TYPE::A,
        Different { docker: "upstream", cnm: "v4:11", reason: "the network has a domainName, like those of podman" },
    ),
    (
        "unknown.dns.podman",
        TYPE::A,
        Different { docker: "upstream", cnm: "NameError", reason: "the resolver is authoritative for the domainName" },
    ),
    (
        "tasks.pool",
        TYPE::A,
        Different { docker: "upstream", cnm: "v4:11 v4:12", reason: "Docker has these names only in a Swarm" },
    ),
];

/// See [`UpstreamServer`] for what the names do.
const FAILING_SERVERS: &[Case] = &[
    ("late.example.com", TYPE::A, Same("upstream")),
    ("silent53.example.com", TYPE::A, Same("upstream")),
    ("refused53.example.com", TYPE::A, Same("upstream")),
    ("servfail53.example.com", TYPE::A, Same("upstream")),
    ("silent.example.com", TYPE::A, Same("ServerFailure")),
    ("servfail.example.com", TYPE::A, Same("ServerFailure")),
    (
        "refused.example.com",
        TYPE::A,
        Different { docker: "ServerFailure", cnm: "Refused", reason: "the client gets the reason of the last server" },
    ),
];

/// A container that sends queries, and the subnets of its network: 10.`number`.0.0/24 and fd00:`number`::/64.
struct Client {
    sandbox: Sandbox,
    number: u8,
}

#[test]
fn responses_differ_from_dockers_responses_only_as_listed() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    docker.write_file("/etc/resolv.conf", UPSTREAM.map(|server| format!("nameserver {server}\n")).concat());
    let _servers = [UPSTREAM[1], UPSTREAM[2]].map(|address| UpstreamServer::start(&docker, address));
    let mut of_docker = start_docker_containers(&docker);
    let mut of_cnm = start_cnm_containers(&docker);
    let clients =
        [Client { sandbox: of_docker.remove(0), number: 71 }, Client { sandbox: of_cnm.remove(0), number: 72 }];

    let mut unlisted = Vec::new();
    for transport in TRANSPORTS {
        unlisted.extend(NAMES.iter().filter_map(|case| compare(&clients, case, transport)));
    }
    // Run the cases in parallel, because each waits for seconds.
    thread::scope(|scope| {
        let cases = TRANSPORTS.into_iter().flat_map(|by| FAILING_SERVERS.iter().map(move |case| (case, by)));
        let clients = &clients;
        let threads: Vec<_> = cases.map(|(case, by)| scope.spawn(move || compare(clients, case, by))).collect();
        unlisted.extend(threads.into_iter().filter_map(|thread| thread.join().expect("both respond")));
    });
    assert!(unlisted.is_empty(), "{}", unlisted.join("\n"));

    // For container names, Docker and cnm differ in the TTL and in the authoritative flag.
    let header = |client: &Client| {
        let response = client.ask("web", TYPE::A, Transport::Udp);
        let packet = Packet::parse(&response).expect("a valid response");
        (packet.answers[0].ttl, packet.has_flags(PacketFlag::AUTHORITATIVE_ANSWER))
    };
    assert_eq!(header(&clients[0]), (600, false));
    assert_eq!(header(&clients[1]), (0, true), "no cache may keep a container that has ended; the names are its own");
}

fn start_docker_containers(docker: &Docker) -> Vec<Sandbox> {
    docker.command("network create --subnet 10.71.0.0/24 --ipv6 --subnet fd00:71::/64 shop");
    let start = |(last, name, aliases): (u8, &str, &[&str])| {
        let aliases: String = aliases.iter().map(|alias| format!(" --network-alias {alias}")).collect();
        docker.run_container(name, &format!("--network shop --ip 10.71.0.{last} --ip6 fd00:71::{last:x}{aliases}"))
    };
    CONTAINERS.map(start).into()
}

fn start_cnm_containers(docker: &Docker) -> Vec<Sandbox> {
    docker.cnm("create --subnet 10.72.0.0/24 --ipv6 --subnet fd00:72::/64 shop");
    let start = |(last, name, aliases): (u8, &str, &[&str])| {
        let sandbox = docker.sandbox(&format!("cnm{last}"));
        let aliases: String = aliases.iter().map(|alias| format!(" --alias {alias}")).collect();
        let options = format!("--args IgnoreUnknown=1;K8S_POD_NAME={name} --ip 10.72.0.{last} --ip6 fd00:72::{last:x}");
        docker.cnm(&format!("connect shop cnm{last} {options}{aliases}"));
        sandbox
    };
    CONTAINERS.map(start).into()
}

/// Asks in both containers. Returns a line if the responses are not as expected.
fn compare(clients: &[Client; 2], (name, kind, expected): &Case, transport: Transport) -> Option<String> {
    let responses = thread::scope(|scope| {
        let threads = clients.each_ref().map(|client| scope.spawn(|| describe(&client.ask(name, *kind, transport))));
        threads.map(|thread| thread.join().expect("a response"))
    });
    let (listed, reason) = match expected {
        Same(response) => ([*response; 2], "the same"),
        Different { docker, cnm, reason } => ([*docker, *cnm], *reason),
    };
    (responses != listed)
        .then(|| format!("{name} {kind:?} {transport:?}: Docker and cnm: {responses:?}, not {listed:?} ({reason})"))
}

impl Client {
    /// Returns the response, which must repeat the id and the question, with the case of its letters.
    fn ask(&self, name: &str, kind: TYPE, transport: Transport) -> Vec<u8> {
        let name = match name {
            "REVERSE4" => format!("11.0.{}.10.in-addr.arpa", self.number),
            "REVERSE6" => {
                let digits = format!("fd0000{}{:024x}", self.number, 11);
                digits.chars().rev().map(|digit| format!("{digit}.")).collect::<String>() + "ip6.arpa"
            }
            name => name.to_owned(),
        };
        let query = query(&name, kind);
        let response = exchange(&self.sandbox, RESOLVER, transport, &query).expect("a response");
        assert!(response[..2] == query[..2] && response[12..].starts_with(&query[12..]), "{name}: {response:?}");
        response
    }
}

/// Returns the error of a response, or its sorted records: `v4:11` for a container's address, `upstream` for what an
/// upstream server has sent, or a name.
fn describe(response: &[u8]) -> String {
    let packet = Packet::parse(response).expect("a valid response");
    if packet.rcode() != RCODE::NoError {
        return format!("{:?}", packet.rcode());
    }
    let describe_record = |data: &RData<'_>| match data {
        RData::A(record) if Ipv4Addr::from(record.address).is_loopback() => "upstream".to_owned(),
        RData::MX(_) => "upstream".to_owned(),
        RData::A(record) => format!("v4:{}", Ipv4Addr::from(record.address).octets()[3]),
        RData::AAAA(record) => format!("v6:{}", Ipv6Addr::from(record.address).octets()[15]),
        RData::PTR(name) => name.0.to_string(),
        other => format!("{other:?}"),
    };
    let mut records: Vec<String> = packet.answers.iter().map(|record| describe_record(&record.rdata)).collect();
    records.sort();
    records.join(" ")
}
