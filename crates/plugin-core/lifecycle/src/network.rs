//! Deletes a network's shared objects, such as its bridge and masquerading rules, when DEL or GC has removed the last
//! endpoint on this host.
//!
//! Shared firewall rules are deleted with the last endpoint. For shared links, the network's [`LinkLifetime`] decides:
//! they are either deleted with the last endpoint, or kept until a GC finds that no container uses the network.
//!
//! A network has three link groups (`IFLA_GROUP`): `network_group` for its endpoints, `leaving_group` for the endpoints
//! that a DEL is removing, and `shared_group` for links such as its bridge.
//!
//! The host lock keeps the deletion of shared objects from overlapping with an ADD or a repair that creates them.
//!
//! The parameter `name` is always the network's name.

use cni_protocol::Error;
use model::{
    ALL_LINKS, EndpointLinks, HostLock, Kernel, Link, LinkKind, LinkLifetime, LockMode, LockableKernel, Netns, Network,
    SearchResult, SharedResource, leaving_group, network_alias, network_group, shared_group,
};

use crate::deletion::{delete_links, delete_links_of_network};
use crate::errors::Failures;
use crate::resources::parent;
use crate::resources::routing::{rule, unreachable};
use crate::veth::has_dead_peer;

/// Deletes a network's shared objects if it has no endpoint left on this host.
///
/// The remaining endpoints are found by their link group (`IFLA_GROUP`). Concurrent calls are safe:
///
/// - Each DEL takes its own link out of the group before it looks for other endpoints. So if the last two endpoints are
///   deleted at the same time, at least one DEL finds the group empty.
/// - If a concurrent ADD has already created its link, this function finds the link and deletes nothing. Otherwise the
///   ADD gets the host lock after the deletion, and creates the shared objects again.
pub(crate) fn delete_if_unused(kernel: &mut dyn LockableKernel, name: &str, network: &Network) -> Result<(), Error> {
    if has_endpoint(kernel, name, &network.endpoint_links)? {
        return Ok(());
    }
    // Take the host lock and look for endpoints again, because an ADD may have created one since the first check.
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    if has_endpoint(lock.kernel(), name, &network.endpoint_links)? {
        return Ok(());
    }

    let mut failures = Failures::default();
    failures.add(delete_shared(lock.kernel(), name, network));
    drop(lock);
    // If the network's firewall rules were deleted, also remove its subnets from their firewalld zone. firewalld can be
    // slow, so the host lock is released first.
    failures.add(kernel.firewall().remove_from_zones(name));
    failures.into_result()
}

/// Whether the network may have an endpoint on this host.
fn has_endpoint(kernel: &mut dyn Kernel, name: &str, endpoint_links: &EndpointLinks) -> Result<bool, Error> {
    Ok(match endpoint_links {
        // `EndpointLinks::None` means that the network's endpoints share no objects, so there is nothing to delete.
        // Pretend that the network is in use, so that the caller skips the clean-up.
        EndpointLinks::None => true,
        EndpointLinks::OnHost { bridge: None } => has_live_link(kernel, name, ALL_LINKS)?,
        EndpointLinks::OnHost { bridge: Some(bridge) } => match kernel.link_named(Netns::Host, bridge)? {
            Some(bridge) => has_live_link(kernel, name, bridge.index)?,
            None => false,
        },
        EndpointLinks::InSandboxes { kind } => {
            let group = network_group(name);
            // If a namespace could not be searched (`SearchResult::Unknown`), assume that it has an endpoint.
            kernel.find_in_other_netns(Some(kind), &mut |other| other.link.group == group)? != SearchResult::NotFound
        }
    })
}

/// Whether a port of `master`, or any link for `ALL_LINKS`, is in the network's link group.
///
/// The veth of a dead container does not count, so that the result does not depend on how busy the kernel is. Such
/// veths are deleted, because no link may outlast the rules that filter its packets.
fn has_live_link(kernel: &mut dyn Kernel, name: &str, master: u32) -> Result<bool, Error> {
    let group = network_group(name);
    // The first link is almost always alive, and listing all of them is slow.
    let Some(first) = kernel.find_link_of_group(master, group)? else { return Ok(false) };
    if !has_dead_peer(kernel, &first)? {
        return Ok(true);
    }

    let mut links = kernel.links(Netns::Host, master)?;
    links.retain(|link| link.group == group);
    for link in &links {
        if !has_dead_peer(kernel, link)? {
            return Ok(true);
        }
    }
    delete_links_of_network(kernel, name, &Vec::from_iter(&links))?;
    Ok(false)
}

