//! The table that prepares the responses of published ports for their routing. It is in the container's own network
//! namespace, and has two jobs.
//!
//! **UDP sources.** A server that listens at all addresses lets the kernel choose the source of a response, by the route
//! to the client. If that route belongs to another network than the published port, the host cannot undo its DNAT. So
//! the rules remember which address each client has used, and write it into the response.
//!
//! **Direct clients** do not come through the host, but for example through a VPN container. The rules remember them,
//! and give their responses [`DIRECT_CLIENT_MARK`].
//!
//! After either change, the kernel routes the response again.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use model::{Family, KernelError, Mac, Protocol};
use nf_tables::definition::{Chain, set};
use nf_tables::private_table::{PrivateTable, Rewrite};
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{
    Element, Expression, Hook, HookPoint, Key, Nft, Operator, Reply, Request, Rule, Selector, Set, SetOperation, Step,
    Table, TableFamily, Value, Verdict, intern,
};
use nix::libc::{ARPHRD_ETHER, EPERM};

use crate::errors::NO_NFTABLES_ERRORS;

/// The table in the container.
pub const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-responses" };
/// The mark of a response that must follow the container's own routes.
pub const DIRECT_CLIENT_MARK: u32 = 0x0100_0000;
/// How long a UDP client is remembered, which is as long as the host tracks an idle UDP connection by default.
const UDP_CLIENT_SECONDS: u64 = 120;
/// How long a direct client is remembered. TCP's keep-alive probes come every two hours by default.
const DIRECT_CLIENT_SECONDS: u64 = 3 * 3600;
/// Before connection tracking (-200), which must see the response's final source.
const BEFORE_CONNTRACK: Hook = Hook::route(HookPoint::Output, -300);

/// One of the container's addresses, with its ports that the host publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResponseSource {
    /// The name of the container's interface.
    pub link: String,
    /// The address.
    pub address: IpAddr,
    /// The address's subnet.
    pub subnet: IpNet,
    /// The sender of the frames that the host forwards. With `None`, no client on `link` counts as direct.
    pub gateway_mac: Option<Mac>,
    /// The container's ports of all protocols.
    pub ports: BTreeSet<u16>,
    /// The container's UDP ports.
    pub udp_ports: BTreeSet<u16>,
}

/// Whether the table has the rules that rewrite the source of a UDP response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UdpSources {
    Rewritten,
    Unchanged,
}

/// Creates or restores the table in the calling thread's network namespace. Without `sources`, deletes it. Does nothing
/// if the kernel lacks nftables, and leaves out the UDP sources unless [`can_rewrite_sources`].
pub fn restore(sources: &[ResponseSource]) -> Result<(), KernelError> {
    let Some((mut nft, table)) = open()? else { return Ok(()) };
    if sources.is_empty() {
        return if table.exists() { nft.commit(&[Step::DeleteTable(TABLE)]) } else { Ok(()) };
    }
    match describe(sources, UdpSources::Rewritten).restore(&mut nft, Rewrite::Damaged) {
        Err(error) if error.errno == EPERM => {
            describe(sources, UdpSources::Unchanged).restore(&mut nft, Rewrite::Damaged)
        }
        restored => restored,
    }
}

/// Whether [`restore`] would change nothing.
pub fn is_intact(sources: &[ResponseSource]) -> Result<bool, KernelError> {
    let Some((mut nft, table)) = open()? else { return Ok(true) };
    if sources.is_empty() {
        return Ok(!table.exists());
    }
    Ok(describe(sources, UdpSources::Rewritten).is_intact(&mut nft)?
        || describe(sources, UdpSources::Unchanged).is_intact(&mut nft)? && !can_rewrite_sources()?)
}

/// Whether the kernel accepts a rule that rewrites a packet's source. It does not in a user namespace.
pub fn can_rewrite_sources() -> Result<bool, KernelError> {
    let Some((mut nft, _)) = open()? else { return Ok(false) };
    let rule = Rule::default().set_address(Selector::saddr(Family::V4), Ipv4Addr::LOCALHOST.into());
    let chain = Chain { table: TABLE, name: "sample".into(), hook: None, rules: vec![rule] };
    let table = PrivateTable { chains: vec![chain], is_whole: false, ..describe(&[], UdpSources::Unchanged) };
    let steps = table.plan(&mut nft, Rewrite::All)?.begin(&mut nft)?;
    Ok(!matches!(nft.dry_run(&steps)?, Some((_, EPERM))))
}

fn open() -> Result<Option<(Nft, Reply)>, KernelError> {
    match Nft::open(&[Request::Table(TABLE)]) {
        Ok((nft, mut view)) => Ok(Some((nft, view.replies.remove(0)))),
        Err(error) if NO_NFTABLES_ERRORS.contains(&error.errno) => Ok(None),
        Err(error) => Err(error),
    }
}

