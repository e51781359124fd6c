//! Gives a UDP server's responses the address at which their request has arrived. The rules are in the container's own
//! network namespace.
//!
//! A server that listens at all addresses lets the kernel choose the source of a response, by the route to the client.
//! If that route belongs to another network than the published port, the host cannot undo its DNAT. So the rules
//! remember which address each client has used, and write it into the response. The kernel then routes the response
//! again.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use model::{Family, KernelError, Protocol};
use nf_tables::definition::{Chain, set};
use nf_tables::private_table::{PrivateTable, Rewrite};
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{
    Element, Hook, HookPoint, Key, Operator, Reply, Request, Rule, Selector, Set, SetOperation, Step, Table,
    TableFamily, Value, intern,
};
use nix::libc::EPERM;

use crate::errors::open_nftables;

/// The table in the container.
pub const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-responses" };
/// How long a client is remembered, which is as long as the host tracks an idle UDP connection by default.
const TIMEOUT_SECONDS: u64 = 120;
/// Before connection tracking (-200), which must see the response's final source.
const BEFORE_CONNTRACK: Hook = Hook::route(HookPoint::Output, -300);

/// One of the container's addresses, with its UDP ports that the host publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResponseSource {
    /// The name of the container's interface.
    pub link: String,
    /// The address.
    pub address: IpAddr,
    /// The container's ports.
    pub ports: BTreeSet<u16>,
}

/// Creates or restores the rules in the calling thread's network namespace. Without `sources`, deletes them. Does
/// nothing if the kernel lacks nftables, or refuses to rewrite packets, as it does in a user namespace.
pub fn restore(sources: &[ResponseSource]) -> Result<(), KernelError> {
    match open_nftables(Request::Table(TABLE))? {
        Some((mut nft, _)) if !sources.is_empty() => match describe(sources).restore(&mut nft, Rewrite::Damaged) {
            Err(error) if error.errno == EPERM => Ok(()),
            restored => restored,
        },
        Some((mut nft, Reply::Table { .. })) => nft.commit(&[Step::DeleteTable(TABLE)]),
        _ => Ok(()),
    }
}

/// Whether [`restore`] would change nothing.
pub fn are_intact(sources: &[ResponseSource]) -> Result<bool, KernelError> {
    let Some((mut nft, table)) = open_nftables(Request::Table(TABLE))? else { return Ok(true) };
    if sources.is_empty() {
        return Ok(!table.exists());
    }
    if table.exists() {
        return describe(sources).is_intact(&mut nft);
    }
    Ok(!is_supported()?)
}

/// Whether the kernel accepts the rules in the calling thread's network namespace.
pub fn is_supported() -> Result<bool, KernelError> {
    let Some((mut nft, _)) = open_nftables(Request::Table(TABLE))? else { return Ok(false) };
    let sample = ResponseSource { link: "lo".into(), address: Ipv4Addr::LOCALHOST.into(), ports: BTreeSet::from([1]) };
    let steps = describe(&[sample]).plan(&mut nft, Rewrite::All)?.begin(&mut nft)?;
    Ok(!matches!(nft.dry_run(&steps)?, Some((_, EPERM))))
}

fn describe(sources: &[ResponseSource]) -> PrivateTable {
    let mut sets = Vec::new();
    let mut elements = Vec::new();
    let mut request_rules = Vec::new();
    let mut response_rules = Vec::new();
    for source in sources {
        let address = source.address;
        let family = Family::of(address);
        let (ports, clients) = define_sets(source);
        sets.extend([ports, clients]);
        for port in &source.ports {
            elements.push(Element { key: port.to_be_bytes().into(), ..Element::new(ports, Key::default()) });
        }

        let udp = || Rule::default().family(family).l4proto(Protocol::Udp.number());
        let sender = [Selector::saddr(family), Selector::SPORT, Selector::DPORT];
        let to_port = |operator| {
            udp().lookup(&[Selector::DPORT], ports).address(Selector::daddr(family), address.into(), operator)
        };
        let remember = to_port(Operator::Equal).change_set(SetOperation::Update, &sender, clients);
        let forget = to_port(Operator::NotEqual).change_set(SetOperation::Delete, &sender, clients);
        request_rules.push(remember.comment(&format!("remember a client of {address}")));
        request_rules.push(forget.comment(&format!("forget a client that uses another address than {address}")));

        let receiver = [Selector::daddr(family), Selector::DPORT, Selector::SPORT];
        let respond = udp().lookup(&receiver, clients).change_set(SetOperation::Update, &receiver, clients);
        let respond = respond.set_address(Selector::saddr(family), address);
        response_rules.push(respond.comment(&format!("respond from {address}")));
    }

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook: Some(hook), rules };
    PrivateTable {
        table: TABLE,
        comment: "responses of published UDP ports; made by cnm",
        sets,
        elements: Some(elements),
        chains: vec![
            chain("requests", Hook::filter(HookPoint::Input, 0), request_rules),
            chain("responses", BEFORE_CONNTRACK, response_rules),
        ],
        is_whole: true,
    }
}

/// Returns the sets with a source's ports, and with its clients.
fn define_sets(source: &ResponseSource) -> (&'static Set, &'static Set) {
    let (version, client): (_, &[DataType]) =
        if source.address.is_ipv6() { (6, &[Ipv6, Port, Port]) } else { (4, &[Ipv4, Port, Port]) };
    let ports = intern(format!("ports{version}-of-{}", source.link), |name| Set { table: TABLE, ..set(name, &[Port]) });
    let clients = intern(format!("clients{version}-of-{}", source.link), |name| Set {
        table: TABLE,
        value: Value::Timeout(TIMEOUT_SECONDS),
        ..set(name, client)
    });
    (ports, clients)
}
