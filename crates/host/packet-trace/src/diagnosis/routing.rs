//! Explains how a packet is routed, or why it is not.
//!
//! A hop does not include the packet's route, so these functions repeat the kernel's route lookup, as `ip route get`
//! does.

use std::net::IpAddr;

use cni_protocol::Error;
use linux::routing_table::{Packet, RoutingDrop, Source};

use super::firewall::INTERNAL_ADVICE;
use super::remedy::{POD_DIVERSION_ADVICE, WrongSetting};
use super::{find_link_down, find_link_fault};
use crate::namespace::Namespace;
use crate::path::{Hop, routed_hops};
use crate::report::{Cause, CauseKind, Fault};
use crate::tracer::{HookPoint, Layer, Position};

/// Returns the inputs of a route lookup for the packet seen at `hop`: its addresses, input link and firewall mark.
fn packet_at<'a>(hop: &Hop<'a>) -> Packet<'a> {
    let checkpoint = hop.checkpoint;
    // A bridge hook reports the port as the input link, but routing sees the bridge itself.
    let input = match hop.namespace.links.get(&checkpoint.input) {
        Some(port) if checkpoint.layer == Layer::Bridge => port.master,
        _ => checkpoint.input,
    };
    let address = checkpoint.headers.source.ip();
    // The input link is 0 if the packet was generated in this network namespace.
    let source = if input == 0 {
        Source::local(address)
    } else {
        Source::on_link(address, input, hop.namespace.link_name(input))
    };
    Packet { to: checkpoint.headers.destination.ip(), from: Some(source), mark: checkpoint.mark }
}

pub(super) const fn local_packet(source: IpAddr, destination: IpAddr) -> Packet<'static> {
    Packet { from: Some(Source::local(source)), ..Packet::to(destination) }
}

/// Describes the route that the packet seen at `hop` has taken, in the syntax of `ip route`.
///
/// If the repeated route lookup does not yield exactly the packet's output link, the real route is unknown, and the
/// result is just "a route through LINK".
pub(crate) fn describe(hop: &Hop<'_>) -> Result<String, Error> {
    let link = hop.namespace.link_name(hop.checkpoint.output);
    let mut table = hop.namespace.routing_table()?;
    match table.route(packet_at(hop))? {
        Some(route) if route.links == [hop.checkpoint.output] => Ok(table.describe(packet_at(hop), &route, link)?),
        _ => Ok(format!("a route through {link}")),
    }
}

/// Finds the last hop in `path` at which the packet was entering the postrouting hook as a routed (not bridged) packet.
/// At that hop, the output link is known, and masquerading has not changed the source yet.
pub(super) fn last_routed<'a, 'n>(path: &'a [Hop<'n>]) -> Option<&'a Hop<'n>> {
    routed_hops(path).into_iter().rfind(|hop| hop.is_at(Layer::Ip, HookPoint::Postrouting, Position::First))
}

