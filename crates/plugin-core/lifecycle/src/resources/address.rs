//! Adds, checks and repairs the IP addresses of links.
//!
//! An address on a host link, such as a bridge's gateway address, also gives the host a route to the subnet. So this
//! module refuses an address whose subnet would divert the host's traffic, for example from its LAN.

use std::net::IpAddr;

use cni_protocol::Error;
use ipnet::IpNet;
use model::errno::{EADDRNOTAVAIL, EEXIST};
use model::{
    Address, AddressState, Change, Join, Kernel, Link, LinkKind, LinkName, Netns, Resource, Route, SharedResource,
    is_shared_group,
};

use crate::advice::explain;
use crate::errors::{apply_all, is_different, missing};
use crate::session::Session;

/// What to do if a link already has an address that conflicts with a new address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnConflict {
    /// Keep the link's existing address, and fail instead of adding the new address.
    Fail,
    /// Delete the link's existing address, and add the new address. The configuration key `forceAddress` selects this.
    Replace,
}

/// Queues the change that adds `address` to `link`. Does not check for conflicts.
pub(super) fn add(session: &mut Session<'_>, netns: Netns, link: &str, address: Address) -> Result<(), Error> {
    let index = session.index(netns, link)?;
    session.queue(netns, Change::AddAddress(LinkName::Index(index), address));
    Ok(())
}

/// Waits until the IPv6 addresses of an endpoint and of its network receive packets. Fails if another machine has an
/// address of the sandbox. A duplicate on the host is no error: several hosts may have the same gateway address.
pub(crate) fn wait_for_ipv6(session: &mut Session<'_>, join: &Join) -> Result<(), Error> {
    let of_endpoint = join.endpoint.iter().filter_map(|resource| match resource {
        Resource::Address { netns, link, address } => Some((*netns, link, address)),
        _ => None,
    });
    let of_network = join.network.iter().filter_map(|resource| match resource {
        SharedResource::Address { link, address, .. } => Some((Netns::Host, link, address)),
        _ => None,
    });
    for (netns, link, address) in of_endpoint.chain(of_network) {
        let IpAddr::V6(ip) = address.net.addr() else { continue };
        let index = session.index(netns, link)?;
        match session.kernel.wait_for_address(netns, index, ip)? {
            AddressState::Duplicate if netns == Netns::Sandbox => {
                return Err(Error::internal(format!("another machine in the network of {link} has the address {ip}"))
                    .with_details("change that machine's address, or leave the address out of the ranges in ipam"));
            }
            AddressState::Usable | AddressState::Duplicate => {}
            // The link may get its carrier later. The other addresses have had the same time, so do not wait again.
            AddressState::Pending => break,
        }
    }
    Ok(())
}

/// Adds a network's address, such as its gateway address, to the host link `name`. Fails if the address conflicts with
/// another address of the host; see [`resolve_conflicts`].
///
/// The search for conflicts runs only if the link does not have the address yet. To find that out, the function simply
/// adds the address: EEXIST means that the link already has it. So after a network's first ADD, the function costs only
/// one netlink request. If the address is new and turns out to conflict, it is deleted again.
///
/// `network` lists the network's resources. Its addresses do not conflict with each other.
pub(super) fn ensure(
    session: &mut Session<'_>,
    name: &str,
    address: Address,
    on_conflict: OnConflict,
    network: &[SharedResource],
) -> Result<(), Error> {
    let index = session.index(Netns::Host, name)?;
    if session.has_created(name) {
        // This plugin call has just created the link, so the address is certainly new. In this case, check for
        // conflicts before adding the address. That is safer, because the route to a conflicting subnet could cut the
        // host off from another network.
        refuse_conflict(session.kernel, name, address.net)?;
    }
    let change = Change::AddAddress(LinkName::Index(index), address);
    match session.apply(Netns::Host, change.clone()) {
        Err(error) if error.errno == EEXIST => return pin_foreign_mac(session, name),
        Err(error) => return Err(explain(session.link_of(Netns::Host, &change), Netns::Host, &change, error)),
        Ok(()) => {}
    }
    let outcome = resolve_conflicts(session, name, index, address, on_conflict, network);
    if outcome.is_err() {
        // Ignore a failure to delete the new address, so that the caller sees the conflict.
        let _ = session.apply(Netns::Host, Change::DeleteAddress(LinkName::Index(index), address));
    }
    outcome
}

