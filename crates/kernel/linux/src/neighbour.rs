//! Adds, deletes and lists the entries of forwarding tables (`bridge fdb`) and neighbour tables (`ip neigh`).
//!
//! Both kinds of table use the rtnetlink messages `RTM_NEWNEIGH`, `RTM_DELNEIGH` and `RTM_GETNEIGH`
//! (`linux/neighbour.h`). A message about a forwarding table has the address family `AF_BRIDGE`.

use std::net::IpAddr;

use model::{FdbEntry, KernelError, Mac, Neighbour, Netns};
use netlink::{Attributes, Batch, Message, Netlink, Refusal, flags, read_ip, read_u16, read_u32};
use nix::errno::Errno;
use nix::libc::{
    NDA_DST, NDA_IFINDEX, NDA_LLADDR, NTF_MASTER, NTF_SELF, NUD_NOARP, NUD_PERMANENT, NUD_REACHABLE, RTM_DELNEIGH,
    RTM_GETNEIGH, RTM_NEWNEIGH,
};

use crate::rtnetlink::{AF_BRIDGE, family, link_header};
use crate::sockets::Sockets;

/// The flag `extern_learn`, for entries that a control plane such as `overlay-agent` writes.
///
/// The kernel never removes such an entry because of its age, and does not count it for the limits of neighbour tables
/// (`gc_thresh3`).
const NTF_EXT_LEARNED: u8 = 0x10;
/// Length of `struct ndmsg`.
const HEADER: usize = 12;
/// The MAC address 00:00:00:00:00:00, which stands for broadcasts and multicasts in a VXLAN device's forwarding table.
/// The device sends a copy of such frames to every host that has an entry with this address.
pub const BROADCAST: Mac = Mac([0; 6]);

/// An entry of a forwarding or neighbour table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Entry {
    /// An entry in a VXLAN device's forwarding table, which says to which host frames for a MAC address are sent. The
    /// address [`BROADCAST`] has one entry for each host.
    Tunnel {
        /// The MAC address.
        mac: Mac,
        /// The tunnel address of the remote host to which the frames are sent.
        vtep: IpAddr,
    },
    /// An entry in a bridge's forwarding table, which sends the frames for a MAC address to one bridge port. That port
    /// is the link on which the entry is set.
    Port {
        /// The MAC address.
        mac: Mac,
    },
    /// An entry in a neighbour table (ARP or NDP), which maps an IP address to a MAC address.
    Neighbour {
        /// The IP address.
        ip: IpAddr,
        /// The MAC address.
        mac: Mac,
    },
}

impl From<&FdbEntry> for Entry {
    fn from(&FdbEntry { mac, vtep }: &FdbEntry) -> Self {
        vtep.map_or(Self::Port { mac }, |vtep| Self::Tunnel { mac, vtep })
    }
}

impl From<&Neighbour> for Entry {
    fn from(&Neighbour { ip, mac }: &Neighbour) -> Self {
        Self::Neighbour { ip, mac }
    }
}

/// Whether a new forwarding or neighbour entry is marked as a control plane's entry, with the flag `extern_learn`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// An ordinary static entry, without `extern_learn`. The CNI plugins write only such entries. `overlay-agent`
    /// writes them for the containers on this host.
    Local,
    /// An entry with `extern_learn`. A control plane such as `overlay-agent` writes it for a container on another host.
    ControlPlane,
}

/// An entry as the kernel lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedEntry {
    /// The ifindex of the link that the entry belongs to.
    pub link: u32,
    /// The entry's kind and addresses.
    pub entry: Entry,
    /// The kernel's `NTF_*` flags of the entry, such as `NTF_EXT_LEARNED`.
    flags: u8,
    /// The kernel's `NUD_*` state of the entry, such as `NUD_PERMANENT`.
    state: u16,
}

impl ListedEntry {
    /// Whether the entry is static, which means that it never expires.
    #[must_use]
    pub const fn is_static(&self) -> bool {
        self.state & (NUD_NOARP | NUD_PERMANENT) != 0
    }

    /// Whether a control plane has written the entry (`extern_learn`).
    #[must_use]
    pub const fn is_external(&self) -> bool {
        self.flags & NTF_EXT_LEARNED != 0
    }