/// Describes the last route that a packet has taken. Returns the text "another link" if `path` shows no routing.
pub(super) fn describe_exit(path: &[Hop<'_>]) -> Result<String, Error> {
    last_routed(path).map_or(Ok("another link".into()), describe)
}

/// Returns the address to which the packet seen at `hop` is sent next: its route's gateway, or else its destination.
///
/// Returns `None` unless the route has exactly one output link, and the traced packet took that link.
pub(super) fn next_hop(hop: &Hop<'_>) -> Result<Option<IpAddr>, Error> {
    let packet = packet_at(hop);
    let route = hop.namespace.routing_table()?.route(packet)?;
    Ok(route.filter(|route| route.links == [hop.checkpoint.output]).map(|route| route.gateway.unwrap_or(packet.to)))
}

/// Explains a `path` that ends where the host routes the packet for a container to another link than the container's.
/// `namespaces[0]` is the host.
pub(super) fn explain_wrong_turn(path: &[Hop<'_>], namespaces: &[&Namespace]) -> Result<Option<Cause>, Error> {
    let host = namespaces[0];
    let last =
        routed_hops(path).pop().filter(|hop| hop.namespace.is_host() && hop.checkpoint.hook != HookPoint::Output);
    let Some((hop, output)) = last.and_then(|hop| Some((hop, host.links.get(&hop.checkpoint.output)?))) else {
        return Ok(None);
    };
    let address = hop.checkpoint.headers.destination.ip();
    let server = namespaces.iter().find_map(|netns| Some((netns, host.peer_of(netns.link_with(address)?)?)));
    let Some((container, veth)) = server.filter(|(_, veth)| !host.is_on_same_segment(output, veth)) else {
        return Ok(None);
    };
    // Without an address on the container's link, the host may reach the container through a router.
    let subnet = container.find_address(address).map(|own| own.trunc());
    let link = subnet.and_then(|subnet| host.find_gateway_link(veth, |own| subnet.contains(&own)));
    let mut table = host.routing_table()?;
    let (Some(subnet), Some(link), Some(route)) = (subnet, link, table.route(packet_at(hop))?) else { return Ok(None) };
    let has_own_route = table.main_routes()?.iter().any(|own| own.link == link.index && own.dst.contains(&address));
    if !has_own_route && (route.is_by_rule() || route.dst.prefix_len() < subnet.prefix_len()) {
        let missing =
            Cause::new(CauseKind::Routing, format!("the host has lost its route to {address} on {}", link.name));
        return Ok(Some(find_link_down(host, link).unwrap_or(missing.with_fault(Fault::MissingRoute))));
    }

    let cause = explain_diversion(&describe(hop)?, container);
    Ok(Some(match pod_routes::accepted_subnet(subnet) {
        // Without that route, the host's own route to the container would apply.
        _ if !route.is_by_rule() && has_own_route => {
            cause.with_advice("delete or narrow that route, or give the network a subnet that the route does not cover")
        }
        _ if !route.is_by_rule() => cause,
        Ok(Some(_)) => cause.with_advice(POD_DIVERSION_ADVICE),
        _ => cause.with_advice(WrongSetting::DivertedSubnet(subnet).remedy(host)),
    }))
}

/// Explains that a `route` has sent a packet away from the namespace that has its destination address.
pub(super) fn explain_diversion(route: &str, destination: &Namespace) -> Cause {
    let text = format!("{route} diverts the packet away from {}, which is its destination", destination.name);
    Cause::new(CauseKind::Routing, text)
        .with_fault(Fault::Diversion)
        .with_advice("check that the sender has an address in the destination's subnet, or a route to that subnet")
}

/// Explains why a packet has passed the prerouting hook, but has reached neither the input nor the forward hook.
/// `origin` is the namespace that has sent the packet.
pub(super) fn explain(hop: &Hop<'_>, origin: &Namespace) -> Result<Cause, Error> {
    const IPV6_FORWARDING: &str = "net/ipv6/conf/all/forwarding";
    let namespace = hop.namespace;
    let packet = packet_at(hop);
    let is_local = namespace.link_with(packet.to).is_some();
    if !is_local && !namespace.is_host() {
        let text = format!("{} does not have the address {}", namespace.name, packet.to);
        return Ok(Cause::new(CauseKind::Routing, text).with_fault(Fault::MissingRoute));
    }

    let Some(route) = namespace.routing_table()?.route(packet)? else {
        return explain_missing_route(namespace, packet, origin);
    };
    // Unlike with IPv4, an IPv6 route lookup succeeds even if forwarding is off.
    if !is_local && packet.to.is_ipv6() && namespace.read_proc(&format!("sys/{IPV6_FORWARDING}")) == "0" {
        let text = format!("the sysctl {IPV6_FORWARDING}=0 {} drops the packet to {}", namespace.place(), packet.to);
        let advice = WrongSetting::NoForwarding(IPV6_FORWARDING).remedy(namespace);
        return Ok(Cause::new(CauseKind::Routing, text).with_fault(Fault::NoForwarding).with_advice(advice));
    }

    let output = namespace.links.get(&route.links[0]);
    let fault = output.and_then(|output| find_link_fault(namespace, output, hop.checkpoint.headers.length));
    let text = format!(
        "{} has a route to {}, but does not route the packet. The cause may be something that `cnm trace` does not \
         check: the packet's TTL, an IPsec policy, or an `ip rule` entry that matches ports",
        namespace.name, packet.to
    );
    Ok(fault
        .unwrap_or(Cause::new(CauseKind::Untraced, text).with_advice("examine `ip xfrm policy` and `ip rule` there")))
}

/// Explains why `namespace` finds no route for a packet.
pub(crate) fn explain_missing_route(
    namespace: &Namespace,
    packet: Packet<'_>,
    origin: &Namespace,
) -> Result<Cause, Error> {
    // The route may be missing because its link is down: the kernel deletes the routes of such a link. So check the
    // link whose subnet contains the destination. If there is no such link, and the namespace is a container with a
    // single link besides `lo`, check that link.
    let is_only_link = |name: &str| !namespace.is_host() && namespace.links.len() == 2 && name != "lo";
    let link =
        namespace.link_to_neighbour(packet.to).or(namespace.links.values().find(|link| is_only_link(&link.name)));
    if let Some(cause) = link.filter(|link| !link.up).and_then(|link| find_link_down(namespace, link)) {
        return Ok(cause);
    }

    let mut table = namespace.routing_table()?;
    let reason = namespace.run(|| table.explain_drop(packet))??;
    let text = format!("{reason} {} drops the packet to {}", namespace.place(), packet.to);
    if let Some(network) = &origin.internal_network {
        let text = format!("the network {network} is internal: {text}");
        return Ok(Cause::new(CauseKind::Option, text).with_advice(INTERNAL_ADVICE));
    }

    let cause = Cause::new(CauseKind::Routing, text);
    Ok(match (reason, packet.from) {
        (RoutingDrop::ReversePath { .. }, Some(Source { address, link_name, .. })) => cause
            .with_fault(Fault::ReversePath)
            .with_advice(format!("route {address} through {link_name}, or relax rp_filter")),
        (RoutingDrop::Forwarding { .. }, Some(Source { link_name, .. })) => {
            // If forwarding is off for all links, enabling it for the input link would not let the reply pass.
            let is_off_everywhere = namespace.read_proc("sys/net/ipv4/ip_forward") == "0";
            let link = if is_off_everywhere { "all" } else { link_name };
            let key = format!("net/ipv4/conf/{link}/forwarding");
            cause.with_fault(Fault::NoForwarding).with_advice(WrongSetting::NoForwarding(&key).remedy(namespace))
        }
        (RoutingDrop::MissingRoute, _) => cause.with_fault(Fault::MissingRoute),
        _ => cause,
    })
}