/// Whether `net` is one of the addresses among a network's resources.
pub(crate) fn has_address(network: &[SharedResource], net: IpNet) -> bool {
    network.iter().any(|resource| matches!(resource, SharedResource::Address { address, .. } if address.net == net))
}

/// Handles the conflicts of an `address` that was just added to the host link `name`:
///
/// - A conflict with another link is always an error.
/// - For a conflict with an older address of the same link, `on_conflict` decides whether to fail or to delete the
///   older address.
///
/// If the link is a bridge, this function also gives it a fixed MAC address.
fn resolve_conflicts(
    session: &mut Session<'_>,
    name: &str,
    index: u32,
    address: Address,
    on_conflict: OnConflict,
    network: &[SharedResource],
) -> Result<(), Error> {
    let link = session.link(Netns::Host, name)?.unwrap_or_default();
    let net = address.net;
    let mut old_addresses = session.kernel.addresses(Netns::Host, link.index)?;
    old_addresses.retain(|old| !has_address(network, *old) && are_competing(net, *old));
    if on_conflict == OnConflict::Fail
        && let Some(old) = old_addresses.first()
    {
        return Err(different_address(name, net, *old));
    }

    // The check of the host's other links must come before the old addresses are deleted below, so that a failed ADD
    // does not leave running containers without their gateway address.
    let is_new_link = session.has_created(name);
    if !is_new_link {
        refuse_conflict(session.kernel, name, net)?;
    }

    if on_conflict == OnConflict::Replace {
        for old in old_addresses {
            let delete = Change::DeleteAddress(LinkName::Index(index), Address::with_dad(old));
            apply_all(session.kernel, Netns::Host, &[delete], &[EADDRNOTAVAIL])?;
        }
        // Add the new address again, because the loop may have deleted it indirectly: when the primary address of a
        // subnet is deleted, the kernel also deletes the link's other addresses in that subnet.
        apply_all(session.kernel, Netns::Host, &[Change::AddAddress(LinkName::Index(index), address)], &[EEXIST])?;
    }

    if is_new_link { Ok(()) } else { pin_mac(session, &link) }
}

/// Pins the MAC address of a bridge that has the gateway address already, unless cnm has created the bridge.
fn pin_foreign_mac(session: &mut Session<'_>, name: &str) -> Result<(), Error> {
    let link = session.link(Netns::Host, name)?.unwrap_or_default();
    if is_shared_group(link.group) { Ok(()) } else { pin_mac(session, &link) }
}

/// Gives a bridge a fixed MAC address, which cnm's own bridges have from the start. Otherwise a bridge uses the lowest
/// MAC address of its ports, and changes to 00:00:00:00:00:00 when its last port is deleted.
fn pin_mac(session: &mut Session<'_>, link: &Link) -> Result<(), Error> {
    if matches!(link.kind, LinkKind::Bridge { .. }) {
        let mac = link.mac.filter(|mac| mac.is_assignable()).unwrap_or_else(|| session.kernel.random_mac());
        session.apply(Netns::Host, Change::Mac(LinkName::Index(link.index), mac))?;
    }
    Ok(())
}

/// Whether two addresses would conflict on a network's host link, such as its bridge. Any two IPv4 addresses conflict.
/// Two IPv6 addresses conflict only if their subnets overlap.
pub(crate) fn are_competing(one: IpNet, other: IpNet) -> bool {
    (one.addr().is_ipv4() && other.addr().is_ipv4()) || one.contains(&other.addr()) || other.contains(&one.addr())
}

