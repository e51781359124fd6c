//! Finds and deletes the host links, such as the bridge, of a network that no container on this host uses.
//!
//! The functions need only the network's name. So they also work after the network's configuration was deleted, when no
//! plugin's DEL or GC can be called any more.

use cni_protocol::Error;
use model::errno::ENODEV;
use model::{
    ALL_LINKS, Change, HostLock, Kernel, Link, LinkKind, LinkName, LockMode, LockableKernel, Netns, SearchResult,
    network_group, network_of_alias,
};

use crate::deletion::delete_links;
use crate::errors::apply_all;
use crate::network::created_for;
use crate::resources::routing::{rule, unreachable};

/// Returns the names of the networks for which cnm has created a host link, such as a bridge. A network with several
/// links is listed several times.
pub fn networks_with_links(kernel: &mut dyn Kernel) -> Result<Vec<String>, Error> {
    let links = kernel.links(Netns::Host, ALL_LINKS)?;
    Ok(links.iter().filter_map(|link| network_of_alias(&link.alias)).map(str::to_owned).collect())
}

/// Returns the host links that cnm has created for `network`, such as its bridge, provided that all of them are unused.
/// The list is empty if a container on this host is connected to the network, or if anything else uses one of the
/// links.
pub fn unused_links(kernel: &mut dyn Kernel, network: &str) -> Result<Vec<Link>, Error> {
    let created = kernel.select_links(&created_for(network))?;
    if created.is_empty() {
        return Ok(created);
    }

    let is_created = |index: u32| created.iter().any(|link| link.index == index);
    let group = network_group(network);

    let uses_on_host = |link: &Link| {
        !is_created(link.index) && (link.group == group || is_stacked_on(link, &created) || is_created(link.master))
    };
    let uses_in_sandbox = |link: &Link| is_container_interface(link, group) || is_stacked_on(link, &created);
    // If the links of some namespace cannot be listed, assume that the network is in use.
    let used = !kernel.select_links(&uses_on_host)?.is_empty()
        || kernel.find_in_other_netns(None, &mut |other| uses_in_sandbox(&other.link))? != SearchResult::NotFound;
    Ok(if used { Vec::new() } else { created })
}

/// Whether `link` is stacked on one of the host links in `parents`, as a macvlan or VLAN is stacked on its parent.
///
/// A veth never counts as stacked. Its field `parent` names the other end of the veth pair, and the kernel deletes both
/// ends together.
fn is_stacked_on(link: &Link, parents: &[Link]) -> bool {
    link.parent_netns.is_none()
        && link.kind != LinkKind::Veth
        && parents.iter().any(|parent| parent.index == link.parent)
}

/// Whether `link`, a link outside the host's namespace, connects a container to the network, as a macvlan does. cnm
/// recognises such a link by the network's link group, `group`.
///
/// Veths, bridges, VXLAN and ifb devices do not count, because cnm sets their group only in the host's namespace.
/// Inside a container, they have the group only if the container runs its own cnm, with a network of the same name.
fn is_container_interface(link: &Link, group: u32) -> bool {
    link.group == group
        && !matches!(link.kind, LinkKind::Veth | LinkKind::Bridge { .. } | LinkKind::Vxlan(_) | LinkKind::Ifb)
}

/// Deletes and returns the links that [`unused_links`] lists. Also deletes the network's shared firewall rules, policy
/// routing rules and `unreachable` routes, and removes the network's subnets from their firewalld zone.
pub fn delete_unused_links(kernel: &mut dyn LockableKernel, network: &str) -> Result<Vec<Link>, Error> {
    // In the middle of an ADD, a network looks unused if the container's link does not exist yet. So take the host
    // lock, which the ADD of an overlay or macvlan holds until it has created that link.
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    let links = delete_under_lock(lock.kernel(), network)?;
    drop(lock);
    kernel.firewall().remove_from_zones(network)?;
    Ok(links)
}

/// Removes cnm's marks from the links of a network that other programs still use, for `cnm uninstall`. The links are
/// then like the reference plugins' links. Returns their names.
pub fn disown_links(kernel: &mut dyn Kernel, network: &str) -> Result<Vec<String>, Error> {
    let links = kernel.select_links(&created_for(network))?;
    rule::delete_all(kernel, network)?;
    unreachable::delete_all(kernel, network)?;
    for link in &links {
        // Remove the alias last, because a repeated call finds the network by it.
        let index = || LinkName::Index(link.index);
        apply_all(kernel, Netns::Host, &[Change::Group(index(), 0), Change::Alias(index(), String::new())], &[ENODEV])?;
    }
    Ok(links.into_iter().map(|link| link.name).collect())
}

/// Deletes an unused network's links, rules and `unreachable` routes. The caller must hold the host lock.
fn delete_under_lock(kernel: &mut dyn Kernel, network: &str) -> Result<Vec<Link>, Error> {
    let links = unused_links(kernel, network)?;
    if !links.is_empty() {
        // The firewall rules that a network's containers share are usually removed by the last DEL. But some networks
        // keep them, for example overlays with a routing mesh (`ingress`).
        kernel.firewall().remove_shared(network)?;
        rule::delete_all(kernel, network)?;
        unreachable::delete_all(kernel, network)?;
        delete_links(kernel, &links.iter().collect::<Vec<_>>())?;
    }
    Ok(links)
}