    /// Whether this is a bridge's forwarding entry for a local MAC address: the address of the bridge itself or of one
    /// of its ports.
    #[must_use]
    pub const fn is_own_address(&self) -> bool {
        matches!(self.entry, Entry::Port { .. }) && self.state & NUD_PERMANENT != 0
    }
}

/// Encodes `struct ndmsg`, the header of a netlink message about a forwarding or neighbour entry.
fn header(family: u8, index: u32, state: u16, flags: u8) -> [u8; HEADER] {
    let mut bytes = link_header(family, index);
    bytes[8..10].copy_from_slice(&state.to_ne_bytes());
    bytes[10] = flags;
    bytes
}

/// Creates or replaces a static forwarding or neighbour entry on the link with the ifindex `index`.
///
/// The entry never expires, but it can still change: if frames from the entry's MAC address arrive at another bridge
/// port, the bridge moves its forwarding entry to that port.
pub fn set(batch: &mut Batch, index: u32, entry: Entry, origin: Origin) {
    // A VXLAN device has one broadcast entry per remote host, all with the same MAC address. The kernel cannot replace
    // such an entry, so append it. Appending an existing entry is no error.
    let add = if matches!(entry, Entry::Tunnel { mac: BROADCAST, .. }) { flags::APPEND } else { flags::REPLACE };
    write(batch, RTM_NEWNEIGH, flags::CREATE | add, index, entry, origin);
}

/// Deletes an entry of the link `index`.
pub fn delete(batch: &mut Batch, index: u32, entry: Entry) {
    // `write` needs an origin, but any value will do: the kernel finds the entry to delete by its addresses.
    write(batch, RTM_DELNEIGH, 0, index, entry, Origin::Local);
}

/// Appends a message about `entry` on the link `index` to `batch`. `kind` is `RTM_NEWNEIGH` or `RTM_DELNEIGH`, and
/// `flags` are additional netlink message flags.
fn write(batch: &mut Batch, kind: u16, flags: u16, index: u32, entry: Entry, origin: Origin) {
    let (learnt, neighbour_state) = match origin {
        Origin::Local => (0, NUD_PERMANENT),
        // Use the state NOARP for endpoints on other hosts, as the routing daemon FRR does with EVPN.
        Origin::ControlPlane => (NTF_EXT_LEARNED, NUD_NOARP),
    };
    // A static forwarding entry needs these flags and states:
    // - In a VXLAN device's own table (NTF_SELF): NOARP together with REACHABLE.
    // - In the bridge's table (NTF_MASTER): NOARP. PERMANENT would declare the MAC address to be the bridge's own.
    let (family, state, table, mac, ip) = match entry {
        Entry::Tunnel { mac, vtep } => (AF_BRIDGE, NUD_NOARP | NUD_REACHABLE, NTF_SELF, mac, Some(vtep)),
        Entry::Port { mac } => (AF_BRIDGE, NUD_NOARP, NTF_MASTER, mac, None),
        Entry::Neighbour { ip, mac } => (family(ip), neighbour_state, 0, mac, Some(ip)),
    };
    batch.message(kind, flags::ACK | flags, &header(family, index, state, table | learnt));
    batch.attribute(NDA_LLADDR, &mac.0);
    if let Some(ip) = ip {
        batch.ip(NDA_DST, ip);
    }
}

fn parse(message: &Message<'_>) -> Option<ListedEntry> {
    let (header, attributes) = message.parts(RTM_NEWNEIGH, HEADER)?;
    parse_entry(header, attributes, parse_mac(attributes)?)
}

/// The kernel's notification that an entry was added, changed or deleted.
#[derive(Debug)]
pub struct Notification {
    /// Whether the entry exists after the change.
    pub exists: bool,
    /// The entry. The kernel reports a deleted neighbour without its MAC address, so that entry has `Mac::PLACEHOLDER`.
    pub entry: ListedEntry,
}

/// Parses a notification about a forwarding or neighbour entry.
#[must_use]
pub fn parse_notification(message: &Message<'_>) -> Option<Notification> {
    let exists = message.kind == RTM_NEWNEIGH;
    let (header, attributes) = message.parts(if exists { RTM_NEWNEIGH } else { RTM_DELNEIGH }, HEADER)?;
    let mac = parse_mac(attributes).unwrap_or(Mac::PLACEHOLDER);
    Some(Notification { exists, entry: parse_entry(header, attributes, mac)? })
}

