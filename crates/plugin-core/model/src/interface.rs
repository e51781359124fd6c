//! Turns the IPAM plugin's result into the addresses, routes and sysctls that ADD sets on the container's link. All
//! drivers use this module.
//!
//! The reference plugins do this in `ipam.ConfigureIface`.

use std::net::IpAddr;

use cni_protocol::{AddResult, Dns, Error, Interface, Ip};
use ipnet::IpNet;

pub use crate::routing::route::Dad;
use crate::{Address, AttachmentId, Family, Join, Netns, Resource, Route, Sysctl};

/// Whether the kernel announces a link's addresses to its neighbours.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Announce {
    OnLinkUp,
    Never,
}

/// Returns the result of a driver that creates only the container's interface: `ipam_result` with that interface, and
/// with the configured `dns`. `sandbox` is `CNI_NETNS`.
#[must_use]
pub fn single_link_result(attachment: &AttachmentId, sandbox: &str, dns: &Dns, ipam_result: AddResult) -> AddResult {
    AddResult { interfaces: vec![Interface::in_sandbox(&attachment.ifname, sandbox)], dns: dns.clone(), ..ipam_result }
}

/// Describes how the container's `link` gets the addresses of a [`single_link_result`], and announces them. Without an
/// IPAM plugin (`ipam`), the link is only brought up.
///
/// # Errors
/// When the IPAM result has no address.
pub fn join_single_link(link: &str, ipam: Option<&str>, mut result: AddResult) -> Result<Join, Error> {
    let endpoint = if ipam.is_some() {
        assign_interface(&mut result, ipam, 0)?;
        announced_link_resources(link, &result)
    } else {
        vec![Resource::Up { netns: Netns::Sandbox, link: link.to_owned() }]
    };
    Ok(Join { endpoint, result, ..Join::default() })
}

/// Assigns all addresses in `ipam_result` to one interface, given by its index in the result's `interfaces`.
/// `ipam` is the IPAM plugin's name, for the error message.
///
/// # Errors
/// When the IPAM result has no address.
pub fn assign_interface(ipam_result: &mut AddResult, ipam: Option<&str>, interface: usize) -> Result<(), Error> {
    if ipam_result.ips.is_empty() {
        let ipam = ipam.unwrap_or("the IPAM plugin");
        return Err(Error::internal("IPAM plugin returned missing IP config")
            .with_details(format!("{ipam} returned no address; run that plugin with CNI_COMMAND=STATUS to see why")));
    }
    for ip in &mut ipam_result.ips {
        ip.interface = Some(interface);
    }
    Ok(())
}

/// Returns the addresses that an ADD result assigns to the container's interface `ifname`. Includes the addresses for
/// which the result names no interface.
#[must_use]
pub fn addresses_of(result: &AddResult, ifname: &str) -> Vec<Ip> {
    let is_on_link = |ip: &&Ip| {
        ip.interface.is_none()
            || result.interface_of(ip).is_some_and(|link| link.name == ifname && !link.sandbox.is_empty())
    };
    result.ips.iter().filter(is_on_link).cloned().collect()
}

/// Returns whether one of the addresses is of this family.
#[must_use]
pub fn has_family(ips: &[Ip], family: Family) -> bool {
    ips.iter().any(|ip| Family::of(ip.address.addr()) == family)
}

/// Returns whether a route from an IPAM result is a default route for this address family.
#[must_use]
pub fn is_default_route(route: &cni_protocol::Route, family: Family) -> bool {
    route.dst.prefix_len() == 0 && Family::of(route.dst.addr()) == family
}

/// Returns an endpoint's first IPv4 address, or its first IPv6 address if it has no IPv4.
#[must_use]
pub fn main_address(ips: &[Ip]) -> Option<IpAddr> {
    ips.iter().map(|ip| ip.address.addr()).min_by_key(IpAddr::is_ipv6)
}

/// Returns the first host address of a subnet: 10.1.2.1 for 10.1.2.0/24. This address is the gateway, unless the
/// configuration or the IPAM plugin's result names a different gateway.
#[must_use]
pub fn first_address(subnet: IpNet) -> Option<IpAddr> {
    match subnet.network() {
        IpAddr::V4(v4) => u32::from(v4).checked_add(1).map(|bits| IpAddr::V4(bits.into())),
        IpAddr::V6(v6) => u128::from(v6).checked_add(1).map(|bits| IpAddr::V6(bits.into())),
    }
}

/// Returns the resources that apply `ipam_result` to a container's link: they add the addresses, bring the
/// link up, and add the routes. `dad` selects the duplicate address detection for IPv6.
#[must_use]
pub fn link_resources(link: &str, ipam_result: &AddResult, dad: Dad) -> Vec<Resource> {
    resources(link, ipam_result, dad, Announce::Never)
}

/// Returns the same resources as [`link_resources`], and also makes the kernel announce the addresses (gratuitous ARP,
/// unsolicited neighbour advertisements) when the link comes up.
///
/// Duplicate address detection is skipped, because the kernel does not announce an IPv6 address until the detection has
/// finished.
#[must_use]
pub fn announced_link_resources(link: &str, ipam_result: &AddResult) -> Vec<Resource> {
    resources(link, ipam_result, Dad::Disabled, Announce::OnLinkUp)
}

