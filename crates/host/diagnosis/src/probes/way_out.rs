//! Finds the interface by which a container's packets for the outside really leave it. That need not be the interface
//! of the network that is examined: Docker, for example, adds one for the default route.

use std::net::IpAddr;

use cni_runtime::cache::SavedResult;
use cni_runtime::container;
use cni_runtime::endpoint::saved_veths;
use ipnet::IpNet;
use model::{Link, Mac};
use networks::store::attachments::Attachments;
use packet_trace::{Container, Namespace};

use super::routed::RoutedAddress;

/// An interface of a container whose gateway is this host.
pub(super) struct WayOut<'a> {
    /// The interface's address, with the prefix length of its subnet.
    pub(super) address: IpNet,
    pub(super) mac: Option<Mac>,
    /// The host's end of the interface's veth pair.
    pub(super) veth: &'a Link,
    /// The host's interface with the gateway address.
    pub(super) gateway_link: &'a Link,
    pub(super) has_default_route: bool,
    /// Whether the interface belongs to no CNI network, like the one that Docker connects to `docker_gwbridge`.
    pub(super) is_added_by_engine: bool,
}

/// Returns the way of the container with the address `routed` to the machine `outside`. `None` if the container leaves
/// through another of the `attachments`, or through an interface whose gateway is not this host.
pub(super) fn find<'a>(
    host: &'a Namespace,
    attachments: &Attachments,
    saved: &SavedResult,
    routed: &RoutedAddress<'a>,
    outside: IpAddr,
) -> Option<WayOut<'a>> {
    let own = WayOut {
        address: routed.address,
        mac: container::mac(saved).and_then(|mac| mac.parse().ok()),
        veth: routed.veth,
        gateway_link: routed.gateway_link,
        has_default_route: routed.has_default_route,
        is_added_by_engine: false,
    };
    // If the container cannot be examined, or has no route, the probe still tests the host's part of the network.
    let container = Container { netns: attachments.locator().path(saved), ..Container::default() };
    let Ok(namespace) = Namespace::of(&container) else { return Some(own) };
    let Ok(Some(route)) = namespace.route_to(outside) else { return Some(own) };
    let mut links = route.links.iter().filter_map(|index| namespace.links.get(index));
    if links.clone().any(|link| link.index == routed.veth.parent) {
        // Another container may be the router, as a VPN client is.
        let has_other_router = route.gateway.is_some_and(|gateway| host.link_with(gateway).is_none());
        return if has_other_router { None } else { Some(own) };
    }

    let link = links.next()?;
    let veth = host.peer_of(link)?;
    if attachments.all().iter().flat_map(saved_veths).any(|name| name == veth.name) {
        return None;
    }
    let source = namespace.source_towards(outside)?;
    let (_, address) = namespace.addresses.iter().find(|(_, address)| address.addr() == source)?;
    let gateway_link = host.link_with(route.gateway?)?;
    Some(WayOut {
        address: *address,
        mac: link.mac,
        veth,
        gateway_link,
        has_default_route: true,
        is_added_by_engine: true,
    })
}
