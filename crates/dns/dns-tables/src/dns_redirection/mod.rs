//! Redirects a container's DNS queries to `cnm-resolver`.
//!
//! The resolver has sockets in each container's network namespace. They normally do not listen on port 53, so that this
//! port stays free for a DNS server in the container. The nftables table `inet cnm-resolver` in the sandbox redirects
//! the queries from port 53 to these sockets.

mod passed_queries;
mod stateless;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use DataType::{Ipv4, Ipv6, Port};
use model::{Family, KernelError, Protocol};
use nf_tables::definition::Chain;
use nf_tables::private_table::{self, PrivateTable, Rewrite};
use nf_tables::wire::{
    DataType, Element, Expression, Hook, HookPoint, Key, Nft, Reply, Request, Rule, Selector, Set, Table, TableFamily,
    Value,
};

pub use self::passed_queries::{PASSED_QUERY_MARK, PASSED_QUERY_SOURCE};

/// The nftables table with the DNS redirection rules, in the container's network namespace.
///
/// It is not named `inet cnm`, because the container may run its own cnm for nested containers, which needs that name.
pub(crate) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-resolver" };
/// The base chain that matches DNS queries. It has the same name with either [`DnsMethod`].
const CHAIN: &str = "redirect-dns";
const DNS_PORT: u16 = 53;
const PROTOCOLS: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

const fn map(name: &'static str, key: &'static [DataType], value: &'static [DataType]) -> Set {
    Set { table: TABLE, name, key, value: Value::Data(value), intervals: false, anonymous_id: 0 }
}

/// Maps a DNS query's destination (address, protocol, port) to the resolver's socket (address, port).
///
/// With [`DnsMethod::Nat`], the rules look up each query in this map. With [`DnsMethod::Stateless`], no rule uses the
/// map, but cnm reads it to learn which redirections are installed.
static SOCKETS4: Set = map("questions4", &[Ipv4, DataType::Protocol, Port], &[Ipv4, Port]);
static SOCKETS6: Set = map("questions6", &[Ipv6, DataType::Protocol, Port], &[Ipv6, Port]);

/// Maps each DNS server address that a container queries on port 53 to the resolver's UDP socket that gets these
/// queries.
pub type DnsTargets = BTreeMap<IpAddr, SocketAddr>;

/// Returns the address of the resolver's TCP socket, given the `address` of its UDP socket.
///
/// The TCP socket has the same port as the UDP socket. Its IP address is 127.0.0.1 if `address` is an IPv4 loopback
/// address with a port other than 53. In all other cases, both sockets have the same IP address.
///
/// 127.0.0.1 is used because the container may run a transparent proxy, as in a service mesh. Such a proxy intercepts
/// TCP connections to all addresses except 127.0.0.1 and `::1`. If it intercepted a redirected query, it would open its
/// own connection to the resolver's port. That connection would fail, because the proxy expects responses from the
/// resolver's port, whereas cnm's rules change their source port to 53.
#[must_use]
pub fn tcp_socket_address(address: SocketAddr) -> SocketAddr {
    let is_redirected = address.ip().is_loopback() && address.port() != DNS_PORT;
    if is_redirected && address.is_ipv4() { (Ipv4Addr::LOCALHOST, address.port()).into() } else { address }
}

/// Returns the address of the resolver's socket for a protocol. `target` is the address of the UDP socket.
fn socket_for(protocol: Protocol, target: SocketAddr) -> SocketAddr {
    if protocol == Protocol::Tcp { tcp_socket_address(target) } else { target }
}

/// How queries are redirected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsMethod {
    /// nftables rules rewrite the addresses and ports of each DNS query and response, without conntrack. The kernel
    /// refuses such rules in user namespaces.
    ///
    /// With this method, the resolver needs a separate socket for each DNS server address that the container queries.
    /// The rules must set a response's source to the address that was queried, and only the socket that has sent the
    /// response tells them which address that was.
    Stateless,
    /// DNAT rules redirect the DNS queries. The drawback is that NAT enables conntrack for all of the container's
    /// connections, which costs a fifth of their CPU time.
    Nat,
}

/// The DNS redirection rules in the network namespace of the calling thread.
///
/// Dropping this value closes a netlink socket. If rules were deleted through the socket, closing it blocks for 10 to
/// 20 ms, because the kernel waits for an RCU grace period.
#[derive(Debug)]
pub struct DnsRedirection {
    nft: Nft,
    /// The method that the installed rules use. `None` if the table `inet cnm-resolver` does not exist.
    method: Option<DnsMethod>,
    /// The address of the runtime's DNS server, if the resolver takes the queries for it, and passes them on.
    pub intercepted: Option<IpAddr>,
    /// The redirected addresses outside of the container to which the resolver passes queries on.
    pub outside_servers: Vec<IpAddr>,
}

impl DnsRedirection {
    /// Opens a netlink socket, and finds out whether DNAT rules, stateless rules or no rules are installed.
    ///
    /// # Errors
    /// If the kernel has no nf_tables.
    pub fn open() -> Result<Self, KernelError> {
        let [queries, responses] = stateless::OWN_CHAINS.map(|chain| Request::Chain(TABLE, chain));
        let (nft, view) = Nft::open(&[Request::Table(TABLE), queries, responses])?;
        let method = if view.replies[1..].iter().any(Reply::exists) { DnsMethod::Stateless } else { DnsMethod::Nat };
        let method = view.replies[0].exists().then_some(method);
        Ok(Self { nft, method, intercepted: None, outside_servers: Vec::new() })
    }

