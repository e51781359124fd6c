//! Marks the responses of a published port to its *direct clients*, which do not come through the host, but for example
//! through a VPN container. The rules are in the container's own network namespace.
//!
//! They remember these clients, and give their responses [`DIRECT_CLIENT_MARK`]. The kernel then routes a response
//! again.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::{Family, KernelError, Mac};
use nf_tables::definition::{Chain, set};
use nf_tables::private_table::{PrivateTable, Rewrite};
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{
    Element, Expression, Hook, HookPoint, Key, Operator, Rule, Selector, Set, SetOperation, Step, Table, TableFamily,
    Value, Verdict, intern,
};
use nix::libc::ARPHRD_ETHER;

use crate::response_sources::open;

/// The table in the container.
pub const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-clients" };
/// The mark of a response that must follow the container's own routes.
pub const DIRECT_CLIENT_MARK: u32 = 0x0100_0000;
/// How long a direct client is remembered. TCP's keep-alive probes come every two hours by default.
const TIMEOUT_SECONDS: u64 = 3 * 3600;
/// After the rules that correct a UDP response's source (-300).
const AFTER_SOURCES: Hook = Hook::route(HookPoint::Output, -290);

/// One of the container's addresses, with its ports that the host publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// The name of the container's interface.
    pub link: String,
    /// The address, with its subnet's prefix length.
    pub address: IpNet,
    /// The container's ports of all protocols.
    pub ports: BTreeSet<u16>,
    /// The sender of the frames that the host forwards. With `None`, no client on `link` counts as direct.
    pub gateway_mac: Option<Mac>,
}

/// Creates or restores the table in the calling thread's network namespace. Without `servers`, deletes it. Does nothing
/// if the kernel lacks nftables.
pub fn restore(servers: &[Server]) -> Result<(), KernelError> {
    match open(TABLE)? {
        Some((mut nft, _)) if !servers.is_empty() => describe(servers).restore(&mut nft, Rewrite::Damaged),
        Some((mut nft, table)) if table.exists() => nft.commit(&[Step::DeleteTable(TABLE)]),
        _ => Ok(()),
    }
}

/// Whether [`restore`] would change nothing.
pub fn are_intact(servers: &[Server]) -> Result<bool, KernelError> {
    let Some((mut nft, table)) = open(TABLE)? else { return Ok(true) };
    if servers.is_empty() { Ok(!table.exists()) } else { describe(servers).is_intact(&mut nft) }
}

fn describe(servers: &[Server]) -> PrivateTable {
    let mut sets = Vec::new();
    let mut elements = Vec::new();
    let mut request_rules = Vec::new();
    let mut response_rules = Vec::new();
    for server in servers {
        let (ports, clients) = define_sets(server);
        sets.extend([ports, clients]);
        for port in &server.ports {
            elements.push(Element { key: port.to_be_bytes().into(), ..Element::new(ports, Key::default()) });
        }
        request_rules.extend(describe_requests(server, ports, clients));
        response_rules.push(describe_responses(server.address.addr(), ports, clients));
    }

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook: Some(hook), rules };
    PrivateTable {
        table: TABLE,
        comment: "clients of published ports; made by cnm",
        sets,
        elements: Some(elements),
        chains: vec![
            chain("requests", Hook::filter(HookPoint::Prerouting, 0), request_rules),
            chain("responses", AFTER_SOURCES, response_rules),
        ],
        is_whole: true,
    }
}

fn describe_requests(server: &Server, ports: &'static Set, clients: &'static Set) -> [Rule; 2] {
    let address = server.address.addr();
    let family = Family::of(address);
    let saddr = Selector::saddr(family);
    let request = Rule::default().family(family).address(Selector::daddr(family), address.into(), Operator::Equal);
    let request = request.lookup(&[Selector::DPORT], ports);
    let mut from_host = request.clone().iifname(&server.link);
    // The comparison of rules sees only the comment.
    let mut sender = server.link.clone();
    if let Some(mac) = server.gateway_mac {
        from_host = from_host.is(Selector::IIFTYPE, ARPHRD_ETHER.to_ne_bytes()).is(Selector::ETHER_SADDR, mac.0);
        sender = mac.to_string();
    }

    let forget = from_host.change_set(SetOperation::Delete, &[saddr], clients).verdict(Verdict::Accept);

    // Both routing tables have the same route to a neighbour.
    let remember = request.address(saddr, server.address.trunc(), Operator::NotEqual).by_reverse_path();
    let remember = remember.change_set(SetOperation::Update, &[saddr], clients);
    [
        forget.comment(&format!("forget a client of {address} that comes from {sender}")),
        remember.comment(&format!("remember a direct client of {address}")),
    ]
}

fn describe_responses(address: IpAddr, ports: &'static Set, clients: &'static Set) -> Rule {
    let family = Family::of(address);
    let receiver = [Selector::daddr(family)];
    let response = Rule::default().family(family).address(Selector::saddr(family), address.into(), Operator::Equal);
    let response = response.lookup(&[Selector::SPORT], ports).lookup(&receiver, clients);
    let response = response.change_set(SetOperation::Update, &receiver, clients).is(Selector::MARK, [0; 4]);
    let mark = response.then([Expression::Immediate(DIRECT_CLIENT_MARK.to_ne_bytes().into()), Expression::SetMark]);
    mark.comment(&format!("mark a response of {address} to a direct client"))
}

/// Returns the sets with a server's ports, and with its direct clients.
fn define_sets(server: &Server) -> (&'static Set, &'static Set) {
    let (version, client): (_, &[DataType]) = if server.address.addr().is_ipv6() { (6, &[Ipv6]) } else { (4, &[Ipv4]) };
    let ports =
        intern(format!("all-ports{version}-of-{}", server.link), |name| Set { table: TABLE, ..set(name, &[Port]) });
    let clients = intern(format!("direct-clients{version}-of-{}", server.link), |name| Set {
        table: TABLE,
        value: Value::Timeout(TIMEOUT_SECONDS),
        ..set(name, client)
    });
    (ports, clients)
}