/// Deletes the objects that a network's containers shared, such as its firewall rules. The caller must hold the host
/// lock exclusively, and must have found no container in the network.
fn delete_shared(kernel: &mut dyn Kernel, name: &str, network: &Network) -> Result<(), Error> {
    let mut failures = Failures::default();
    match (&network.endpoint_links, network.lifetime) {
        (EndpointLinks::InSandboxes { .. }, _) => {
            failures.add(kernel.firewall().remove_shared(name));
            failures.add(delete_parents(kernel, name, &network.resources));
        }
        (_, LinkLifetime::UntilGc) => {
            // The caller has looked for endpoints only on the configured bridge. But if the configuration has changed,
            // older endpoints may still be on the previous bridge. So search all of the host's links.
            if has_live_link(kernel, name, ALL_LINKS)? {
                return Ok(());
            }
            failures.add(kernel.firewall().remove_shared(name));
            failures.add(rule::delete_all(kernel, name));
        }
        (_, LinkLifetime::UntilLastEndpoint) => return delete_everything(kernel, name),
    }
    failures.into_result()
}

/// Deletes all links, routes and rules that cnm has created for the network. This includes objects from an earlier
/// configuration, such as a former bridge.
///
/// Does nothing if the network still has an endpoint on this host.
fn delete_everything(kernel: &mut dyn Kernel, name: &str) -> Result<(), Error> {
    let group = network_group(name);
    let is_created = created_for(name);
    let links = kernel.select_links(&|link| link.group == group || is_created(link))?;
    if links.iter().any(|link| link.group == group) {
        return Ok(());
    }
    let mut failures = Failures::default();
    failures.add(kernel.firewall().remove_shared(name));
    failures.add(rule::delete_all(kernel, name));
    failures.add(unreachable::delete_all(kernel, name));
    for link in &links {
        failures.add(delete_with_ports(kernel, name, link));
    }
    failures.into_result()
}

/// Deletes the links in `resources` that cnm has created for the network and that nothing uses. They are deleted in
/// reverse order of creation.
pub(crate) fn delete_unused_links(
    kernel: &mut dyn Kernel,
    name: &str,
    resources: &[SharedResource],
) -> Result<(), Error> {
    let mut failures = Failures::default();
    for spec in resources.iter().rev().filter_map(SharedResource::link) {
        if let Some(link) = failures.or_default(kernel.link_named(Netns::Host, &spec.name)) {
            failures.add(delete_with_ports(kernel, name, &link));
        }
    }
    failures.into_result()
}

/// Deletes the parent interfaces that cnm has created on the host, such as a dummy link or a VLAN interface. This
/// function is for networks like macvlan, in which each container's interface sits on top of such a parent.
///
/// Several networks can share a VLAN interface as their parent. So VLAN interfaces are deleted last, and only if
/// nothing uses them any more.
fn delete_parents(kernel: &mut dyn Kernel, name: &str, resources: &[SharedResource]) -> Result<(), Error> {
    let links = kernel.links(Netns::Host, ALL_LINKS)?;
    let is_created = created_for(name);
    let is_configured_parent = |link: &Link| {
        resources.iter().any(|resource| match resource {
            SharedResource::Parent { created_as: Some(spec), .. } => spec.name == link.name,
            _ => false,
        })
    };
    let (vlans, non_vlans): (Vec<&Link>, Vec<&Link>) =
        links.iter().partition(|link| matches!(link.kind, LinkKind::Vlan { .. }));
    let mut failures = Failures::default();
    // The links in `created` can be deleted in any order. If a dummy link is deleted before a macvlan on top of it, the
    // kernel deletes the macvlan, too, and `delete_links` ignores that the macvlan is missing.
    let created: Vec<&Link> = non_vlans.into_iter().filter(|link| is_created(link)).collect();
    failures.add(delete_links(kernel, &created));
    for vlan in vlans.into_iter().filter(|link| is_created(link) || is_configured_parent(link)) {
        failures.add(parent::delete_unused(kernel, vlan));
    }
    failures.into_result()
}

/// Deletes `link` if cnm has created it for the network and no port is attached to it.
///
/// If `link` is a bridge, it may have ports that cnm has created for the network as a whole, such as an overlay's VXLAN
/// device. These ports are deleted first, even if the bridge has to stay.
fn delete_with_ports(kernel: &mut dyn Kernel, name: &str, link: &Link) -> Result<(), Error> {
    let mut ports = kernel.links(Netns::Host, link.index)?;
    // Ignore the veths that a DEL is already removing: they must not keep the bridge alive.
    ports.retain(|port| port.group != leaving_group(name));
    let (shared, other_ports): (Vec<&Link>, Vec<&Link>) =
        ports.iter().partition(|port| port.group == shared_group(name));
    // If a port cannot be deleted, return without deleting the bridge. The next attempt needs the bridge to find the
    // remaining ports.
    delete_links(kernel, &shared)?;
    if other_ports.is_empty() && created_for(name)(link) { delete_links(kernel, &[link]) } else { Ok(()) }
}

/// Returns a predicate for the links that cnm has created for the network. They are recognised by their alias, or by
/// their link group if the process was killed before it set the alias.
pub(crate) fn created_for(network: &str) -> impl Fn(&Link) -> bool + use<> {
    let alias = network_alias(network);
    let group = shared_group(network);
    move |link| link.alias == alias || (link.alias.is_empty() && link.group == group)
}
