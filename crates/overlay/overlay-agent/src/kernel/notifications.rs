//! Subscribes to the kernel's netlink notifications about links, addresses, forwarding (FDB) entries and neighbour
//! entries, so that the agent notices when an overlay changes on this host. Filters out the notifications that would
//! wake the agent needlessly.

use std::io;

use netlink::{Message, messages, read_u16};
use netlink_sys::AsyncSocket as _;
use nix::libc::{
    AF_BRIDGE, BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, NETLINK_ROUTE, NUD_PERMANENT,
    RTM_DELNEIGH, RTM_NEWNEIGH, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR, RTNLGRP_LINK, RTNLGRP_NEIGH,
};
use socket2::{SockFilter, SockRef};

use crate::notifications::{NotificationSocket, Notifications, subscribe};

/// The flag that the agent sets on the forwarding and neighbour entries for other hosts (`linux/neighbour.h`).
const NTF_EXT_LEARNED: u32 = 0x10;
/// The offset of `ndm_state` in `struct ndmsg`. Every netlink message about an FDB entry or a neighbour entry has this
/// struct at the start of its payload.
const NDM_STATE_OFFSET: usize = 8;

/// Subscribes to the changes of links, addresses and neighbours that can affect an overlay.
pub fn watch_overlays() -> io::Result<Notifications> {
    let groups = [RTNLGRP_LINK, RTNLGRP_NEIGH, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR];
    let socket = subscribe(NETLINK_ROUTE, &groups)?;
    SockRef::from(socket.socket_ref()).attach_filter(&without_remote_entries())?;
    Ok(overlay_notifications(socket))
}

/// Wraps a socket so that it yields only the notifications that can affect an overlay.
pub(crate) fn overlay_notifications(socket: impl NotificationSocket) -> Notifications {
    Notifications::new(socket, is_relevant, has_new_address)
}

/// Returns a BPF socket filter that drops the notifications about the forwarding and neighbour entries of other hosts'
/// containers. The agent writes these entries itself, so they must not wake it.
fn without_remote_entries() -> [SockFilter; 7] {
    /// The offset of `nlmsg_type` in the netlink header.
    const KIND: u32 = 4;
    /// The offset of `ndm_flags`, which is in the `ndmsg` after the 16-byte netlink header.
    const FLAGS: u32 = 16 + 10;
    // A jump skips `jt` instructions if its comparison is true, and `jf` instructions if it is false.
    let instruction = |code: u32, k: u32, jt, jf| SockFilter::new(code as u16, jt, jf, k);
    // BPF loads values in network byte order, but netlink uses host byte order. So convert the constant with `to_be`.
    let is_kind = |kind: u16, jt, jf| instruction(BPF_JMP | BPF_JEQ, kind.to_be().into(), jt, jf);
    [
        // Drop (return 0) an RTM_NEWNEIGH or RTM_DELNEIGH with NTF_EXT_LEARNED. Accept every other message.
        instruction(BPF_LD | BPF_H | BPF_ABS, KIND, 0, 0),
        is_kind(RTM_NEWNEIGH, 1, 0),
        is_kind(RTM_DELNEIGH, 0, 3),
        instruction(BPF_LD | BPF_B | BPF_ABS, FLAGS, 0, 0),
        instruction(BPF_JMP | BPF_JSET, NTF_EXT_LEARNED, 0, 1),
        instruction(BPF_RET, 0, 0, 0),
        instruction(BPF_RET, u32::MAX, 0, 0),
    ]
}

/// Whether a netlink datagram has a notification that may affect an overlay. Only one kind of notification is ignored:
/// the creation or update of a dynamic neighbour (ARP or NDP) entry, which occurs every few seconds.
fn is_relevant(datagram: &[u8]) -> bool {
    messages(datagram).any(|Message { kind, payload, .. }| {
        let is_entry = [RTM_NEWNEIGH, RTM_DELNEIGH].contains(&kind);
        // The first byte of `ndmsg` is the address family. Forwarding entries have the family `AF_BRIDGE`.
        let is_forwarding = payload.first().copied().map(i32::from) == Some(AF_BRIDGE);
        let is_permanent = payload.get(NDM_STATE_OFFSET..).map_or(0, read_u16) & NUD_PERMANENT != 0;
        !is_entry || is_forwarding || is_permanent || kind == RTM_DELNEIGH
    })
}

/// Whether a netlink datagram announces a new or changed neighbour (ARP or NDP) entry. ADD writes such an entry for
/// each new container.
///
/// The agent handles such a datagram at once, without its usual short wait for further notifications. Other hosts
/// cannot reply to the new container until the agent has advertised the container's address.
fn has_new_address(datagram: &[u8]) -> bool {
    messages(datagram).any(|Message { kind, payload, .. }| {
        kind == RTM_NEWNEIGH && payload.first().copied().map(i32::from) != Some(AF_BRIDGE)
    })
}
