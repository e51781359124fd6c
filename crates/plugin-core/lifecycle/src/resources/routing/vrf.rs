//! Puts a container's interface into a VRF, for the plugin `vrf`.
//!
//! The VRF is a device with its own routing table in the sandbox.
//!
//! When an interface joins a VRF, the kernel brings it down and up, which deletes its routes and IPv6 addresses. This
//! module restores them, and moves the routes of the table `main` to the VRF's table.

use std::net::IpAddr;

use cni_protocol::Error;
use model::configuration::MAX_LINK_NAME;
use model::errno::{EEXIST, EINVAL, ENODEV, ESRCH};
use model::{
    ALL_LINKS, Address, AddressState, AttachmentId, Change, Kernel, Link, LinkKind, LinkName, LinkSpec, Netns, Route,
    VrfPort,
};

use super::source_routing::{KERNEL_TABLES, TABLE_MAIN};
use crate::errors::{apply_all, drift, missing};
use crate::resources::address::is_link_local;
use crate::session::Session;

struct Vrf {
    index: u32,
    table: u32,
}

/// Puts the container's interface `config.link` into the VRF, and creates the VRF if it is missing. The function is
/// idempotent.
pub(crate) fn join(session: &mut Session<'_>, config: &VrfPort) -> Result<(), Error> {
    let was_in_deleted_vrf = delete_outdated_vrf(session, config)?;
    let Vrf { index: vrf, table } = ensure(session, config)?;
    let Some(link) = session.link(Netns::Sandbox, &config.link)? else {
        return Err(Error::internal(format!("could not get link by name {}", config.link))
            .with_details("in `plugins`, put the `vrf` plugin after the plugin that creates the interface"));
    };

    // Collect the routes and IPv6 addresses, to add them again below:
    // - If the link has no master yet, it still has them, so read them from the kernel.
    // - If an earlier ADD has put the link into the VRF, they may be gone already, so take them from `config`. This
    //   also applies if `delete_outdated_vrf` has just deleted that VRF.
    let (addresses, routes) = if was_in_deleted_vrf || link.master == vrf {
        (config.addresses.clone(), config.routes.clone())
    } else if link.master == 0 {
        removed_by_kernel(session.kernel, &link)?
    } else {
        let master = session.kernel.link(Netns::Sandbox, &LinkName::Index(link.master))?.unwrap_or_default();
        return Err(Error::internal(format!("interface {} has already a master set: {}", config.link, master.name))
            .with_details(
                "an interface can belong to only one VRF, bridge or bond (its master); remove the `vrf` plugin, or \
                 the plugin that sets this master",
            ));
    };

    if link.master != vrf {
        session.apply(Netns::Sandbox, Change::Master(LinkName::Index(link.index), vrf))?;
        session.clear_cache();
    }

    let changes: Vec<Change> =
        addresses.iter().map(|address| Change::AddAddress(LinkName::Index(link.index), *address)).collect();
    apply_all(session.kernel, Netns::Sandbox, &changes, &[EEXIST])?;
    for address in &addresses {
        // The address receives nothing until the kernel has added its local route to the VRF's table.
        if let IpAddr::V6(ip) = address.net.addr()
            && session.kernel.wait_for_address(Netns::Sandbox, link.index, ip)? == AddressState::Pending
        {
            break;
        }
    }
    routes.into_iter().try_for_each(|route| move_route(session, Route { link: link.index, ..route }, table))
}

/// Restores a route that the link lost when it joined the VRF. If the route was in the table `main`, it is added to the
/// VRF's `table` instead. Any other route keeps its table.
fn move_route(session: &mut Session<'_>, mut route: Route, table: u32) -> Result<(), Error> {
    if route.table.is_none_or(|table| table == TABLE_MAIN) {
        // Usually the kernel has removed the route from `main` when the link joined the VRF. But it keeps a route that
        // is one next hop of an IPv6 multipath route. To be safe, delete every IPv6 route that has a gateway. Ignore
        // ESRCH: the kernel has already removed the route.
        if route.dst.addr().is_ipv6() && route.gateway.is_some() {
            apply_all(session.kernel, Netns::Sandbox, &[Change::DeleteRoute(route.clone())], &[ESRCH])?;
        }
        route.table = Some(table);
    }

    match session.apply(Netns::Sandbox, Change::AddRoute(route.clone())) {
        Err(error) if error.errno == EEXIST => Ok(()),
        // Retry without the preferred source (`src`). Joining the VRF restarts IPv6 duplicate address detection, and
        // the kernel refuses a tentative address as source.
        Err(error) if error.errno == EINVAL && route.source.is_some() => {
            apply_all(session.kernel, Netns::Sandbox, &[Change::AddRoute(Route { source: None, ..route })], &[EEXIST])
        }
        outcome => Ok(outcome?),
    }
}

/// Deletes the VRF if its routing table differs from `config.table`, so that the caller can create the VRF again.
/// Returns whether the VRF was deleted.
///
/// The VRF is deleted only if `config.link` is its only interface. In that case, an earlier ADD for this link is
/// assumed to have created the VRF.
fn delete_outdated_vrf(session: &mut Session<'_>, config: &VrfPort) -> Result<bool, Error> {
    let Some(vrf) = session.link(Netns::Sandbox, &config.vrf)? else { return Ok(false) };
    if !matches!((&vrf.kind, config.table), (LinkKind::Vrf { table }, Some(wanted)) if *table != wanted) {
        return Ok(false);
    }

    let ports = session.kernel.links(Netns::Sandbox, vrf.index)?;
    let is_only_port = matches!(ports.as_slice(), [only] if only.name == config.link);
    if is_only_port {
        session.apply(Netns::Sandbox, Change::DeleteLink(LinkName::Index(vrf.index)))?;
        session.clear_cache();
    }
    Ok(is_only_port)
}

