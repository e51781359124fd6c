//! Explains why a traced packet gets no reply although it has passed the input hook of its destination. For example,
//! the server may listen only on 127.0.0.1.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;

use super::routing;
use crate::path::Hop;
use crate::probe::Protocol;
use crate::report::{Cause, CauseKind};

/// Explains why no server has accepted a packet that has passed the destination's firewall.
pub(super) fn explain(hop: &Hop<'_>, protocol: Protocol) -> Result<Cause, Error> {
    let namespace = hop.namespace;
    let place = namespace.place();
    let destination = hop.checkpoint.headers.destination;
    let port = format!("port {}/{protocol}", destination.port());

    // If the destination is not one of this namespace's addresses, the cause is policy routing. Transparent proxies use
    // such routing.
    if !namespace.run(|| linux::is_own_address(destination.ip()))?? && namespace.link_with(destination.ip()).is_none() {
        let text =
            format!("policy routing {place} diverts the packet to a local transparent proxy, but no proxy accepts it");
        return Ok(
            Cause::new(CauseKind::Server, text).with_advice("start the transparent proxy, or delete its `ip rule`")
        );
    }
    if protocol != Protocol::Icmp && !has_listener(hop, protocol) {
        let addresses = Vec::from_iter(listeners(hop, protocol).iter().map(IpAddr::to_string));
        if addresses.is_empty() {
            let unpublished =
                if namespace.is_host() { ", and no rule redirects the packet to a container" } else { "" };
            return Ok(Cause::new(CauseKind::Server, format!("no server listens on {port} {place}{unpublished}")));
        }
        let text = format!("the server for {port} {place} listens only on {}", addresses.join(" and "));
        let wildcard = if destination.is_ipv6() { "::" } else { "0.0.0.0" };
        return Ok(Cause::new(CauseKind::Server, text).with_advice(format!("let the server listen on {wildcard}")));
    }

    let reply = routing::local_packet(destination.ip(), hop.checkpoint.headers.source.ip());
    if namespace.routing_table()?.route(reply)?.is_none() {
        return Ok(Cause { is_for_reply: true, ..routing::explain_missing_route(namespace, reply, namespace)? });
    }
    if protocol != Protocol::Icmp {
        let text = format!(
            "a server listens on {port} {place}, but does not accept the packet; possible causes are a full receive \
             queue, or an IPv4 packet sent to an IPv6-only socket"
        );
        return Ok(Cause::new(CauseKind::Server, text).with_advice(format!(
            "run `ss -lne --{protocol}` {place}: a large Recv-Q means a full queue, and v6only:1 means an \
             IPv6-only socket"
        )));
    }

    // The packet is a ping, and its reply has a route, so assume that the kernel is set to ignore pings.
    let key = if destination.is_ipv6() { "net/ipv6/icmp/echo_ignore_all" } else { "net/ipv4/icmp_echo_ignore_all" };
    let value = namespace.read_proc(&format!("sys/{key}"));
    Ok(Cause::new(
        CauseKind::Server,
        format!("{} ignores the echo request (ping) because of its sysctl {key}={value}", namespace.name),
    ))
}

/// Whether a socket listens on the destination address and port of a delivered packet.
pub(super) fn has_listener(hop: &Hop<'_>, protocol: Protocol) -> bool {
    let destination = hop.checkpoint.headers.destination.ip();
    // A socket on `::` usually also gets IPv4 packets.
    let is_wildcard = |address: &IpAddr| address.is_unspecified() && (address.is_ipv6() || destination.is_ipv4());
    listeners(hop, protocol).iter().any(|address| *address == destination || is_wildcard(address))
}

fn listeners(hop: &Hop<'_>, protocol: Protocol) -> Vec<IpAddr> {
    let port = hop.checkpoint.headers.destination.port();
    let mut addresses = Vec::new();
    for suffix in ["", "6"] {
        let table = hop.namespace.read_proc(&format!("thread-self/net/{protocol}{suffix}"));
        let sockets = table.lines().filter_map(parse_listener).filter(|socket| socket.port() == port);
        addresses.extend(sockets.map(|socket| socket.ip()));
    }
    addresses.dedup();
    addresses
}

/// Parses a line of `/proc/net/tcp` or `/proc/net/udp`. Returns the local address of a socket that has no peer.
fn parse_listener(line: &str) -> Option<SocketAddr> {
    let mut columns = line.split_whitespace().skip(1);
    let local = columns.next()?;
    if !columns.next()?.ends_with(":0000") {
        return None;
    }
    linux::parse_socket_address(local)
}
