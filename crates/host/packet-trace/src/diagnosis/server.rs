//! Explains why a traced packet gets no reply although it has passed the input hook of its destination. For example,
//! the server may listen only on 127.0.0.1.

use cni_protocol::Error;
use itertools::Itertools;

use super::remedy::WrongSetting;
use super::routing;
use crate::path::Hop;
use crate::probe::Protocol;
use crate::report::{Cause, CauseKind};

/// How the destination's kernel has reacted to a packet that no server has accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reaction {
    /// With a TCP reset or an ICMP error.
    Refusal,
    Silence,
}

/// Explains why no server has accepted a packet that has passed the destination's firewall.
pub(super) fn explain(hop: &Hop<'_>, protocol: Protocol, reaction: Reaction) -> Result<Cause, Error> {
    let namespace = hop.namespace;
    let place = namespace.place();
    let destination = hop.checkpoint.headers.destination;
    let port = format!("port {}/{protocol}", destination.port());

    // If the destination is not one of this namespace's addresses, the cause is policy routing. Transparent proxies use
    // such routing.
    if !namespace.run(|| linux::is_own_address(destination.ip()))?? && namespace.link_with(destination.ip()).is_none() {
        let text =
            format!("policy routing {place} diverts the packet to a local transparent proxy, but no proxy accepts it");
        return Ok(Cause::new(CauseKind::Server, text)
            .with_advice("start the transparent proxy; `ip rule` shows the diversion"));
    }
    let mut listeners = namespace.listeners(protocol);
    listeners.retain(|listener| listener.address.port() == destination.port());
    let listener = listeners.iter().find(|listener| listener.accepts(destination));
    if protocol != Protocol::Icmp && listener.is_none() {
        let addresses = listeners.iter().map(|listener| listener.address.ip()).dedup().join(" and ");
        if addresses.is_empty() {
            let unpublished =
                if namespace.is_host() { ", and no rule redirects the packet to a container" } else { "" };
            return Ok(Cause::new(CauseKind::Server, format!("no server listens on {port} {place}{unpublished}")));
        }
        let text = format!("the server for {port} {place} listens only on {addresses}");
        let wildcard = if destination.is_ipv6() { "::" } else { "0.0.0.0" };
        // On the host, a wildcard address would open the server to all of the host's networks. A container's own
        // address is no help, because it changes.
        let address = if namespace.is_host() || destination.ip().is_loopback() {
            format!("{}, too", destination.ip())
        } else {
            wildcard.into()
        };
        return Ok(Cause::new(CauseKind::Server, text).with_advice(format!("let the server listen on {address}")));
    }

    let reply = routing::local_packet(destination.ip(), hop.checkpoint.headers.source.ip());
    if namespace.routing_table()?.route(reply)?.is_none() {
        return Ok(Cause { is_for_reply: true, ..routing::explain_missing_route(namespace, reply, namespace)? });
    }
    if let Some(listener) = listener {
        let server = format!("the server for {port} {place}");
        // The kernel refuses a packet only if no socket matches, although this socket's address does.
        if reaction == Reaction::Refusal && listener.address.is_ipv6() && destination.is_ipv4() {
            let cause = Cause::new(CauseKind::Server, format!("{server} listens only on IPv6"));
            return Ok(cause.with_advice("let the server listen on 0.0.0.0, too"));
        }
        if reaction == Reaction::Silence && listener.waiting > 0 {
            let text = format!("{server} does not accept connections: {} are waiting", listener.waiting);
            return Ok(Cause::new(CauseKind::Server, text).with_advice("restart the server"));
        }
        let advice = format!("examine the socket: {}", namespace.command(&["ss", "-lne", &format!("--{protocol}")]));
        return Ok(Cause::new(CauseKind::Server, format!("{server} does not accept the packet")).with_advice(advice));
    }

    let key = if destination.is_ipv6() { "net/ipv6/icmp/echo_ignore_all" } else { "net/ipv4/icmp_echo_ignore_all" };
    if namespace.read_proc(&format!("sys/{key}")) != "1" {
        return Ok(Cause::new(CauseKind::Server, format!("{} does not answer the ping", namespace.name)));
    }
    let text = format!("{} ignores the echo request (ping) because of its sysctl {key}=1", namespace.name);
    Ok(Cause::new(CauseKind::Server, text).with_advice(WrongSetting::IgnoredPings(key).remedy(namespace)))
}

/// Whether a socket listens on the destination address and port of a delivered packet.
pub(super) fn has_listener(hop: &Hop<'_>, protocol: Protocol) -> bool {
    hop.namespace.listeners(protocol).iter().any(|listener| listener.accepts(hop.checkpoint.headers.destination))
}
