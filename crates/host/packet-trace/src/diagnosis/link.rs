//! Finds out why a traced packet was lost on a link: between two network namespaces, or after leaving the host.
//!
//! `cnm trace` sees a packet only in the netfilter hooks of the traced namespaces: the host's and some containers'. If
//! a link drops the packet, the packet's hops simply end. This module then infers the cause from the state of the
//! links, bridge ports and neighbour entries that the packet needed next.

use std::net::IpAddr;

use cni_protocol::Error;
use linux::Linux;
use model::{Kernel, Link, LinkKind, RootQdisc};

use super::firewall::ICC_ADVICE;
use super::remedy::WrongSetting;
use super::{find_link_fault, routing};
use crate::namespace::{Namespace, find_neighbour};
use crate::path::Hop;
use crate::report::{Cause, CauseKind, Fault};
use crate::tracer::{HookPoint, Layer, Position};

/// A link and its network namespace.
type Interface<'a> = (&'a Namespace, &'a Link);

/// Explains why a packet has not reached the next network namespace. `namespaces[0]` is the host.
pub(super) fn explain(path: &[Hop<'_>], last: &Hop<'_>, namespaces: &[&Namespace]) -> Result<Cause, Error> {
    let host = namespaces[0];
    let headers = last.checkpoint.headers;
    // `sender` is the interface to which the packet was last routed.
    let routed = routing::last_routed(path);
    let sender = routed.and_then(|hop| Some((hop.namespace, hop.namespace.links.get(&hop.checkpoint.output)?)));
    // Find the IP address to which the packet is sent next: the route's gateway, or else the destination. `receiver` is
    // the interface with that address, if one of the traced namespaces has it.
    let next_hop = routed.map_or(Ok(Some(headers.destination.ip())), routing::next_hop)?;
    let receiver = namespaces.iter().find_map(|&namespace| Some((namespace, namespace.link_with(next_hop?)?)));

    let destination = headers.destination.ip();
    if let Some(cause) = examine_segment(host, [sender, receiver], headers.length) {
        return Ok(cause);
    }
    if let Some(sender) = sender
        && let Some(next_hop) = next_hop
        && let Some(cause) = examine_neighbour(sender, next_hop, receiver)?
    {
        return Ok(cause);
    }

    // Find the link at which the packet was last seen, to name it in the messages below. If the packet has left a
    // bridge, that link is a bridge port, which only the hop at the bridge's postrouting hook reports. That hop is
    // among the last three, because `br_netfilter` can add two hops after it.
    let at_port =
        path.iter().rev().take(3).find(|hop| hop.is_at(Layer::Bridge, HookPoint::Postrouting, Position::Last));
    let checkpoint = at_port.unwrap_or(last).checkpoint;
    let index = if last.is_leaving() { checkpoint.output } else { checkpoint.input };
    let place = format!("{} {}", last.namespace.link_name(index), last.namespace.place());
    let is_tunnel = last.namespace.links.get(&index).is_some_and(|link| matches!(link.kind, LinkKind::Vxlan(_)));

    // No faulty link was found, but the trace should have seen the packet again if the receiver is in a traced
    // namespace, or if the packet was not yet leaving its last namespace.
    if receiver.is_some() || !last.is_leaving() {
        return Ok(explain_vanishing(&place, &list_interfaces(host, [sender, receiver])));
    }
    // The packet has entered a VXLAN device, but no encapsulated packet (`is_tunnelled`) has come out.
    if is_tunnel && !last.is_tunnelled {
        let text = format!(
            "the tunnel {place} sends nothing: it has no forwarding (FDB) entry for the destination, or no \
             route to the other host"
        );
        return Ok(Cause::new(CauseKind::Link, text)
            .with_fault(Fault::NoTunnelEntry)
            .with_advice("run `cnm status` to check the other hosts"));
    }
    // If the packet's destination is in one of the traced namespaces, a route has sent it the wrong way.
    if let Some(destination_netns) = namespaces.iter().find(|namespace| namespace.link_with(destination).is_some()) {
        return Ok(routing::explain_diversion(&routing::describe_exit(path)?, destination_netns));
    }

    let source = headers.source.ip();
    let mut text =
        format!("the packet for {destination} leaves by {place}, and nothing returns; cnm cannot trace it further");
    let is_routed_by_host = routed.is_some_and(|hop| hop.namespace.is_host());
    if is_routed_by_host && namespaces[1..].iter().any(|container| container.link_with(source).is_some()) {
        text += &format!(". The packet is not masqueraded, so the destination needs a route to {source}");
    }
    Ok(Cause::new(CauseKind::Unknown, text))
}

/// Explains that a packet has vanished after `place`, outside netfilter. Names `tc` only if one of the `interfaces` on
/// the packet's way has a queueing discipline that can drop it.
fn explain_vanishing(place: &str, interfaces: &[Interface<'_>]) -> Cause {
    for (namespace, link) in interfaces {
        let Ok(Ok(qdiscs)) = namespace.run(|| Linux::open(None)?.qdiscs(link.index)) else { continue };
        let command = match qdiscs.root {
            _ if qdiscs.ingress.is_some() => vec!["tc", "-s", "filter", "show", "dev", &link.name, "ingress"],
            RootQdisc::Other(_) => vec!["tc", "-s", "qdisc", "show", "dev", &link.name],
            _ => continue,
        };
        let text = format!(
            "the packet vanishes after {place}; {} {} has `tc` settings, which cnm cannot trace",
            link.name,
            namespace.place()
        );
        let advice = format!("see whether they count dropped packets: {}", namespace.command(&command));
        return Cause::new(CauseKind::Untraced, text).with_advice(advice);
    }
    Cause::new(CauseKind::Untraced, format!("the packet vanishes after {place}, and the kernel does not say why"))
}

/// Lists the sender's and the receiver's interface, and the host's ends of their veth pairs.
fn list_interfaces<'a>(host: &'a Namespace, ends: [Option<Interface<'a>>; 2]) -> Vec<Interface<'a>> {
    let mut interfaces = Vec::new();
    for (namespace, link) in ends.into_iter().flatten() {
        interfaces.push((namespace, link));
        if !namespace.is_host() {
            interfaces.extend(host.peer_of(link).map(|veth| (host, veth)));
        }
    }
    interfaces
}

/// Looks for a link that cannot carry a packet of `length` bytes. Examines the sender's and the receiver's interface,
/// and the veths, bridge and tunnel between them. An interface is `None` if it was not found in the traced namespaces.
fn examine_segment(host: &Namespace, ends @ [_, receiver]: [Option<Interface<'_>>; 2], length: u32) -> Option<Cause> {
    let mut interfaces = list_interfaces(host, ends);
    let mut ports = Vec::new();
    for (container, link) in ends.into_iter().flatten().filter(|(namespace, _)| !namespace.is_host()) {
        let Some(veth) = host.peer_of(link) else { continue };
        if let Some(bridge) = host.links.get(&veth.master) {
            interfaces.push((host, bridge));
            ports.extend(veth.port);
        } else if model::is_endpoint_group(veth.group) && !has_gateway_address(host, veth) {
            // cnm has created this veth, as its link group (`IFLA_GROUP`) shows. cnm either attaches a veth to a
            // bridge, or gives it the gateway address (plugin `ptp`). This veth has neither, so it is broken.
            let text = format!(
                "the host's link to {} (veth {}) is attached to no bridge, and has no address",
                container.name, veth.name
            );
            return Some(Cause::new(CauseKind::Link, text));
        }

        // If the receiving interface was not found on this host, the packet may be for another host of an overlay. Such
        // a packet must also pass the bridge's VXLAN device, so examine that device, too.
        let is_for_other_host = receiver.is_none() && veth.master != 0;
        if is_for_other_host {
            let is_tunnel = |link: &&Link| link.master == veth.master && matches!(link.kind, LinkKind::Vxlan(_));
            interfaces.extend(host.links.values().filter(is_tunnel).map(|tunnel| (host, tunnel)));
        }
    }

    // Examine the links that are down first. Their peers and bridges may lack a carrier, but that is only a symptom.
    interfaces.sort_by_key(|(_, link)| link.up);
    if let Some(cause) = interfaces.iter().find_map(|(namespace, link)| find_link_fault(namespace, link, length)) {
        return Some(cause);
    }
    if ports.len() == 2 && ports.iter().all(|port| port.isolated) {
        let text = "the bridge ports of both containers are isolated, because the network has the option \
                    icc=false or ingressPolicy=isolated";
        return Some(Cause::new(CauseKind::Option, text).with_advice(ICC_ADVICE));
    }
    None
}

/// Whether a link of the host has an address that can serve as a gateway. Loopback addresses and IPv6 link-local
/// addresses do not count.
fn has_gateway_address(host: &Namespace, link: &Link) -> bool {
    let global = host.global_addresses();
    host.addresses.iter().any(|(index, address)| *index == link.index && global.contains(&address.addr()))
}

/// Looks for a fault in the sender's neighbour entry for `next_hop`: the entry is missing, or has a wrong MAC address.
///
/// `receiver` is the interface that has the address `next_hop`.
fn examine_neighbour(
    (namespace, link): Interface<'_>,
    next_hop: IpAddr,
    receiver: Option<Interface<'_>>,
) -> Result<Option<Cause>, Error> {
    // Loopback and links without a MAC address, such as WireGuard devices, need no neighbour entries.
    if link.mac.is_none() || link.name == "lo" {
        return Ok(None);
    }
    let mut entries = namespace.neighbour_tables()?;
    entries.retain(|entry| entry.link == link.index);
    let place = format!("{} {}", link.name, namespace.place());

    let Some(mac) = find_neighbour(&entries, next_hop) else {
        let protocol = if next_hop.is_ipv6() { "neighbour discovery" } else { "ARP" };
        let text = format!("the neighbour {next_hop} does not answer {protocol} on {place}");
        return Ok(Some(Cause::new(CauseKind::Neighbour, text).with_fault(Fault::NoNeighbour(next_hop))));
    };

    if let Some((receiver_namespace, _)) = receiver
        && receiver_namespace.links.values().all(|link| link.mac != Some(mac))
    {
        let text = format!(
            "the neighbour entry for {next_hop} on {place} has the MAC address {mac}, but no interface of {} \
             has that address",
            receiver_namespace.name
        );
        let advice = WrongSetting::StaleNeighbour(next_hop, &link.name).remedy(namespace);
        return Ok(Some(Cause::new(CauseKind::Neighbour, text).with_advice(advice)));
    }
    Ok(None)
}
