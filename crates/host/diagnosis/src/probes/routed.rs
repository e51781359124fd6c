//! Finds the container addresses whose gateway is this host, and the host's links that lead to them.
//!
//! `cnm status` checks the host's routes to these addresses, and tests whether the host forwards packets from them to
//! the outside. It skips other addresses, such as a macvlan container's, because the host does not route their traffic.

use std::net::IpAddr;

use cni_protocol::Version;
use cni_runtime::cache::SavedResult;
use cni_runtime::container;
use cni_runtime::endpoint::{Locator, NetnsState, saved_veths};
use cni_runtime::plugin_chain::parse_result;
use ipnet::IpNet;
use model::interface::is_default_route;
use model::{Family, Link, Mac};
use networks::store::attachments::Attachments;
use packet_trace::{Cause, CauseKind, Container, Namespace};

/// A container's IP address for which this host is the gateway.
#[derive(Clone, Copy)]
pub(crate) struct RoutedAddress<'a> {
    /// The attachment through which the container was found. It lacks the address if `is_added_by_engine`.
    pub(crate) saved: &'a SavedResult,
    /// The MAC address of the container's interface.
    pub(crate) mac: Option<Mac>,
    /// The address, with the prefix length of its subnet.
    pub(crate) address: IpNet,
    /// The host's address in that subnet.
    pub(crate) gateway: IpAddr,
    /// The host's end of the container's veth pair.
    pub(crate) veth: &'a Link,
    /// The host interface on which the address `gateway` is configured, such as the bridge.
    pub(crate) gateway_link: &'a Link,
    /// Whether ADD's result lists a default route via `gateway`.
    pub(crate) has_default_route: bool,
    /// Whether the interface belongs to no CNI network, like the one that Docker connects to `docker_gwbridge`.
    pub(crate) is_added_by_engine: bool,
}

/// Returns the IP addresses of `saved` for which this host is the gateway.
pub(crate) fn routed_addresses<'a>(host: &'a Namespace, saved: &'a SavedResult) -> Vec<RoutedAddress<'a>> {
    let Some(Ok(result)) = saved.result.as_ref().map(|result| parse_result(result, Version::V1_0_0)) else {
        return Vec::new();
    };
    let Some(veth) = find_veth(host, saved) else { return Vec::new() };

    let mac = container::mac(saved).and_then(|mac| mac.parse().ok());
    let routed = result.ips.iter().filter_map(|ip| {
        let address = ip.address;
        let gateway = ip.gateway?;
        let gateway_link = host.find_gateway_link(veth, |own| own == gateway)?;
        let mut via_host = result.routes.iter().filter(|route| route.gw.is_none_or(|gw| gw == gateway));
        let has_default_route = via_host.any(|route| is_default_route(route, Family::of(address.addr())));
        Some(RoutedAddress {
            saved,
            mac,
            address,
            gateway,
            veth,
            gateway_link,
            has_default_route,
            is_added_by_engine: false,
        })
    });
    routed.collect()
}

/// Returns the address from which the packets of the container with the address `routed` really leave for the machine
/// `outside`. It need not be in the same network: Docker, for example, adds an interface for the default route.
///
/// `None` if the container leaves through another of the `attachments`, or through an interface whose gateway is not
/// this host.
pub(super) fn find_way_out<'a>(
    host: &'a Namespace,
    attachments: &Attachments,
    routed: RoutedAddress<'a>,
    outside: IpAddr,
) -> Option<RoutedAddress<'a>> {
    // If the container cannot be examined, or has no route, the probe still tests the host's part of the network.
    let container = Container { netns: attachments.locator().path(routed.saved), ..Container::default() };
    let Ok(namespace) = Namespace::of(&container) else { return Some(routed) };
    let Ok(Some(route)) = namespace.route_to(outside) else { return Some(routed) };
    let mut links = route.links.iter().filter_map(|index| namespace.links.get(index));
    if links.clone().any(|link| link.index == routed.veth.parent) {
        // Another container may be the router, as a VPN client is.
        let has_other_router = route.gateway.is_some_and(|gateway| host.link_with(gateway).is_none());
        return if has_other_router { None } else { Some(routed) };
    }

    let link = links.next()?;
    let veth = host.peer_of(link)?;
    if attachments.all().iter().flat_map(saved_veths).any(|name| name == veth.name) {
        return None;
    }
    let address = namespace.find_address(namespace.source_towards(outside)?)?;
    let gateway = route.gateway?;
    Some(RoutedAddress {
        mac: link.mac,
        address,
        gateway,
        veth,
        gateway_link: host.link_with(gateway)?,
        has_default_route: true,
        is_added_by_engine: true,
        ..routed
    })
}

/// Checks that a test packet for the container of `saved` leaves the host through a link that leads to this
/// container. `output` is the index of the packet's output link. Returns the reason if the packet cannot arrive.
pub(super) fn examine_output(host: &Namespace, saved: &SavedResult, output: u32) -> Option<Cause> {
    let Some(veth) = find_veth(host, saved) else {
        let has_ended = Locator::default().netns_state(saved) == NetnsState::Deleted;
        return has_ended.then(|| Cause::new(CauseKind::Server, "the port's container has ended"));
    };
    let output = host.links.get(&output)?;
    if !veth.up {
        return Some(Cause::new(CauseKind::Link, format!("the link {} on the host is down", veth.name)));
    }
    // Accept any port of the container's bridge as the output link. If a bridge does not know the destination's MAC
    // address, it floods the packet to all its ports, so the trace may have seen the copy for another port.
    let is_flooded = veth.master != 0 && output.master == veth.master;
    if is_flooded || host.is_on_same_segment(output, veth) {
        return None;
    }
    let text = format!("the host routes the packet to {}, which does not lead to the container", output.name);
    Some(Cause::new(CauseKind::Routing, text))
}

/// Like [`examine_output`], for the address of a container that has no saved result.
pub(super) fn examine_unknown_target(host: &Namespace, address: IpAddr, output: u32) -> Option<Cause> {
    let output = host.links.get(&output)?;
    let has_gateway = host.route_to(address).is_ok_and(|route| route.is_some_and(|route| route.gateway.is_some()));
    let text = format!("the port leads to {address}, which the host routes to {}, and not to a container", output.name);
    has_gateway.then(|| Cause::new(CauseKind::Unknown, text))
}

/// Returns the host's end of the attachment's veth pair.
fn find_veth<'a>(host: &'a Namespace, saved: &SavedResult) -> Option<&'a Link> {
    let names = Vec::from_iter(saved_veths(saved));
    host.links.values().find(|link| names.contains(&link.name.as_str()))
}
