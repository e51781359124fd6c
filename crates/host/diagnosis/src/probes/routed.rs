//! Finds the container addresses whose gateway is this host, and the host's links that lead to them.
//!
//! `cnm status` checks the host's routes to these addresses, and tests whether the host forwards packets from them to
//! the outside. It skips other addresses, such as a macvlan container's, because the host does not route their traffic.

use std::net::IpAddr;

use cni_protocol::Version;
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::{Locator, NetnsState, saved_veths};
use cni_runtime::plugin_chain::parse_result;
use ipnet::IpNet;
use model::interface::is_default_route;
use model::{Family, Link};
use packet_trace::{Cause, CauseKind, Namespace};

/// A container's IP address for which this host is the gateway.
pub struct RoutedAddress<'a> {
    /// The address, with the prefix length of its subnet.
    pub address: IpNet,
    /// The host's address in that subnet.
    pub gateway: IpAddr,
    /// The host's end of the container's veth pair.
    pub(crate) veth: &'a Link,
    /// The host interface on which the address `gateway` is configured, such as the bridge.
    pub gateway_link: &'a Link,
    /// Whether ADD's result lists a default route via `gateway`.
    pub has_default_route: bool,
}

/// Returns the IP addresses of `saved` for which this host is the gateway.
pub fn routed_addresses<'a>(host: &'a Namespace, saved: &SavedResult) -> Vec<RoutedAddress<'a>> {
    let Some(Ok(result)) = saved.result.as_ref().map(|result| parse_result(result, Version::V1_0_0)) else {
        return Vec::new();
    };
    let Some(veth) = find_veth(host, saved) else { return Vec::new() };

    let routed = result.ips.iter().filter_map(|ip| {
        let gateway_addresses = host.addresses.iter().filter(|(_, address)| Some(address.addr()) == ip.gateway);
        let gateway_link = gateway_addresses
            .filter_map(|(index, _)| host.links.get(index))
            .find(|link| host.is_on_same_segment(link, veth))?;
        let family = Family::of(ip.address.addr());
        let mut via_host = result.routes.iter().filter(|route| route.gw.is_none() || route.gw == ip.gateway);
        let has_default_route = via_host.any(|route| is_default_route(route, family));
        Some(RoutedAddress { address: ip.address, gateway: ip.gateway?, veth, gateway_link, has_default_route })
    });
    routed.collect()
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
    if has_gateway {
        let text =
            format!("the port leads to {address}, which the host routes to {}, and not to a container", output.name);
        return Some(Cause::new(CauseKind::Unknown, text));
    }
    None
}

/// Returns the host's end of the attachment's veth pair.
fn find_veth<'a>(host: &'a Namespace, saved: &SavedResult) -> Option<&'a Link> {
    let names = Vec::from_iter(saved_veths(saved));
    host.links.values().find(|link| names.contains(&link.name.as_str()))
}
