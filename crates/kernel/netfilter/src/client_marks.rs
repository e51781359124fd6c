//! Marks the responses of a published port to its *direct clients*, which do not come through the host, but for example
//! through a VPN container. The rules are in the container's own network namespace.
//!
//! They remember these clients, and give their responses [`DIRECT_CLIENT_MARK`]. The kernel then routes a response
//! again.
//!
//! All other IPv4 responses get [`RESPONSE_MARK`], and so do the TCP requests, whose sockets inherit it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use model::{Family, KernelError, Mac, Protocol};
use nf_tables::definition::{Chain, set};
use nf_tables::private_table::{PrivateTable, Rewrite};
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{
    Element, Expression, Hook, HookPoint, Key, Operator, Request, Rule, Selector, Set, SetOperation, Step, Table,
    TableFamily, Value, Verdict, intern,
};
use nix::libc::ARPHRD_ETHER;

use crate::errors::open_nftables;
use crate::response_sources::is_supported;

/// The table in the container.
pub const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-clients" };
/// The mark of a response that must follow the container's own routes.
pub const DIRECT_CLIENT_MARK: u32 = 0x0100_0000;
/// The mark of a response that takes the routes without a locked MTU.
pub const RESPONSE_MARK: u32 = 0x0200_0000;
/// How long a direct client is remembered. TCP's keep-alive probes come every two hours by default.
const TIMEOUT_SECONDS: u64 = 3 * 3600;
/// After the rules that correct a UDP response's source (-300).
const AFTER_SOURCES: Hook = Hook::route(HookPoint::Output, -290);
/// After the container's own rules, so that only the sockets see the marks of this chain.
const BEFORE_SOCKETS: Hook = Hook::filter(HookPoint::Input, 1000);
const SOCKETS_CHAIN: &str = "sockets";
/// The ICMP type "destination unreachable", which includes "fragmentation needed".
const ICMP_UNREACHABLE: u8 = 3;

/// One of the container's addresses, with its ports that the host publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// The name of the container's interface.
    pub link: String,
    /// The address, with its subnet's prefix length.
    pub address: IpNet,
    /// The container's ports of all protocols.
    pub ports: BTreeSet<u16>,
    /// Whether one of the ports is a TCP port.
    pub has_tcp_ports: bool,
    /// The sender of the frames that the host forwards. With `None`, no client on `link` counts as direct.
    pub gateway_mac: Option<Mac>,
    /// The gateway of the routes for [`RESPONSE_MARK`]. `None` if the address has no such routes.
    pub unlocked_gateway: Option<IpAddr>,
}

impl Server {
    /// Whether the server's TCP requests get [`RESPONSE_MARK`].
    #[must_use]
    pub const fn marks_sockets(&self) -> bool {
        self.has_tcp_ports && self.unlocked_gateway.is_some()
    }
}

/// Whether the calling thread's network namespace has the rules that mark TCP requests.
pub fn are_sockets_marked() -> Result<bool, KernelError> {
    let Some((mut nft, _)) = open_nftables(Request::Table(TABLE))? else { return Ok(false) };
    Ok(nft.ask(&[Request::Chain(TABLE, SOCKETS_CHAIN)])?.replies[0].exists())
}

/// Creates or restores the table in the calling thread's network namespace. Without `servers`, deletes it. Does nothing
/// if the kernel lacks nftables.
pub fn restore(servers: &[Server]) -> Result<(), KernelError> {
    match open_nftables(Request::Table(TABLE))? {
        Some((mut nft, _)) if !servers.is_empty() => describe(servers)?.restore(&mut nft, Rewrite::Damaged),
        Some((mut nft, table)) if table.exists() => nft.commit(&[Step::DeleteTable(TABLE)]),
        _ => Ok(()),
    }
}

/// Whether [`restore`] would change nothing.
pub fn are_intact(servers: &[Server]) -> Result<bool, KernelError> {
    let Some((mut nft, table)) = open_nftables(Request::Table(TABLE))? else { return Ok(true) };
    if servers.is_empty() { Ok(!table.exists()) } else { describe(servers)?.is_intact(&mut nft) }
}

