//! The endpoints that exist in the kernel, whichever runtime has created them, and wherever it has saved that.

use std::collections::HashSet;

use cni::{Code, Error};
use model::{Kernel, Link, LinkKind, Owner, SearchResult, network_group};

/// The endpoints of one network, or of all, whose interface is in an existing network namespace. Their links say in the
/// alias to which endpoint they belong, from the moment when it has its addresses.
///
/// # Errors
/// When the kernel does not list all links.
pub fn connected_endpoints(kernel: &mut dyn Kernel, network: Option<&str>) -> Result<Vec<Owner>, Error> {
    let group = network.map(network_group);
    let is_selected = |link: &Link| group.is_none_or(|group| link.group == group);
    let mut links = kernel.select_links(&is_selected)?;

    let (mut existing, mut in_sandboxes) = (HashSet::new(), Vec::new());
    let searched = kernel.find_in_other_netns(None, &mut |other| {
        // The kernel lists no links of a namespace that it is deleting, but still the other ends on the host.
        existing.insert(other.netns_id);
        // The host's end of a veth pair belongs to another host that shares the kernel, like a node of a cluster in a
        // container. So does the ifb of `bandwidth`.
        if is_selected(&other.link)
            && other.link.kind != LinkKind::Ifb
            && Owner::of_alias(&other.link.alias).is_some_and(|owner| owner.host_link() != other.link.name)
        {
            in_sandboxes.push(other.link.clone());
        }
        false
    })?;
    if searched == SearchResult::Unknown {
        return Err(Error::new(Code::TryAgain, "the links of a network namespace cannot be listed")
            .with_details("so it is unknown whether its container is connected; try again"));
    }

    links.retain(|link| link.parent_netns.is_some_and(|netns| existing.contains(&netns)));
    links.append(&mut in_sandboxes);
    let owner = |link: &Link| Owner::of_alias(&link.alias).filter(|owner| link.group == network_group(&owner.network));
    Ok(links.iter().filter_map(owner).filter(|owner| network.is_none_or(|name| owner.network == name)).collect())
}
