//! Finds and deletes the stale host links of networks whose configuration was deleted. Without a configuration, no
//! plugin's DEL or GC can be called for them.

use cni::Error;
use model::{
    ALL_LINKS, HostLock, Kernel, Link, LinkKind, LockMode, LockableKernel, Netns, Owner, SearchResult, network_group,
};

use crate::deletion::delete_links;
use crate::network::created_for;
use crate::resources::routing::{rule, unreachable};

/// Returns the networks for which links of the host were created. A network is listed once for each link.
pub fn networks_with_links(kernel: &mut dyn Kernel) -> Result<Vec<String>, Error> {
    let links = kernel.links(Netns::Host, ALL_LINKS)?;
    Ok(links.iter().filter_map(|link| Owner::network_of_alias(&link.alias)).map(str::to_owned).collect())
}

/// Returns the links of the host that were created for a network. Empty if the network has an endpoint on this host, or
/// if something else uses one of the links.
pub fn unused_links(kernel: &mut dyn Kernel, network: &str) -> Result<Vec<Link>, Error> {
    let created = kernel.select_links(&created_for(network))?;
    if created.is_empty() {
        return Ok(created);
    }

    let is_created = |index: u32| created.iter().any(|link| link.index == index);
    // cnm labels a network's endpoints with a link group (`ip link show group N`), derived from the network's name.
    let group = network_group(network);

    let uses_on_host = |link: &Link| {
        !is_created(link.index) && (link.group == group || is_stacked_on(link, &created) || is_created(link.master))
    };
    let uses_in_sandbox = |link: &Link| is_container_interface(link, group) || is_stacked_on(link, &created);
    let used = !kernel.select_links(&uses_on_host)?.is_empty()
        || kernel.find_in_other_netns(None, &mut |other| uses_in_sandbox(&other.link))? != SearchResult::NotFound;
    Ok(if used { Vec::new() } else { created })
}

/// Whether the parent of `link` is one of the host's links `parents`. A veth does not count: its `parent` is only its
/// peer, which is deleted together with it.
fn is_stacked_on(link: &Link, parents: &[Link]) -> bool {
    link.parent_netns.is_none()
        && link.kind != LinkKind::Veth
        && parents.iter().any(|parent| parent.index == link.parent)
}

/// Whether a link in another namespace is a container's interface, such as a macvlan, in the network with this link
/// group.
///
/// cnm gives veths, bridges, VXLAN and ifb devices a group only on the host. In another namespace, they belong to a
/// second cnm, which runs in a container and has a network of the same name.
fn is_container_interface(link: &Link, group: u32) -> bool {
    link.group == group
        && !matches!(link.kind, LinkKind::Veth | LinkKind::Bridge { .. } | LinkKind::Vxlan(_) | LinkKind::Ifb)
}

/// Deletes and returns the links that [`unused_links`] lists. Also deletes the network's shared firewall rules, policy
/// routing rules and `unreachable` routes, and removes the network's subnets from their firewalld zone.
pub fn delete_unused_links(kernel: &mut dyn LockableKernel, network: &str) -> Result<Vec<Link>, Error> {
    // Take the host lock, so that a network does not look unused during an ADD. An overlay's or macvlan's ADD holds the
    // lock until its endpoint's link exists.
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    let links = delete_under_lock(lock.kernel(), network)?;
    drop(lock);
    kernel.firewall().remove_from_zones(network)?;
    Ok(links)
}

/// Deletes an unused network's links, rules and `unreachable` routes. The caller must hold the host lock.
fn delete_under_lock(kernel: &mut dyn Kernel, network: &str) -> Result<Vec<Link>, Error> {
    let links = unused_links(kernel, network)?;
    if !links.is_empty() {
        // Some networks, such as ingress overlays, still have their shared firewall rules after the last DEL.
        kernel.firewall().remove_shared(network)?;
        rule::delete_all(kernel, network)?;
        unreachable::delete_all(kernel, network)?;
        delete_links(kernel, &links.iter().collect::<Vec<_>>())?;
    }
    Ok(links)
}