/// Returns the reference plugin's error for a bridge that has the address `other` in place of `wanted`.
pub(crate) fn different_address(name: &str, wanted: IpNet, other: IpNet) -> Error {
    Error::config(format!("failed to set bridge addr: {name:?} already has an IP address different from {wanted}"))
        .with_details(format!(
            "it has {other}: run \"ip address del {other} dev {name}\", use another bridge, or set forceAddress"
        ))
}

/// Adds `address` to the link `name` if the address is missing. For a host link, also restores a missing route to the
/// address's subnet.
pub(super) fn repair(session: &mut Session<'_>, netns: Netns, name: &str, address: Address) -> Result<(), Error> {
    let index = session.index(netns, name)?;
    apply_all(session.kernel, netns, &[Change::AddAddress(LinkName::Index(index), address)], &[EEXIST])?;
    if netns == Netns::Host && is_different(check_prefix_route(session, name, index, address.net))? {
        let scope = address.net.addr().is_ipv4().then_some(Route::SCOPE_LINK);
        let route = Route { link: index, scope, ..Route::new(address.net.trunc(), None) };
        session.queue(netns, Change::AddRoute(route));
    }
    session.flush()
}

/// Checks that the link `name` has `address`. For a host link, also checks the route to the address's subnet.
pub(super) fn check(session: &mut Session<'_>, netns: Netns, name: &str, address: Address) -> Result<(), Error> {
    let object = || format!("address {} on {name} {netns}", address.net);
    let index = session.link(netns, name)?.ok_or_else(|| missing(object()))?.index;
    if is_link_local(address.net) || address.net.addr().is_unspecified() {
        // `Kernel::addresses` omits link-local addresses, and the kernel ignores the gateway address 0.0.0.0.
        return Ok(());
    }
    if !session.kernel.addresses(netns, index)?.contains(&address.net) {
        return Err(missing(object()));
    }
    if netns == Netns::Host { check_prefix_route(session, name, index, address.net) } else { Ok(()) }
}

/// Checks that the host link `name` still has a route to the subnet of its address `net`. The kernel creates this route
/// when the address is added.
fn check_prefix_route(session: &mut Session<'_>, name: &str, index: u32, net: IpNet) -> Result<(), Error> {
    let is_wanted = |route: &Route| route.dst.trunc() == net.trunc() && route.gateway.is_none();
    // A /32 or /128 address needs no subnet route.
    let is_single = net.prefix_len() == net.max_prefix_len();
    if is_single || net.addr().is_unspecified() {
        return Ok(());
    }
    // First ask the kernel how it would route one address of the subnet (`ip route get`). Listing the link's routes is
    // only the fallback: it is slow, because the kernel also visits the routes of every container's link.
    let last_address = net.hosts().next_back().unwrap_or(net.addr());
    let route = session.kernel.route_to(Netns::Host, last_address).ok().flatten();
    let is_direct = route.is_some_and(|route| route.link == index && route.gateway.is_none() && !route.local);
    if is_direct || session.kernel.routes(Netns::Host, index)?.iter().any(is_wanted) {
        return Ok(());
    }
    Err(missing(format!("route {} on {name} on the host", net.trunc())))
}