fn describe(servers: &[Server]) -> Result<PrivateTable, KernelError> {
    let can_rewrite = servers.iter().any(Server::marks_sockets) && is_supported()?;
    let mut sets = Vec::new();
    let mut elements = Vec::new();
    let mut request_rules = Vec::new();
    let mut response_rules = Vec::new();
    let mut socket_rules = Vec::new();
    for server in servers {
        let (ports, clients) = define_sets(server);
        sets.extend([ports, clients]);
        for port in &server.ports {
            elements.push(Element { key: port.to_be_bytes().into(), ..Element::new(ports, Key::default()) });
        }
        request_rules.extend(describe_requests(server, ports, clients));
        response_rules.push(describe_responses(server.address.addr(), ports, clients));

        let Some(gateway) = server.unlocked_gateway else { continue };
        let address = server.address.addr();
        let response = from_ports(address, ports).is(Selector::MARK, [0; 4]);
        response_rules
            .push(set_mark(response, RESPONSE_MARK).comment(&format!("mark any other response of {address}")));
        if server.marks_sockets() {
            let request = Rule::default().daddr(address.into()).syn().lookup(&[Selector::DPORT], ports);
            let mark = set_mark(request, RESPONSE_MARK).verdict(Verdict::Accept);
            socket_rules.push(mark.comment(&format!("mark a new socket of {address}")));
            if can_rewrite {
                request_rules.insert(0, describe_icmp_errors(server, gateway));
            }
        }
    }

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook: Some(hook), rules };
    let mut chains = vec![
        chain("requests", Hook::filter(HookPoint::Prerouting, 0), request_rules),
        chain("responses", AFTER_SOURCES, response_rules),
    ];
    if !socket_rules.is_empty() {
        // A transparent proxy marks its requests. With that mark, its responses would be routed back to itself.
        let other = Rule::default().l4proto(Protocol::Tcp.number()).differs(Selector::MARK, [0; 4]);
        socket_rules.push(set_mark(other, 0).comment("let no other socket inherit a mark"));
        chains.push(chain(SOCKETS_CHAIN, BEFORE_SOCKETS, socket_rules));
    }
    let comment = "clients of published ports; made by cnm";
    Ok(PrivateTable { table: TABLE, comment, sets, elements: Some(elements), chains, is_whole: true })
}

/// Returns the rule that lets path MTU discovery work with `rp_filter=1`, which drops the ICMP errors of a router that
/// the container would reach through another interface.
fn describe_icmp_errors(server: &Server, gateway: IpAddr) -> Rule {
    let address = server.address.addr();
    let error = Rule::default().iifname(&server.link).daddr(address.into()).icmp(Family::V4);
    let error = error.is(Selector::ICMP_TYPE, [ICMP_UNREACHABLE]).not_by_reverse_path();
    error
        .set_address(Selector::saddr(Family::V4), gateway)
        .comment(&format!("let ICMP errors for {address} come from {gateway}"))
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
    let receiver = [Selector::daddr(Family::of(address))];
    let response =
        from_ports(address, ports).lookup(&receiver, clients).change_set(SetOperation::Update, &receiver, clients);
    let other_marks = (!RESPONSE_MARK).to_ne_bytes().into();
    let response = response.compare_masked(Selector::MARK, other_marks, Operator::Equal, vec![0; 4]);
    set_mark(response, DIRECT_CLIENT_MARK).comment(&format!("mark a response of {address} to a direct client"))
}

fn from_ports(address: IpAddr, ports: &'static Set) -> Rule {
    let family = Family::of(address);
    let rule = Rule::default().family(family).address(Selector::saddr(family), address.into(), Operator::Equal);
    rule.lookup(&[Selector::SPORT], ports)
}

fn set_mark(rule: Rule, mark: u32) -> Rule {
    rule.then([Expression::Immediate(mark.to_ne_bytes().into()), Expression::SetMark])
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
