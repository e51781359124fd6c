//! Redirects the DNS queries of a sandbox to the sockets of `cnm-resolver` in it. So port 53 is free for a DNS server
//! in the container.

mod stateless;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use DataType::{Ipv4, Ipv6, Port};
use model::{Family, KernelError, Protocol};

use crate::nftables::definition::{Chain, have_all_rules};
use crate::wire::{
    Answer, DataType, Element, Expression, Hook, HookPoint, Key, Nft, Question, Rule, Selector, Set, Step, Table,
    TableFamily, Value,
};

/// The table in the sandbox. It is not `inet cnm`, because a container may have container networks of its own.
pub(crate) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-resolver" };
/// The base chain for queries, with both methods.
const CHAIN: &str = "redirect-dns";
/// The port of DNS.
const DNS_PORT: u16 = 53;
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

const fn map(name: &'static str, key: &'static [DataType], value: &'static [DataType]) -> Set {
    Set { table: TABLE, name, key, value: Value::Data(value), intervals: false, anonymous: 0 }
}

/// Address, protocol and port of a question -> address and port of the resolver's socket. Only NAT looks packets up
/// here. With both methods, the maps say what is installed.
static V4: Set = map("questions4", &[Ipv4, DataType::Protocol, Port], &[Ipv4, Port]);
static V6: Set = map("questions6", &[Ipv6, DataType::Protocol, Port], &[Ipv6, Port]);

/// The addresses whose port 53 is redirected, each with the resolver's UDP socket for it.
pub type DnsTargets = BTreeMap<IpAddr, SocketAddr>;

/// The address of the TCP socket that belongs to the UDP socket at `address`.
///
/// A transparent proxy in the sandbox takes all TCP connections but those to 127.0.0.1 and `::1`. It would connect to
/// the socket itself, and not recognise responses that are rewritten to come from port 53.
#[must_use]
pub fn tcp_socket_address(address: SocketAddr) -> SocketAddr {
    let is_redirected = address.ip().is_loopback() && address.port() != DNS_PORT;
    if is_redirected && address.is_ipv4() { (Ipv4Addr::LOCALHOST, address.port()).into() } else { address }
}

/// The resolver's socket for a protocol. `target` is one of [`DnsTargets`].
fn socket_for(protocol: Protocol, target: SocketAddr) -> SocketAddr {
    if protocol == Protocol::Tcp { tcp_socket_address(target) } else { target }
}

/// How queries are redirected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsMethod {
    /// Rules rewrite each query and response, so each address needs a socket of its own. The kernel refuses that in
    /// user namespaces.
    Stateless,
    /// By NAT. The sandbox then tracks all its connections, which costs a fifth of their CPU time.
    Nat,
}

/// The redirection in the network namespace of the calling thread.
///
/// It has a netlink socket. To close it takes 10 to 20 ms after something was deleted.
#[derive(Debug)]
pub struct DnsRedirection {
    nft: Nft,
    /// `None` without the table.
    method: Option<DnsMethod>,
}

impl DnsRedirection {
    /// Looks at the table.
    ///
    /// # Errors
    /// If the kernel has no nf_tables.
    pub fn open() -> Result<Self, KernelError> {
        let (nft, view) = Nft::open(&[Question::Table(TABLE), Question::Chain(TABLE, stateless::QUERIES)])?;
        let method = if view.answers[1].exists() { DnsMethod::Stateless } else { DnsMethod::Nat };
        Ok(Self { nft, method: view.answers[0].exists().then_some(method) })
    }

    /// The method of the rules that exist.
    #[must_use]
    pub const fn method(&self) -> Option<DnsMethod> {
        self.method
    }

