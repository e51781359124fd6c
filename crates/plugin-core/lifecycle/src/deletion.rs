//! Deletes links of the host.

use cni_protocol::Error;
use model::errno::ENODEV;
use model::{Change, Kernel, Link, LinkName, Netns, leaving_group};

use crate::errors::apply_all;

/// Deletes links of the host, and ignores links that are already deleted.
pub(crate) fn delete_links(kernel: &mut dyn Kernel, links: &[&Link]) -> Result<(), Error> {
    let changes: Vec<Change> = links.iter().map(|link| Change::DeleteLink(LinkName::Index(link.index))).collect();
    apply_all(kernel, Netns::Host, &changes, &[ENODEV])
}

/// Deletes the host-side links of a network's endpoints.
///
/// The kernel takes about 20 ms for each delete request, however many links it covers. So several links are first moved
/// into one link group, which is then deleted at once, like `ip link delete group N`.
pub(crate) fn delete_links_of_network(kernel: &mut dyn Kernel, network: &str, links: &[&Link]) -> Result<(), Error> {
    if links.len() < 2 {
        return delete_links(kernel, links);
    }
    let group = leaving_group(network);
    let leave = |link: &&Link| Change::Group(LinkName::Index(link.index), group);
    apply_all(kernel, Netns::Host, &links.iter().map(leave).collect::<Vec<_>>(), &[ENODEV])?;
    apply_all(kernel, Netns::Host, &[Change::DeleteGroup(group)], &[ENODEV])
}
