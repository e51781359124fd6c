//! The additional rules for a container in which `cnm-resolver` takes the queries for the runtime's own DNS server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use model::{Family, Protocol};
use nf_tables::definition::Chain;
use nf_tables::wire::{Hook, HookPoint, Rule, Selector, TRANSPORT_HEADER, Verdict};

use super::stateless::{is_port_unreachable, quotes_query};
use super::{TABLE, tcp_socket_address};

/// The source address of the queries that the resolver passes on to the runtime's server. They are not redirected.
pub const PASSED_QUERY_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);

/// Returns the rule that must come before the rules that redirect queries.
pub(super) fn exemption_rule() -> Rule {
    let rule = Rule::default().saddr(IpAddr::from(PASSED_QUERY_SOURCE).into());
    rule.verdict(Verdict::Accept).comment("let cnm-resolver pass a query on to the runtime's DNS server")
}

/// Returns the chain that hides from clients that nothing listens at `socket`.
///
/// Such a container has no second DNS server. After an error, a client would use up all its attempts at once. Without
/// an error, it repeats its query after a timeout, when a resolver that has crashed runs again.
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