fn resources(link: &str, ipam_result: &AddResult, dad: Dad, announce: Announce) -> Vec<Resource> {
    let netns = Netns::Sandbox;
    let mut resources = Vec::new();

    // List the sysctls first: they are file writes, and would otherwise split the batch of netlink messages.
    if has_family(&ipam_result.ips, Family::V6) {
        resources.push(Resource::Ipv6 { link: link.to_owned() });
        resources.push(sandbox_sysctl(&format!("net/ipv6/conf/{link}/keep_addr_on_down"), "1"));
        if announce == Announce::OnLinkUp {
            resources.push(sandbox_sysctl(&format!("net/ipv6/conf/{link}/ndisc_notify"), "1"));
        }
    }
    if announce == Announce::OnLinkUp && has_family(&ipam_result.ips, Family::V4) {
        resources.push(Resource::ArpNotify { link: link.to_owned() });
    }

    for ip in &ipam_result.ips {
        resources.push(Resource::Address { netns, link: link.to_owned(), address: Address::new(ip.address, dad) });
    }
    resources.push(Resource::Up { netns, link: link.to_owned() });
    for route in &ipam_result.routes {
        resources.push(Resource::Route { netns, link: link.to_owned(), route: kernel_route(route, &ipam_result.ips) });
    }
    resources
}

/// Describes the sysctl that keeps a container's link from taking IPv6 addresses from router advertisements (SLAAC). It
/// must be set before the link is up.
#[must_use]
pub fn without_slaac(link: &str) -> Resource {
    sandbox_sysctl(&format!("net/ipv6/conf/{link}/autoconf"), "0")
}

/// Describes a sysctl that ADD sets in the container's namespace.
#[must_use]
pub fn sandbox_sysctl(key: &str, value: &str) -> Resource {
    Resource::Sysctl(Sysctl::optional(Netns::Sandbox, key, value))
}

/// Returns the next hop of a route, or `None` if the destination is directly on the link.
///
/// The next hop is the route's `gw`. A route without `gw` uses the first gateway in `ips` that has the route's address
/// family, unless the route's scope says that the destination is on the link.
fn next_hop(route: &cni_protocol::Route, ips: &[Ip]) -> Option<IpAddr> {
    // Destinations with the scope `link` or a higher one are on the link, not behind a gateway.
    if route.gw.is_none() && route.scope.is_some_and(|scope| scope >= Route::SCOPE_LINK) {
        return None;
    }
    let mut gateways = ips.iter().filter_map(|ip| ip.gateway);
    route.gw.or_else(|| gateways.find(|gateway| gateway.is_ipv6() == route.dst.addr().is_ipv6()))
}

/// Returns whether the next hop of a route from an IPAM result is a gateway in `ips`.
#[must_use]
pub fn is_via_gateway(route: &cni_protocol::Route, ips: &[Ip]) -> bool {
    next_hop(route, ips).is_some_and(|hop| ips.iter().any(|ip| ip.gateway == Some(hop)))
}

/// Removes the routes that cannot work in an internal network: the routes via its gateway, and a default route that
/// leads to no other container. A container in a second network, such as a VPN client, can be the others' router.
pub fn remove_external_routes(AddResult { routes, ips, .. }: &mut AddResult) {
    routes.retain(|route| {
        let is_on_link = route.gw.is_some_and(|hop| ips.iter().any(|ip| ip.address.contains(&hop)));
        let is_via_neighbour = is_on_link && ips.iter().all(|ip| Some(ip.address.addr()) != route.gw);
        !is_via_gateway(route, ips) && (route.dst.prefix_len() != 0 || is_via_neighbour)
    });
}

/// Converts a route from an IPAM result to the route that is sent to the kernel.
fn kernel_route(route: &cni_protocol::Route, ips: &[Ip]) -> Route {
    let cni_protocol::Route { dst, priority, table, scope, mtu, advmss, .. } = *route;
    // The address 0.0.0.0 or :: asks for a route without a gateway. The kernel lists such an IPv4 route without one,
    // and refuses :: as a gateway.
    let gateway = next_hop(route, ips).filter(|hop| !hop.is_unspecified());
    Route { priority, table, scope, mtu, advmss, ..Route::new(dst, gateway) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_hop_is_the_network_gateway_unless_the_scope_is_link() {
        let ip = Ip {
            address: "10.1.2.3/24".parse().expect("an address"),
            gateway: "10.1.2.1".parse().ok(),
            interface: None,
        };
        let route = |scope| cni_protocol::Route {
            scope,
            ..cni_protocol::Route::new("203.0.113.0/24".parse().expect("a network"), None)
        };
        let hop = |scope| next_hop(&route(scope), std::slice::from_ref(&ip));
        assert_eq!((hop(None), hop(Some(0))), (ip.gateway, ip.gateway));
        assert_eq!((hop(Some(253)), hop(Some(254))), (None, None));
        let own = cni_protocol::Route { gw: "10.1.2.9".parse().ok(), ..route(Some(253)) };
        assert_eq!(next_hop(&own, std::slice::from_ref(&ip)), own.gw);
    }
}