    /// Returns the method that the installed rules use, or `None` if no rules are installed.
    #[must_use]
    pub const fn method(&self) -> Option<DnsMethod> {
        self.method
    }

    /// Installs the rules that redirect queries for the addresses in `targets`, and deletes the rules for other
    /// addresses.
    pub fn set(&mut self, method: DnsMethod, targets: &DnsTargets) -> Result<(), KernelError> {
        let table = self.describe(method, targets);
        if self.method == Some(method) && table.is_intact(&mut self.nft)? {
            return Ok(());
        }
        // The stateless rules contain the addresses, whereas the DNAT rules look them up in the maps.
        let rewrite = if method == DnsMethod::Stateless { Rewrite::All } else { Rewrite::Damaged };
        table.restore(&mut self.nft, rewrite)?;
        self.method = Some(method);
        Ok(())
    }

    /// Deletes the table `inet cnm-resolver` with the DNS redirection rules, if it exists.
    pub fn delete(&mut self) -> Result<(), KernelError> {
        private_table::delete(&mut self.nft, TABLE)?;
        self.method = None;
        Ok(())
    }

    /// Deletes the table of the calling thread's network namespace, if that table exists.
    pub fn delete_if_present() -> Result<(), KernelError> {
        // A kernel without nf_tables has no table.
        let Some((mut nft, _)) = Nft::open_if_available(&[])? else { return Ok(()) };
        private_table::delete(&mut nft, TABLE).map(drop)
    }

    /// Whether the table that [`DnsRedirection::set`] writes for these arguments is intact.
    pub fn is_intact(&mut self, method: DnsMethod, targets: &DnsTargets) -> Result<bool, KernelError> {
        self.describe(method, targets).is_intact(&mut self.nft)
    }

    /// Whether the table lists `address` as redirected.
    pub fn redirects(&mut self, address: IpAddr) -> Result<bool, KernelError> {
        // A lookup needs only the element's key, so any socket will do.
        let element = element(address, SocketAddr::new(address, 0), Protocol::Udp);
        Ok(self.nft.ask(&[Request::Element(&element)])?.replies[0].exists())
    }

    fn describe(&self, method: DnsMethod, targets: &DnsTargets) -> PrivateTable {
        let mut chains = redirecting_chains(method, targets);
        if let Some(socket) = self.intercepted.and_then(|server| targets.get(&server)) {
            // With either method, the first chain has the rules for queries.
            chains[0].rules.insert(0, passed_queries::source_exemption_rule());
            chains.push(passed_queries::waiting_chain(*socket));
        }

        let mut elements = Vec::new();
        for (address, socket) in targets {
            elements.extend(PROTOCOLS.map(|protocol| element(*address, *socket, protocol)));
        }
        if method == DnsMethod::Nat {
            elements.extend(self.outside_servers.iter().copied().flat_map(passed_queries::nat_elements));
        } else if !self.outside_servers.is_empty() {
            chains[0].rules.insert(0, passed_queries::mark_exemption_rule());
        }
        PrivateTable {
            table: TABLE,
            comment: "redirects DNS queries to cnm-resolver",
            sets: vec![&SOCKETS4, &SOCKETS6],
            elements: Some(elements),
            chains,
            is_whole: true,
        }
    }
}

/// Returns the map element that leads from port 53 of `address` to the resolver. `target` is the resolver's UDP socket.
fn element(address: IpAddr, target: SocketAddr, protocol: Protocol) -> Element {
    translation(protocol, SocketAddr::new(address, DNS_PORT), socket_for(protocol, target))
}

fn translation(protocol: Protocol, from: SocketAddr, to: SocketAddr) -> Element {
    let key = Key::default().address(from.ip()).bytes(&[protocol.number()]).bytes(&from.port().to_be_bytes());
    let data = Key::default().address(to.ip()).bytes(&to.port().to_be_bytes()).into_bytes();
    Element { data, ..Element::new(if from.is_ipv6() { &SOCKETS6 } else { &SOCKETS4 }, key) }
}

fn redirecting_chains(method: DnsMethod, targets: &DnsTargets) -> Vec<Chain> {
    if method == DnsMethod::Stateless {
        return stateless::chains(targets);
    }

    let rule = |(family, map)| {
        Rule::default()
            .family(family)
            .lookup(&[Selector::daddr(family), Selector::L4PROTO, Selector::DPORT], map)
            .then([Expression::Dnat { family }])
            .comment("redirect a DNS query to cnm-resolver's socket in this container")
    };
    // The first chain that redirects a connection wins, so run before the NAT chains of iptables (-100).
    let hook = Hook::nat(HookPoint::Output, -101);
    let rules = [(Family::V4, &SOCKETS4), (Family::V6, &SOCKETS6)].map(rule).into();
    vec![Chain { table: TABLE, name: CHAIN.into(), hook: Some(hook), rules }]
}