/// Creates the VRF if it is missing, brings it up, and returns its link index and routing table.
fn ensure(session: &mut Session<'_>, config: &VrfPort) -> Result<Vrf, Error> {
    let name = &config.vrf;
    if session.link(Netns::Sandbox, name)?.is_none() {
        if name.len() > MAX_LINK_NAME {
            return Err(Error::config(format!("vrfname: the container has no VRF {name}"))
                .with_details("the name of a new VRF has at most 15 bytes: choose a shorter vrfname"));
        }
        let table = match config.table {
            Some(table) => table,
            None => unused_table(session.kernel)?,
        };
        let spec = LinkSpec { netns: Netns::Sandbox, up: true, ..LinkSpec::new(name, LinkKind::Vrf { table }) };
        match session.kernel.create(&spec) {
            // Ignore EEXIST: a concurrent call for this sandbox has just created the VRF.
            Err(error) if error.errno == EEXIST => {}
            other => drop(other?),
        }
        session.clear_cache();
    }

    let link = session.link(Netns::Sandbox, name)?;
    let link = link.ok_or_else(|| Error::internal(format!("VRF {name} was deleted; try again")))?;
    let LinkKind::Vrf { table } = link.kind else {
        return Err(Error::config(format!("vrfname: {name} is not a VRF"))
            .with_details("the container already has an interface of this name: choose another vrfname"));
    };
    if config.table.is_some_and(|wanted| wanted != table) {
        return Err(Error::config(format!("VRF {name} already exist with different routing table {table}"))
            .with_details("networks that share a VRF need the same value for the key `table`, or must omit it"));
    }

    if !link.up {
        session.apply(Netns::Sandbox, Change::Up(LinkName::Index(link.index), true))?;
    }
    Ok(Vrf { index: link.index, table })
}

/// Returns the lowest routing table number that is neither reserved by the kernel nor used by a VRF in the sandbox.
fn unused_table(kernel: &mut dyn Kernel) -> Result<u32, Error> {
    let links = kernel.links(Netns::Sandbox, ALL_LINKS)?;
    let is_used =
        |table: u32| KERNEL_TABLES.contains(&table) || links.iter().any(|link| link.kind == LinkKind::Vrf { table });
    Ok((1..).find(|table| !is_used(*table)).unwrap_or(1))
}

/// Returns the IPv6 addresses and the routes that the kernel will delete when `link` joins a VRF.
///
/// The result omits what the kernel creates again by itself: link-local addresses, and the routes to the link's own
/// subnets.
fn removed_by_kernel(kernel: &mut dyn Kernel, link: &Link) -> Result<(Vec<Address>, Vec<Route>), Error> {
    let mut addresses = kernel.addresses(Netns::Sandbox, link.index)?;
    addresses.retain(|address| !is_link_local(*address));

    let mut routes = kernel.routes(Netns::Sandbox, link.index)?;
    let is_subnet = |route: &Route| {
        route.gateway.is_none()
            && (is_link_local(route.dst) || addresses.iter().any(|address| address.trunc() == route.dst.trunc()))
    };
    routes.retain(|route| !is_subnet(route));
    // On-link routes first: the kernel refuses a gateway that it has no route to.
    routes.sort_by_key(|route| route.gateway.is_some());
    addresses.retain(|address| address.addr().is_ipv6());
    Ok((addresses.into_iter().map(Address::without_dad).collect(), routes))
}

/// Checks that the VRF exists with the configured routing table, and that the container's interface belongs to it. The
/// interface's addresses and routes are checked by the plugin that has created them.
pub(crate) fn check(session: &mut Session<'_>, config: &VrfPort) -> Result<(), Error> {
    let VrfPort { vrf: name, link, .. } = config;
    let vrf = session.link(Netns::Sandbox, name)?.ok_or_else(|| missing(format!("VRF {name} in the sandbox")))?;
    match (vrf.kind, config.table) {
        (LinkKind::Vrf { table }, wanted) if wanted.is_none_or(|wanted| wanted == table) => {}
        (LinkKind::Vrf { table }, Some(wanted)) => {
            return Err(drift(format!("VRF {name} in the sandbox"), format!("has table {table}, not {wanted}")));
        }
        _ => return Err(drift(format!("{name} in the sandbox"), "is not a VRF")),
    }

    if session.link(Netns::Sandbox, link)?.is_some_and(|link| link.master == vrf.index) {
        return Ok(());
    }
    Err(drift(
        format!("failed to find {link} associated to vrf {name}: the interface"),
        "is not in this VRF, or does not exist",
    ))
}

/// Removes the container's interface from the VRF `name`. If the VRF has no other interface, deletes the VRF.
pub(crate) fn leave(kernel: &mut dyn Kernel, attachment: &AttachmentId, name: &str) -> Result<(), Error> {
    let Some(vrf @ Link { kind: LinkKind::Vrf { .. }, .. }) = kernel.link_named(Netns::Sandbox, name)? else {
        return Ok(());
    };

    let ports = kernel.links(Netns::Sandbox, vrf.index)?;
    let (leaving, staying): (Vec<&Link>, Vec<&Link>) = ports.iter().partition(|port| port.name == attachment.ifname);
    let changes: Vec<Change> = if staying.is_empty() {
        vec![Change::DeleteLink(LinkName::Index(vrf.index))]
    } else {
        // The master index 0 releases a link from its master.
        leaving.iter().map(|port| Change::Master(LinkName::Index(port.index), 0)).collect()
    };
    apply_all(kernel, Netns::Sandbox, &changes, &[ENODEV])
}
