//! Lists the connected containers' interfaces (*endpoints*) from the kernel's links, independently of any runtime's
//! saved state.
//!
//! Commands such as `cnm network rm` and `cnm prune` need the list to see whether a network is in use. ADD writes the
//! network name, container id and interface name (an `Owner`) into the alias of each endpoint's link.

use std::collections::HashSet;

use cni::{Code, Error};
use model::{Kernel, Link, LinkKind, Owner, SearchResult, network_group};

/// Returns the container interfaces (endpoints) that are connected to `network`, or to any network if it is `None`.
/// Omits an endpoint whose network namespace has been deleted.
///
/// Endpoints are recognised by the aliases of their links. ADD sets the alias no later than the addresses, so every
/// endpoint that has an address is found.
pub fn connected_endpoints(kernel: &mut dyn Kernel, network: Option<&str>) -> Result<Vec<Owner>, Error> {
    // ADD puts each endpoint's link into a link group whose number is derived from the network's name.
    let group = network.map(network_group);
    let is_selected = |link: &Link| group.is_none_or(|group| link.group == group);
    let mut links = kernel.select_links(&is_selected)?;

    let mut existing_netns_ids = HashSet::new();
    let mut in_sandboxes = Vec::new();
    // Visit the links in the other network namespaces. `find_in_other_netns` stops when the closure returns `true`, so
    // the closure always returns `false`.
    let searched = kernel.find_in_other_netns(None, &mut |other| {
        // This link's namespace still exists, so record its id. A veth on the host is no proof that its peer's
        // namespace exists, because the kernel keeps listing the veth while that namespace is being deleted.
        existing_netns_ids.insert(other.netns_id);
        // Collect the containers' interfaces. The namespace may also be a nested host, such as a cluster node that runs
        // in a container. So exclude the links that cnm creates on a host: host-side veths, and the ifb devices of the
        // plugin `bandwidth`.
        if is_selected(&other.link)
            && other.link.kind != LinkKind::Ifb
            && Owner::of_alias(&other.link.alias).is_some_and(|owner| owner.host_link() != other.link.name)
        {
            in_sandboxes.push(other.link.clone());
        }
        false
    })?;
    if searched == SearchResult::Unknown {
        return Err(Error::new(Code::TryAgain, "cannot list the interfaces in a network namespace")
            .with_details("cnm cannot tell whether the container in that namespace is connected; try again"));
    }

    // Keep only the host-side veths whose peer is in an existing namespace.
    links.retain(|link| link.parent_netns.is_some_and(|netns| existing_netns_ids.contains(&netns)));
    links.append(&mut in_sandboxes);
    // Read the `Owner` from each link's alias. Ignore a link that is not in its network's link group: DEL moves a link
    // to another group when it begins to remove the link.
    let owner = |link: &Link| Owner::of_alias(&link.alias).filter(|owner| link.group == network_group(&owner.network));
    Ok(links.iter().filter_map(owner).filter(|owner| network.is_none_or(|name| owner.network == name)).collect())
}
