//! Types for an overlay's forwarding and neighbour entries (`bridge fdb`, `ip neigh`): a `Key` identifies an entry, and
//! a `Change` sets or deletes one.

use std::fmt;
use std::net::IpAddr;

use linux::neighbour::{self, BROADCAST, Entry, Origin};
use model::Mac;
use netlink::Batch;

/// The key of a forwarding or neighbour entry. An overlay has at most one entry for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    /// The VXLAN device's all-zeros FDB entry that floods broadcasts to the host with this tunnel address.
    Broadcast(IpAddr),
    /// The VXLAN device's FDB entry that maps this MAC address to a remote host.
    Tunnel(Mac),
    /// The bridge's FDB entry that maps this MAC address to a bridge port.
    Port(Mac),
    /// The bridge's ARP or NDP entry for this IP address.
    Neighbour(IpAddr),
}

impl From<Entry> for Key {
    fn from(entry: Entry) -> Self {
        match entry {
            Entry::Tunnel { mac: BROADCAST, vtep } => Self::Broadcast(vtep),
            Entry::Tunnel { mac, .. } => Self::Tunnel(mac),
            Entry::Port { mac } => Self::Port(mac),
            Entry::Neighbour { ip, .. } => Self::Neighbour(ip),
        }
    }
}

/// A change of one forwarding or neighbour entry. The `u32` is the interface index of the entry's link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Creates or replaces an entry for another host's endpoint.
    SetRemote(u32, Entry),
    /// Creates or replaces a static entry for an endpoint of this host.
    SetLocal(u32, Entry),
    Delete(u32, Entry),
}

impl Change {
    pub(super) fn write(self, batch: &mut Batch) {
        match self {
            Self::SetRemote(link, entry) => neighbour::set(batch, link, entry, Origin::ControlPlane),
            Self::SetLocal(link, entry) => neighbour::set(batch, link, entry, Origin::Local),
            Self::Delete(link, entry) => neighbour::delete(batch, link, entry),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, link, entry) = match self {
            Self::SetRemote(link, entry) | Self::SetLocal(link, entry) => ("set", link, entry),
            Self::Delete(link, entry) => ("delete", link, entry),
        };
        match entry {
            Entry::Tunnel { mac, vtep } => {
                write!(f, "{verb} the forwarding entry for {mac} (remote host {vtep}) on link {link}")
            }
            Entry::Port { mac } => write!(f, "{verb} the bridge's forwarding entry for {mac} on link {link}"),
            Entry::Neighbour { ip, mac } => write!(f, "{verb} the neighbour entry for {ip} (MAC {mac}) on link {link}"),
        }
    }
}