fn parse_mac(attributes: Attributes<'_>) -> Option<Mac> {
    Some(Mac(attributes.find(NDA_LLADDR)?.try_into().ok()?))
}

fn parse_entry(header: &[u8], attributes: Attributes<'_>, mac: Mac) -> Option<ListedEntry> {
    let ip = attributes.find(NDA_DST).and_then(read_ip);
    let state = read_u16(&header[8..]);
    let flags = header[10];
    let is_fdb_entry = header[0] == AF_BRIDGE;
    let entry = match (is_fdb_entry, ip) {
        (true, Some(vtep)) => Entry::Tunnel { mac, vtep },
        // Without `NTF_SELF`, the entry is in the bridge's table rather than in the link's own table.
        (true, None) if flags & NTF_SELF == 0 => Entry::Port { mac },
        (false, Some(ip)) => Entry::Neighbour { ip, mac },
        (true | false, None) => return None,
    };
    Some(ListedEntry { link: read_u32(&header[4..]), entry, flags, state })
}

/// Lists all forwarding and neighbour entries of the network namespace.
pub fn list_all(socket: &mut Netlink) -> Result<Vec<ListedEntry>, Refusal> {
    let mut all = Vec::new();
    // `AF_BRIDGE` lists the forwarding entries, and 0 (`AF_UNSPEC`) the IPv4 and IPv6 neighbours.
    for family in [AF_BRIDGE, 0] {
        let request = |batch: &mut Batch| batch.list(RTM_GETNEIGH, &header(family, 0, 0, 0));
        all.append(&mut socket.dump(request, |entries, message| entries.extend(parse(&message)))?);
    }
    Ok(all)
}

/// Whether the host knows a MAC address for `ip` on the link with this index. Always false before Linux 5.0, which
/// cannot look up a single neighbour.
pub(crate) fn exists(sockets: &mut Sockets, link: u32, ip: IpAddr) -> Result<bool, KernelError> {
    let request = |batch: &mut Batch| {
        batch.message(RTM_GETNEIGH, 0, &header(family(ip), link, 0, 0));
        batch.ip(NDA_DST, ip);
    };
    // An entry has no MAC address if nobody has answered for `ip`.
    let has_mac = |message: &Message<'_>| Some(parse(message).is_some());
    let absent = [Errno::ENOENT, Errno::ENODEV, Errno::EOPNOTSUPP];
    let entry = sockets.get(Netns::Host, &|| format!("look up the neighbour {ip}"), &absent, request, has_mac)?;
    Ok(entry == Some(true))
}

/// Returns the static entries for a bridge port, in the forwarding tables of the port and of its bridge.
pub(crate) fn list_fdb(sockets: &mut Sockets, netns: Netns, port: u32) -> Result<Vec<FdbEntry>, KernelError> {
    let request = |batch: &mut Batch| batch.list(RTM_GETNEIGH, &header(AF_BRIDGE, port, 0, 0));
    sockets.dump(netns, "list forwarding entries", request, |message| {
        let listed =
            parse(message).filter(|entry| entry.link == port && entry.is_static() && !entry.is_own_address())?;
        match listed.entry {
            Entry::Tunnel { mac, vtep } => Some(FdbEntry { mac, vtep: Some(vtep) }),
            Entry::Port { mac } => Some(FdbEntry { mac, vtep: None }),
            Entry::Neighbour { .. } => None,
        }
    })
}

/// Returns a link's permanent IPv4 and IPv6 neighbours. Omits entries with the flag `extern_learn`, which belong to a
/// daemon such as `overlay-agent`.
pub(crate) fn list(sockets: &mut Sockets, netns: Netns, link: u32) -> Result<Vec<Neighbour>, KernelError> {
    let request = |batch: &mut Batch| {
        batch.list(RTM_GETNEIGH, &header(0, 0, 0, 0));
        batch.u32(NDA_IFINDEX, link);
    };
    sockets.dump(netns, "list neighbours", request, |message| {
        let is_wanted =
            |entry: &ListedEntry| entry.link == link && entry.state & NUD_PERMANENT != 0 && !entry.is_external();
        match parse(message).filter(is_wanted)?.entry {
            Entry::Neighbour { ip, mac } => Some(Neighbour { ip, mac }),
            Entry::Tunnel { .. } | Entry::Port { .. } => None,
        }
    })
}
