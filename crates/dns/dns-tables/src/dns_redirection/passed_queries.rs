//! Lets `cnm-resolver` pass queries on to a DNS server whose address is redirected: the runtime's own server in the
//! container, such as Docker's, or a server outside of the container, such as podman's.
//!
//! An outside server recognises the container by its address, so the resolver's queries to it cannot have a source of
//! their own.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use model::{Family, Protocol};
use nf_tables::definition::Chain;
use nf_tables::wire::{Element, Hook, HookPoint, Rule, Selector, TRANSPORT_HEADER, Verdict};

use super::stateless::{is_port_unreachable, quotes_query};
use super::{DNS_PORT, DnsMethod, PROTOCOLS, TABLE, tcp_socket_address, translation};

/// The source address of the queries that the resolver passes on to the runtime's server. They are not redirected.
pub const PASSED_QUERY_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);

/// The packet mark of the resolver's queries to an outside server. Stateless rules do not redirect them.
pub const PASSED_QUERY_MARK: u32 = 53;

/// The port that NAT changes to the server's port 53. IANA has reserved it.
///
/// A mark is not enough with NAT. A client's query and the resolver's may have the same source port, and the later one
/// would then follow the conntrack entry of the earlier one.
const NAT_PORT: u16 = 255;

impl DnsMethod {
    /// Returns the port to which the resolver must send its marked queries. `None` stands for a sandbox without rules.
    #[must_use]
    pub const fn passed_query_port(method: Option<Self>) -> u16 {
        if matches!(method, Some(Self::Nat)) { NAT_PORT } else { DNS_PORT }
    }
}

/// Returns the rule for the queries to an outside server. It must come before the stateless rules that redirect
/// queries.
pub(super) fn mark_exemption_rule() -> Rule {
    let rule = Rule::default().is(Selector::MARK, PASSED_QUERY_MARK.to_ne_bytes());
    rule.verdict(Verdict::Accept).comment("let cnm-resolver pass a query on to podman's DNS server")
}

/// Returns the map elements that lead the resolver's queries to `server`.
pub(super) fn nat_elements(server: IpAddr) -> [Element; 2] {
    PROTOCOLS
        .map(|protocol| translation(protocol, SocketAddr::new(server, NAT_PORT), SocketAddr::new(server, DNS_PORT)))
}

/// Returns the rule for the queries to the runtime's server. It must come before the rules that redirect queries.
pub(super) fn source_exemption_rule() -> Rule {
    let rule = Rule::default().saddr(IpAddr::from(PASSED_QUERY_SOURCE).into());
    rule.verdict(Verdict::Accept).comment("let cnm-resolver pass a query on to the runtime's DNS server")
}

/// Returns the chain that hides from clients that nothing listens at `socket`.
///
/// A container in which the resolver takes the queries for the runtime's server has no second DNS server. After an
/// error, a client would use up all its attempts at once. Without an error, it repeats its query after a timeout, when
/// a resolver that has crashed runs again.
pub(super) fn waiting_chain(socket: SocketAddr) -> Chain {
    const RST: u8 = 4;
    const TCP_SEQUENCE: Selector = Selector::Payload { base: TRANSPORT_HEADER, offset: 4, length: 4 };
    let tcp_socket = tcp_socket_address(socket);

    let refused_udp = quotes_query(is_port_unreachable(Family::of(socket.ip())), socket);
    // Only the reset that refuses a connection has the sequence number 0.
    let refused_tcp = Rule::default().saddr(tcp_socket.ip().into()).port(Protocol::Tcp, Selector::SPORT, socket.port());
    let refused_tcp = refused_tcp.has_all_bits(Selector::TCP_FLAGS, vec![RST]).is(TCP_SEQUENCE, [0; 4]);
    let rules = [refused_udp, refused_tcp]
        .map(|rule| rule.verdict(Verdict::Drop).comment("let a DNS client try again while cnm-resolver restarts"));
    // Run before NAT changes the addresses of the error.
    let hook = Hook::filter(HookPoint::Output, -350);
    Chain { table: TABLE, name: "wait-for-resolver".into(), hook: Some(hook), rules: rules.into() }
}