/// Whether `net` is one of the addresses that `Kernel::addresses` omits.
pub(crate) fn is_link_local(net: IpNet) -> bool {
    matches!(net.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// Fails if adding `address` to the host link `name` would cause a conflict. The link need not exist yet. There are two
/// kinds of conflict:
///
/// - Another link already has the address.
/// - The route to the address's subnet would divert the host's traffic. For example, 192.168.1.254/24 on a bridge would
///   cut the host off from its LAN if `eth0` has 192.168.1.5/24.
pub(crate) fn refuse_conflict(kernel: &mut dyn Kernel, name: &str, address: IpNet) -> Result<(), Error> {
    // A link-local address is valid only on its own link, so several links may have the same one.
    if is_link_local(address) {
        return Ok(());
    }
    // The checks below ignore the link `name` itself, which they recognise by its index. If that link does not exist
    // yet, use the default index 0. No real link has this index, so no link is ignored.
    let link = kernel.link_named(Netns::Host, name)?.unwrap_or_default();
    refuse_duplicate(kernel, name, &link, address)?;
    refuse_overlap(kernel, name, &link, address)
}

/// Fails if a host link other than `link` already has `address`.
fn refuse_duplicate(kernel: &mut dyn Kernel, name: &str, link: &Link, address: IpNet) -> Result<(), Error> {
    // Look up the route to the address (`ip route get`). If the host already has the address, the route's type is
    // `local`, and `route.link` is the link that has the address.
    let Some(route) = kernel.route_to(Netns::Host, address.addr())? else { return Ok(()) };
    if !route.local || route.link == link.index {
        return Ok(());
    }

    let other_link = match kernel.link(Netns::Host, &LinkName::Index(route.link))? {
        // Tolerate the address on a bridge that is down, such as another container engine's stale bridge. Such a bridge
        // has no subnet route that could compete.
        Some(Link { kind: LinkKind::Bridge { .. }, up: false, .. }) => return Ok(()),
        Some(other_link) => other_link.name,
        None => format!("link {}", route.link),
    };
    let what = if matches!(link.kind, LinkKind::Bridge { .. }) {
        "failed to set bridge addr: the gateway address"
    } else {
        "the address"
    };
    Err(Error::config(format!("{what} {} of {name:?} is taken: {other_link:?} has it", address.addr()))
        .with_details("give this network a subnet of its own, or remove the address from the other interface"))
}

/// Fails if adding `address` to `link` would divert traffic from another host link.
///
/// Together with the address, the kernel adds a route to the address's subnet. This function looks for two things in
/// that subnet that the new route could cut off: the addresses of other links, and the host's default gateway.
fn refuse_overlap(kernel: &mut dyn Kernel, name: &str, link: &Link, address: IpNet) -> Result<(), Error> {
    // A /32 or /128 address has no subnet that could divert traffic.
    if address.prefix_len() == address.max_prefix_len() {
        return Ok(());
    }
    let mut other_addresses = kernel.all_addresses(Netns::Host)?;
    other_addresses.retain(|(index, _)| *index != link.index);
    // The route with the longest prefix wins. So the route to a new /24 could take over the traffic of an existing /16
    // or /24, but not the traffic of a /25.
    let may_be_diverted = |net: &IpNet| net.prefix_len() <= address.prefix_len();
    let subnets = other_addresses.iter().filter(|(_, net)| address.contains(&net.addr()) && may_be_diverted(net));
    let mut diverted: Vec<(u32, String)> =
        subnets.map(|(index, net)| (*index, format!("the host's address {net}"))).collect();
    for route in kernel.default_routes(Netns::Host)?.iter().filter(|route| route.link != link.index) {
        let Some(gateway) = route.gateway.filter(|gateway| address.contains(gateway)) else { continue };
        let subnets = other_addresses.iter().filter(|(index, net)| *index == route.link && net.contains(&gateway));
        // The new subnet contains the host's default gateway. The host could lose its connection to that gateway in two
        // cases:
        // - The new address is the gateway's own address.
        // - The new route could override the subnet route by which the host reaches the gateway, because the new prefix
        //   is at least as long.
        //
        // In many clouds, the gateway lies outside the host's subnets, so `gateway_subnet` is `None`. The host then
        // reaches the gateway by a /32 or /128 route, which the new route cannot override.
        let gateway_subnet = subnets.map(|(_, net)| net).max_by_key(|net| net.prefix_len());
        if gateway == address.addr() || gateway_subnet.is_some_and(may_be_diverted) {
            diverted.push((route.link, format!("the host's default gateway {gateway}")));
        }
    }
    for (index, what) in diverted {
        // Skip a link that is down, because it carries no traffic that could be diverted.
        let Some(other) = kernel.link(Netns::Host, &LinkName::Index(index))?.filter(|other| other.up) else {
            continue;
        };
        return Err(Error::config(format!(
            "the subnet {} of {name:?} contains {what} on {:?}, so the host would lose its connection on that \
             interface",
            address.trunc(),
            other.name
        ))
        .with_details("give this network another subnet (subnet or ranges in ipam)"));
    }
    Ok(())
}
