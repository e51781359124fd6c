//! Lists and deletes links in other containers' network namespaces, without entering them.
//!
//! DEL and GC need this for links such as macvlans, which have no end on the host. A request names the namespace by its
//! netns ID (`IFLA_TARGET_NETNSID`).

use std::borrow::Cow;
use std::os::fd::AsRawFd;

use model::{KernelError, Link, LinkInOtherNetns, Netns, SearchResult};
use netlink::{Batch, Message, flags, refused};
use nix::errno::Errno;
use nix::libc::{IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_TARGET_NETNSID, RTM_DELLINK, RTM_GETLINK};

use super::cache;
use super::message::{header, parse};
use super::netns_id;
use crate::sockets::Sockets;

/// Searches the network namespaces other than the host's, and returns the first link for which `wanted` returns `true`.
/// `kind` limits the search to one link type, such as `macvlan`.
pub(crate) fn find_in_other_netns(
    sockets: &mut Sockets,
    kind: Option<&str>,
    wanted: &mut dyn FnMut(&LinkInOtherNetns) -> bool,
) -> Result<SearchResult, KernelError> {
    let mut cache = cache::current();
    let ids = match &mut *cache {
        Some(cache) => cache.netns_ids(sockets)?,
        None => netns_id::list(sockets)?,
    };

    let mut host_id = get_host_id(sockets)?;
    let mut unreadable = false;
    for netns_id in ids {
        if Some(netns_id) == host_id {
            continue;
        }
        let links = match &mut *cache {
            // Cache the links of all kinds (`None`), because a later search may want another kind.
            Some(cache) => cache.links_of(netns_id, || list(sockets, netns_id, None, &mut host_id)).map(Cow::from),
            None => list(sockets, netns_id, kind, &mut host_id).map(Cow::from),
        };
        let links = match links {
            Ok(links) => links,
            Err(error) if error.is_temporary() => return Err(error),
            // A namespace that can never be listed, such as another user's, must not fail every DEL.
            Err(_) => {
                unreadable = true;
                continue;
            }
        };

        // Filter by kind again: the kernel ignores the dump's filter if the module for this kind is not loaded.
        let mut links = links.iter().filter(|other| kind.is_none_or(|kind| other.link.kind.name() == kind));
        if let Some(link) = links.find(|other| wanted(other)) {
            return Ok(SearchResult::Found(link.clone()));
        }
    }
    Ok(if unreadable { SearchResult::Unknown } else { SearchResult::NotFound })
}

/// Returns the netns ID by which the host refers to its own network namespace, or `None` if no such ID is assigned. The
/// kernel uses this ID to report that a container's link has its parent on the host.
fn get_host_id(sockets: &mut Sockets) -> Result<Option<i32>, KernelError> {
    let host = sockets.open_host_netns()?;
    netns_id::get(sockets, host.as_raw_fd(), "look up the id of the host's namespace")
}

/// Returns the links in the network namespace `netns_id`. `kind` is passed to the kernel as a filter.
///
/// In the result, `parent_netns` is `None` if a link's parent is on the host. Otherwise it is the netns ID of the
/// parent's namespace.
///
/// `host_id` is the netns ID of the host's own namespace, by which a parent on the host is recognised. It is `None` if
/// the kernel has not assigned that ID yet. This function updates it, because listing the links can make the kernel
/// assign the ID.
fn list(
    sockets: &mut Sockets,
    netns_id: i32,
    kind: Option<&str>,
    host_id: &mut Option<i32>,
) -> Result<Vec<LinkInOtherNetns>, KernelError> {
    let links = dump(sockets, netns_id, kind)?;
    if host_id.is_none() && links.iter().any(|link| link.parent_netns.is_some()) {
        // The kernel assigns the host's own netns ID when a dump first reports a link whose parent is on the host.
        *host_id = get_host_id(sockets)?;
    }

    let seen_from_host = |link: Link| {
        let parent_netns = match link.parent_netns {
            // The kernel reports no netns ID for a parent that is in the same namespace as the link.
            None => Some(netns_id),
            id if id == *host_id => None,
            id => id,
        };
        LinkInOtherNetns { netns_id, link: Link { parent_netns, ..link } }
    };
    Ok(links.into_iter().map(seen_from_host).collect())
}

/// Returns the links in the network namespace `netns_id`, as the kernel reports them.
fn dump(sockets: &mut Sockets, netns_id: i32, kind: Option<&str>) -> Result<Vec<Link>, KernelError> {
    let request = |batch: &mut Batch| {
        // Omit `IFLA_EXT_MASK`: it makes the kernel first compute the message size of every host link, which is slow.
        batch.list(RTM_GETLINK, &header(0, 0, 0, 0));
        batch.u32(IFLA_TARGET_NETNSID, netns_id.cast_unsigned());
        if let Some(kind) = kind {
            batch.nest(IFLA_LINKINFO, |info| info.text(IFLA_INFO_KIND, kind));
        }
    };
    let parse = |links: &mut Vec<Link>, message: Message<'_>| links.extend(parse(&message));
    match sockets.socket(Netns::Host)?.dump_changing(request, parse) {
        // EINVAL means that no namespace has this netns ID: the namespace was deleted after the caller listed the IDs.
        Err(refusal) if refusal.errno == Errno::EINVAL as i32 => Ok(Vec::new()),
        other => other.map_err(|refusal| refused(format!("list the links of namespace {netns_id}"), refusal)),
    }
}

/// Adds a request to `batch` that deletes a link in the network namespace `netns_id`. `index` is the link's interface
/// index in that namespace.
pub(crate) fn delete_in_other_netns(batch: &mut Batch, netns_id: i32, index: u32) {
    batch.message(RTM_DELLINK, flags::ACK, &header(0, index, 0, 0));
    batch.u32(IFLA_TARGET_NETNSID, netns_id.cast_unsigned());
}