fn describe(sources: &[ResponseSource], udp_sources: UdpSources) -> PrivateTable {
    let mut content = Content::default();
    // The UDP rules come first, because the others look at a response's final source.
    if udp_sources == UdpSources::Rewritten {
        for source in sources.iter().filter(|source| !source.udp_ports.is_empty()) {
            content.add_udp_source(source);
        }
    }
    for source in sources {
        content.add_direct_clients(source);
    }

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook: Some(hook), rules };
    PrivateTable {
        table: TABLE,
        comment: "responses of published ports; made by cnm",
        sets: content.sets,
        elements: Some(content.elements),
        chains: vec![
            chain("requests", Hook::filter(HookPoint::Input, 0), content.request_rules),
            chain("responses", BEFORE_CONNTRACK, content.response_rules),
        ],
        is_whole: true,
    }
}

#[derive(Default)]
struct Content {
    sets: Vec<&'static Set>,
    elements: Vec<Element>,
    request_rules: Vec<Rule>,
    response_rules: Vec<Rule>,
}

impl Content {
    fn add_udp_source(&mut self, source: &ResponseSource) {
        let address = source.address;
        let family = Family::of(address);
        let ports = self.add_ports("ports", source, &source.udp_ports);
        let key: &[DataType] = if address.is_ipv6() { &[Ipv6, Port, Port] } else { &[Ipv4, Port, Port] };
        let clients = self.add_set("clients", source, key, Value::Timeout(UDP_CLIENT_SECONDS));

        let udp = || Rule::default().family(family).l4proto(Protocol::Udp.number());
        let sender = [Selector::saddr(family), Selector::SPORT, Selector::DPORT];
        let to_port = |operator| {
            udp().lookup(&[Selector::DPORT], ports).address(Selector::daddr(family), address.into(), operator)
        };
        let remember = to_port(Operator::Equal).change_set(SetOperation::Update, &sender, clients);
        let forget = to_port(Operator::NotEqual).change_set(SetOperation::Delete, &sender, clients);
        self.request_rules.push(remember.comment(&format!("remember a client of {address}")));
        self.request_rules.push(forget.comment(&format!("forget a client that uses another address than {address}")));

        let receiver = [Selector::daddr(family), Selector::DPORT, Selector::SPORT];
        let respond = udp().lookup(&receiver, clients).change_set(SetOperation::Update, &receiver, clients);
        let respond = respond.set_address(Selector::saddr(family), address);
        self.response_rules.push(respond.comment(&format!("respond from {address}")));
    }

    fn add_direct_clients(&mut self, source: &ResponseSource) {
        let address = source.address;
        let family = Family::of(address);
        let (saddr, daddr) = (Selector::saddr(family), Selector::daddr(family));
        let ports = self.add_ports("all-ports", source, &source.ports);
        let key: &[DataType] = if address.is_ipv6() { &[Ipv6] } else { &[Ipv4] };
        let clients = self.add_set("direct-clients", source, key, Value::Timeout(DIRECT_CLIENT_SECONDS));

        let request = Rule::default().family(family).address(daddr, address.into(), Operator::Equal);
        let request = request.lookup(&[Selector::DPORT], ports);
        let mut from_host = request.clone().iifname(&source.link);
        // The comparison of rules sees only the comment.
        let mut sender = source.link.clone();
        if let Some(mac) = source.gateway_mac {
            from_host = from_host.is(Selector::IIFTYPE, ARPHRD_ETHER.to_ne_bytes()).is(Selector::ETHER_SADDR, mac.0);
            sender = mac.to_string();
        }
        let forget = from_host.change_set(SetOperation::Delete, &[saddr], clients).verdict(Verdict::Accept);
        self.request_rules.push(forget.comment(&format!("forget a client of {address} that comes from {sender}")));
        // Both routing tables have the same route to a neighbour.
        let remember = request.address(saddr, source.subnet, Operator::NotEqual);
        let remember = remember.change_set(SetOperation::Update, &[saddr], clients);
        self.request_rules.push(remember.comment(&format!("remember a direct client of {address}")));

        let response = Rule::default().family(family).address(saddr, address.into(), Operator::Equal);
        let response = response.lookup(&[Selector::SPORT], ports).lookup(&[daddr], clients).is(Selector::MARK, [0; 4]);
        let set_mark = [Expression::Immediate(DIRECT_CLIENT_MARK.to_ne_bytes().into()), Expression::SetMark];
        let mark = response.change_set(SetOperation::Update, &[daddr], clients).then(set_mark);
        self.response_rules.push(mark.comment(&format!("mark a response of {address} to a direct client")));
    }

    fn add_ports(&mut self, prefix: &str, source: &ResponseSource, ports: &BTreeSet<u16>) -> &'static Set {
        let set = self.add_set(prefix, source, &[Port], Value::None);
        for port in ports {
            self.elements.push(Element { key: port.to_be_bytes().into(), ..Element::new(set, Key::default()) });
        }
        set
    }

    /// Adds a set with a name like `clients4-of-eth0`.
    fn add_set(
        &mut self,
        prefix: &str,
        source: &ResponseSource,
        key: &'static [DataType],
        value: Value,
    ) -> &'static Set {
        let version = if source.address.is_ipv6() { 6 } else { 4 };
        let name = format!("{prefix}{version}-of-{}", source.link);
        let set = intern(name, |name| Set { table: TABLE, value, ..set(name, key) });
        self.sets.push(set);
        set
    }
}
