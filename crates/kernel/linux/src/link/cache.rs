//! Caches the lists of links of the host and of the other network namespaces.
//!
//! Without the cache, listing the links of 1,000 containers takes 60 ms each time. Only processes that handle many
//! networks enable the cache.
//!
//! Before each use, the cache reads the kernel's pending netlink notifications, and invalidates the entries that have
//! changed. The kernel sends the notification before it acknowledges a change, so the cache never misses a completed
//! change. The one exception is described at `may_change_unnoticed`.
//!
//! Other namespaces are identified by their netns ID (nsid), as in `ip netns list-id`.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

use model::{KernelError, Link, LinkInOtherNetns, LinkName, Netns};
use netlink::{Netlink, read_u16, read_u32};
use nix::errno::Errno;
use nix::libc::{RTM_DELLINK, RTM_NEWLINK, RTNLGRP_LINK, RTNLGRP_NSID};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};

use super::message;
use super::netns_id;
use crate::sockets::Sockets;

/// Length of `struct nlmsghdr`.
const NLMSG_HEADER: usize = 16;

static CACHE: Mutex<Option<LinkCache>> = Mutex::new(None);

/// A cache of netlink link dumps.
pub(super) struct LinkCache {
    notifications: Netlink,
    /// The links of the host, by index. `None` if they must be listed again.
    host: Option<BTreeMap<u32, Link>>,
    /// The indexes of host links that have to be looked up again.
    changed: BTreeSet<u32>,
    /// The IDs of the other network namespaces. `None` if they must be listed again.
    netns_ids: Option<Vec<i32>>,
    /// The links of each other network namespace. The key is the namespace's ID (nsid).
    other_netns_links: HashMap<i32, Vec<LinkInOtherNetns>>,
}

/// Tries to enable the cache for the calling thread's network namespace. Without privileges, the cache stays off.
pub(crate) fn enable() {
    *lock() = subscribe().ok().map(|notifications| LinkCache {
        notifications,
        host: None,
        changed: BTreeSet::new(),
        netns_ids: None,
        other_netns_links: HashMap::new(),
    });
}

/// Opens a socket that receives the changes of links and netns IDs from all network namespaces.
fn subscribe() -> io::Result<Netlink> {
    let mut socket = Netlink::open(netlink::ROUTE)?;
    socket.join_all(&[RTNLGRP_LINK, RTNLGRP_NSID])?;
    socket.socket().set_listen_all_namespaces(true)?;
    Ok(socket)
}

fn lock() -> MutexGuard<'static, Option<LinkCache>> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Locks the cache, and invalidates the entries that the kernel has reported as changed. The guard holds `None` if the
/// cache is disabled.
pub(super) fn current() -> MutexGuard<'static, Option<LinkCache>> {
    let mut guard = lock();
    if let Some(cache) = &mut *guard {
        cache.read_notifications();
    }
    guard
}

/// Whether a cached link may be outdated even without a notification, and so must be looked up again on each use.
///
/// While a link is down, the kernel sends no notification when the link's alias or group changes. cnm needs these two
/// attributes only for its own links, which are never in group 0. So this function returns true for a link that is down
/// and is not in group 0.
fn may_change_unnoticed(link: &Link) -> bool {
    !link.up && link.group != 0
}

impl LinkCache {
    pub(super) fn host_links(&mut self, sockets: &mut Sockets) -> Result<impl Iterator<Item = &Link>, KernelError> {
        let links = match self.host.take() {
            Some(mut links) => {
                self.changed.extend(links.values().filter(|link| may_change_unnoticed(link)).map(|link| link.index));
                for &index in &self.changed {
                    let request = |batch: &mut _| message::request_one(batch, &LinkName::Index(index));
                    let what = || format!("look up link {index} on the host");
                    links.remove(&index);
                    // With ENODEV, `get` returns `None`, so a deleted link stays out of the cache.
                    let link = sockets.get(Netns::Host, &what, &[Errno::ENODEV], request, message::parse)?;
                    links.extend(link.map(|link| (index, link)));
                }
                links
            }
            None => {
                let links = sockets.dump(Netns::Host, "list links", message::request_all, message::parse)?;
                links.into_iter().map(|link| (link.index, link)).collect()
            }
        };
        self.changed.clear();
        Ok(self.host.insert(links).values())
    }

    pub(super) fn netns_ids(&mut self, sockets: &mut Sockets) -> Result<Vec<i32>, KernelError> {
        let ids = self.netns_ids.take().map_or_else(|| netns_id::list(sockets), Ok)?;
        Ok(self.netns_ids.insert(ids).clone())
    }

    /// Returns the links of another network namespace. Calls `list` if they may have changed.
    pub(super) fn links_of(
        &mut self,
        netns_id: i32,
        list: impl FnOnce() -> Result<Vec<LinkInOtherNetns>, KernelError>,
    ) -> Result<&[LinkInOtherNetns], KernelError> {
        Ok(match self.other_netns_links.entry(netns_id) {
            Entry::Occupied(known) if !known.get().iter().any(|other| may_change_unnoticed(&other.link)) => {
                known.into_mut()
            }
            entry => entry.insert_entry(list()?).into_mut(),
        })
    }

    fn read_notifications(&mut self) {
        loop {
            match self.read_notification() {
                Ok(()) | Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return,
                Err(errno) => {
                    // Notifications may have been lost, so discard the whole cache.
                    self.host = None;
                    self.netns_ids = None;
                    self.other_netns_links.clear();
                    // ENOBUFS means that the socket's queue has overflowed. Keep reading in that case, because the
                    // kernel sends no new notification until the queue is empty.
                    if errno != Errno::ENOBUFS {
                        return;
                    }
                }
            }
        }
    }

    /// Reads the header of one notification, and invalidates the cached link or namespace that it refers to.
    fn read_notification(&mut self) -> Result<(), Errno> {
        // Read only the first 12 bytes of the payload, which contain the link index or the netns ID. The kernel
        // discards the rest of the message.
        let mut bytes = [0; NLMSG_HEADER + 12];
        let mut control = nix::cmsg_space!(i32);
        let mut buffers = [IoSliceMut::new(&mut bytes)];
        let socket = self.notifications.socket().as_raw_fd();
        let received = recvmsg::<()>(socket, &mut buffers, Some(&mut control), MsgFlags::MSG_DONTWAIT)?;
        // If the change happened in another namespace, the control message `NETLINK_LISTEN_ALL_NSID` contains that
        // namespace's ID.
        for message in received.cmsgs()? {
            if let ControlMessageOwned::Unknown(message) = message {
                self.other_netns_links.remove(&read_u32(&message.data_bytes).cast_signed());
            }
        }

        let payload = &bytes[NLMSG_HEADER..];
        let message_type = read_u16(&bytes[4..]);
        if [RTM_NEWLINK, RTM_DELLINK].contains(&message_type) {
            // Invalidate the host's link with this index, even if the notification has a netns ID and so seems to come
            // from another namespace. The host's own namespace may have an ID, too.
            let link_index = read_u32(&payload[4..]);
            self.changed.insert(link_index);
        } else {
            // This notification reports that a netns ID was assigned or freed. The ID is in the first attribute
            // (`NETNSA_NSID`). Discard the links cached under this ID, because the kernel reuses IDs.
            self.other_netns_links.remove(&read_u32(&payload[8..]).cast_signed());
            self.netns_ids = None;
        }
        Ok(())
    }
}