    /// Redirects the queries to exactly these addresses.
    ///
    /// # Errors
    /// If the kernel refuses it.
    pub fn set(&mut self, method: DnsMethod, targets: &DnsTargets) -> Result<(), KernelError> {
        let chains = chains(method, targets);
        let wanted = elements(targets);
        let mut steps = Vec::new();
        if self.method == Some(method) && self.has_rules(&chains)? {
            let known = self.nft.elements(&[&V4, &V6])?;
            let is_in = |element: &&Element, all: &[Element]| {
                all.iter().any(|other| element.is_at(other) && element.data == other.data)
            };
            steps.extend(known.iter().filter(|element| !is_in(element, &wanted)).cloned().map(Step::DeleteElement));
            steps.extend(wanted.iter().filter(|element| !is_in(element, &known)).cloned().map(Step::AddElement));
            if steps.is_empty() {
                return Ok(());
            }
        }

        // With NAT, changing the elements keeps the connections.
        if steps.is_empty() || method == DnsMethod::Stateless {
            steps.clear();
            if self.method.is_some() {
                steps.push(Step::DeleteTable(TABLE));
            }
            steps.push(Step::AddTable(TABLE, "DNS questions are answered by cnm-resolver"));
            steps.extend([Step::AddSet(&V4), Step::AddSet(&V6)]);
            steps.extend(chains.iter().flat_map(Chain::create));
            steps.extend(wanted.into_iter().map(Step::AddElement));
        }
        self.nft.commit(&steps)?;
        self.method = Some(method);
        Ok(())
    }

    /// Deletes the table, if it exists.
    ///
    /// # Errors
    /// If the kernel refuses it.
    pub fn delete(&mut self) -> Result<(), KernelError> {
        if self.method.take().is_some() {
            self.nft.commit(&[Step::DeleteTable(TABLE)])?;
        }
        Ok(())
    }

    /// Whether the queries to all these addresses are redirected.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn exists(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<bool, KernelError> {
        let Some(method) = self.method else { return Ok(false) };
        // The sockets do not matter for the keys, and for the number of rules.
        let targets = addresses.iter().map(|address| (*address, SocketAddr::new(*address, 0))).collect();
        let chains = chains(method, &targets);
        let wanted = elements(&targets);

        let of_chains = chains.iter().map(|chain| Question::Chain(TABLE, &chain.name));
        let questions: Vec<Question<'_>> = of_chains.chain(wanted.iter().map(Question::Element)).collect();
        let answers = self.nft.ask(&questions)?.answers;
        let (of_chains, of_elements) = answers.split_at(chains.len());
        let has_rules = |(chain, answer): (&Chain, &Answer)| {
            answer.chain().is_some_and(|state| state.uses as usize >= chain.rules.len())
        };
        Ok(chains.iter().zip(of_chains).all(has_rules) && of_elements.iter().all(Answer::exists))
    }

    fn has_rules(&mut self, chains: &[Chain]) -> Result<bool, KernelError> {
        let questions: Vec<Question<'_>> = chains.iter().map(|chain| Question::Chain(TABLE, &chain.name)).collect();
        Ok(have_all_rules(chains, &self.nft.ask(&questions)?.answers))
    }
}

fn elements(targets: &DnsTargets) -> Vec<Element> {
    let element = |address: IpAddr, socket: SocketAddr, protocol: Protocol| {
        let key = Key::default().address(address).bytes(&[protocol.number()]).bytes(&DNS_PORT.to_be_bytes());
        let data = Key::default().address(socket.ip()).bytes(&socket.port().to_be_bytes()).done();
        Element { data, ..Element::new(if address.is_ipv6() { &V6 } else { &V4 }, key) }
    };
    targets
        .iter()
        .flat_map(|(address, socket)| {
            PROTOCOLS.map(|protocol| element(*address, socket_for(protocol, *socket), protocol))
        })
        .collect()
}

/// All chains, each after those to which it jumps.
fn chains(method: DnsMethod, targets: &DnsTargets) -> Vec<Chain> {
    if method == DnsMethod::Stateless {
        return stateless::chains(targets);
    }

    let rule = |(family, map)| {
        Rule::default()
            .family(family)
            .lookup(&[Selector::daddr(family), Selector::L4PROTO, Selector::DPORT], map)
            .then([Expression::Dnat { family }])
            .comment("to the resolver's socket in this sandbox")
    };
    // The first chain that redirects a connection decides, so ours comes before those of iptables.
    let hook = Hook::nat(HookPoint::Output, -101);
    let rules = [(Family::V4, &V4), (Family::V6, &V6)].map(rule).into();
    vec![Chain { table: TABLE, name: CHAIN.into(), hook: Some(hook), rules }]
}
