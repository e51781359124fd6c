//! The nftables rules that redirect a container's DNS queries to `cnm-resolver` without NAT, by rewriting each packet.
//!
//! The resolver's sockets are inside the container's network namespace, and so are these rules. Queries and responses
//! therefore travel over the container's `lo`.
//!
//! In this file, `address` is the IP address to which the container sends its queries. `socket` is the IP address and
//! port at which the resolver really listens. A lookup takes these steps:
//!
//! 1. The container sends a query to `address:53`. At the start of the output hook, a rule changes the destination to
//!    `socket`.
//! 2. The resolver sends its response from `socket`. The response passes the output and postrouting hooks unchanged.
//! 3. The response arrives on `lo`. In the prerouting hook, a rule changes the source to `address:53`, as the client
//!    expects.
//!
//! The response is rewritten so late because the container may have a stateful firewall of its own. That firewall
//! relies on conntrack, which examines both packets in the output hook. There, conntrack sees a query to `socket` and a
//! response from `socket`, and so recognises them as one connection. The firewall's filter rules see the same addresses
//! as they would with NAT.

use std::net::{IpAddr, SocketAddr};

use model::{Family, Protocol};
use nf_tables::definition::Chain;
use nf_tables::wire::{Hook, HookPoint, Rule, Selector, TRANSPORT_HEADER, Verdict, octets};

use super::{CHAIN, DNS_PORT, DnsTargets, PROTOCOLS, TABLE, socket_for};

const QUERIES: &str = "queries";
const RESPONSES: &str = "responses";
/// Chains that the table has only with stateless rules.
pub(super) const OWN_CHAINS: [&str; 2] = [QUERIES, RESPONSES];

/// The hook at which queries are rewritten. It runs before the table `raw` and conntrack. The chain type `route` makes
/// the kernel route the rewritten packet again.
const OUTPUT: Hook = Hook::route(HookPoint::Output, -350);
/// The hook at which responses are rewritten when they arrive on `lo`. It runs before the table `raw` and conntrack.
const PREROUTING: Hook = Hook::filter(HookPoint::Prerouting, -350);
/// The index of `lo` in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// Returns the chains that redirect DNS queries.
///
/// The two base chains see all of the container's traffic, so each has only one cheap rule. The output chain sends
/// packets for port 53 to [`QUERIES`]. The prerouting chain sends packets that arrive on `lo` to [`RESPONSES`].
pub(super) fn chains(targets: &DnsTargets) -> Vec<Chain> {
    let mut queries = Vec::new();
    let mut responses = Vec::new();
    for (&address, &socket) in targets {
        queries.extend(PROTOCOLS.map(|protocol| query_rule(address, socket_for(protocol, socket), protocol)));
        responses.extend(PROTOCOLS.map(|protocol| response_rule(address, socket_for(protocol, socket), protocol)));
        responses.push(port_unreachable_rule(address, socket));
    }

    let to_port_53 = Rule::default().is(Selector::DPORT, DNS_PORT.to_be_bytes()).verdict(Verdict::Goto(QUERIES.into()));
    let from_lo =
        Rule::default().is(Selector::IIF, LOOPBACK_INDEX.to_ne_bytes()).verdict(Verdict::Goto(RESPONSES.into()));
    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    vec![
        chain(QUERIES, None, queries),
        chain(RESPONSES, None, responses),
        chain(CHAIN, Some(OUTPUT), vec![to_port_53]),
        chain("restore-dns", Some(PREROUTING), vec![from_lo]),
    ]
}

/// Returns the rule that changes a query's destination from `address:53` to the resolver's `socket`.
fn query_rule(address: IpAddr, socket: SocketAddr, protocol: Protocol) -> Rule {
    let rule = Rule::default().daddr(address.into()).port(protocol, Selector::DPORT, DNS_PORT);
    let rule = rule.set_address(Selector::daddr(Family::of(address)), socket.ip());
    rule.set_port(protocol, Selector::DPORT, socket.port())
        .comment("redirect a DNS query to cnm-resolver's socket in this container")
}

/// Returns the rule that changes a response's source from the resolver's `socket` to `address:53`. A client accepts a
/// response only from the address to which it has sent the query.
fn response_rule(address: IpAddr, socket: SocketAddr, protocol: Protocol) -> Rule {
    let rule = Rule::default().saddr(socket.ip().into()).port(protocol, Selector::SPORT, socket.port());
    let rule = rule.set_address(Selector::saddr(Family::of(address)), address);
    rule.set_port(protocol, Selector::SPORT, DNS_PORT)
        .comment("give a DNS response the address to which the query was sent")
}

/// Returns the rule that makes a UDP query fail at once, instead of timing out, while the resolver is not running.
///
/// If nothing listens at `socket`, the kernel responds with the ICMP error "port unreachable". The error quotes the
/// headers of the redirected query, whose destination is `socket`. The client, however, has sent its query to
/// `address:53`, so the kernel would not match the error to the client. The rule therefore changes the quoted
/// destination back to `address:53`.
fn port_unreachable_rule(address: IpAddr, socket: SocketAddr) -> Rule {
    // The offset of the checksum in the ICMP header. The kernel updates the checksum when it rewrites a field.
    const CHECKSUM_OFFSET: Option<u32> = Some(2);
    let family = Family::of(address);
    let [daddr, dport] = quoted_destination(family);

    let error = quotes_query(is_port_unreachable(family), socket);
    let restored =
        error.set(daddr, octets(address), CHECKSUM_OFFSET).set(dport, DNS_PORT.to_be_bytes(), CHECKSUM_OFFSET);
    restored.comment("let a DNS query fail at once while cnm-resolver is not running")
}

/// Matches the ICMP error with which the kernel refuses a UDP packet.
pub(super) fn is_port_unreachable(family: Family) -> Rule {
    const ICMP_DEST_UNREACH: u8 = 3;
    const ICMPV6_DEST_UNREACH: u8 = 1;
    let unreachable = if family.is_v6() { ICMPV6_DEST_UNREACH } else { ICMP_DEST_UNREACH };
    Rule::default().family(family).icmp(family).is(Selector::ICMP_TYPE, [unreachable])
}

/// Narrows a match of an ICMP error to the errors about a packet for `socket`.
pub(super) fn quotes_query(icmp_error: Rule, socket: SocketAddr) -> Rule {
    let [daddr, dport] = quoted_destination(Family::of(socket.ip()));
    icmp_error.is(daddr, octets(socket.ip())).is(dport, socket.port().to_be_bytes())
}

/// Locates the destination address and port of the packet that an ICMP error quotes. The address is the last field of
/// the quoted IP header, and the port is at offset 2 of the UDP header.
fn quoted_destination(family: Family) -> [Selector; 2] {
    const ICMP_HEADER: u32 = 8;
    let udp_header = ICMP_HEADER + u32::from(family.ip_header_length());
    let address_length = if family.is_v6() { 16 } else { 4 };
    [
        Selector::Payload { base: TRANSPORT_HEADER, offset: udp_header - address_length, length: address_length },
        Selector::Payload { base: TRANSPORT_HEADER, offset: udp_header + 2, length: 2 },
    ]
}
