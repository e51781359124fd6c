//! Redirects the DNS questions of a sandbox to the sockets of `cnm-resolver` in it. So port 53 is free for a DNS server
//! in the container.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use DataType::{Ipv4, Ipv6, Port};
use model::{Family, KernelError, Protocol};

use crate::wire::{
    DataType, Element, Expression, Hook, Key, Nft, Question, Rule, Selector, Set, Step, Table, TableFamily, Value,
};

/// The table in the sandbox. It is not `inet cnm`, because a container may have container networks of its own.
const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-resolver" };
const CHAIN: &str = "redirect-dns";
/// The port of DNS.
const DNS_PORT: u16 = 53;

const fn map(name: &'static str, key: &'static [DataType], value: &'static [DataType]) -> Set {
    Set { table: TABLE, name, key, value: Value::Data(value), intervals: false, anonymous: 0 }
}

/// Address, protocol and port of a question -> address and port of the resolver's socket.
static V4: Set = map("questions4", &[Ipv4, DataType::Protocol, Port], &[Ipv4, Port]);
static V6: Set = map("questions6", &[Ipv6, DataType::Protocol, Port], &[Ipv6, Port]);

/// The redirection in the network namespace of the calling thread.
///
/// It has the netlink socket of the change. To close it takes 10 to 20 ms after something was deleted.
#[derive(Debug)]
pub struct DnsRedirection(#[expect(dead_code, reason = "it is closed when this value is dropped")] Nft);

impl DnsRedirection {
    /// Redirects questions to exactly these addresses to `port` of the loopback device. Without addresses, nothing is
    /// left.
    ///
    /// # Errors
    /// If the kernel refuses it.
    pub fn set(addresses: &BTreeSet<IpAddr>, port: u16) -> Result<Self, KernelError> {
        let (mut nft, view) = Nft::open(&[Question::Table(TABLE)])?;
        let exists = view.answers.iter().any(|answer| answer.exists());
        let wanted = elements(addresses, port);
        let steps = if addresses.is_empty() {
            if exists { vec![Step::DeleteTable(TABLE)] } else { Vec::new() }
        } else if exists {
            let known = nft.elements(&[&V4, &V6])?;
            let is_in = |element: &&Element, all: &[Element]| all.iter().any(|other| element.is_at(other));
            let added = wanted.iter().filter(|element| !is_in(element, &known)).cloned().map(Step::AddElement);
            let deleted = known.iter().filter(|element| !is_in(element, &wanted)).cloned().map(Step::DeleteElement);
            added.chain(deleted).collect()
        } else {
            // The first chain that redirects a connection decides, so ours comes before those of iptables.
            let hook = Hook { kind: "nat", number: 3, priority: -101 };
            let comment = "DNS questions are answered by cnm-resolver";
            let objects = [
                Step::AddTable(TABLE, comment),
                Step::AddSet(&V4),
                Step::AddSet(&V6),
                Step::AddChain(TABLE, CHAIN.into(), Some(hook)),
            ];
            let rules = [Family::V4, Family::V6].map(|family| Step::AddRule(TABLE, CHAIN.into(), rule(family)));
            objects.into_iter().chain(rules).chain(wanted.into_iter().map(Step::AddElement)).collect()
        };
        if !steps.is_empty() {
            nft.commit(&steps)?;
        }
        Ok(Self(nft))
    }

    /// Whether questions to all these addresses are redirected.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn exists(addresses: &BTreeSet<IpAddr>) -> Result<bool, KernelError> {
        let wanted = elements(addresses, 0);
        let questions: Vec<Question<'_>> =
            std::iter::once(Question::Chain(TABLE, CHAIN)).chain(wanted.iter().map(Question::Element)).collect();
        let (_, view) = Nft::open(&questions)?;
        Ok(view.answers.iter().all(|answer| answer.exists()))
    }
}

/// The elements for these addresses. `port` is that of the resolver's socket.
fn elements(addresses: &BTreeSet<IpAddr>, port: u16) -> Vec<Element> {
    let element = |address: IpAddr, protocol: Protocol| {
        let (map, target): (_, IpAddr) = if address.is_ipv6() {
            (&V6, Ipv6Addr::LOCALHOST.into())
        } else {
            (&V4, Ipv4Addr::new(127, 0, 0, 11).into())
        };
        let key = Key::default().address(address).bytes(&[protocol.number()]).bytes(&DNS_PORT.to_be_bytes());
        let data = Key::default().address(target).bytes(&port.to_be_bytes()).done();
        Element { data, ..Element::new(map, key) }
    };
    let protocols = [Protocol::Tcp, Protocol::Udp];
    addresses.iter().flat_map(|address| protocols.map(|protocol| element(*address, protocol))).collect()
}

fn rule(family: Family) -> Rule {
    let map = if family.is_v6() { &V6 } else { &V4 };
    Rule::default()
        .family(family)
        .lookup(&[Selector::daddr(family), Selector::L4PROTO, Selector::DPORT], map)
        .then([Expression::Dnat { family }])
        .comment("to the resolver's socket in this sandbox")
}
