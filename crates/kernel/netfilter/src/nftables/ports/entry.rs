//! Stores published ports in nftables maps, and derives the map elements that perform the NAT.
//!
//! Two kinds of maps keep track of the [entries](Entry):
//!
//! - `published4` and `published6` store a list of entries for each host port, because several attachments can publish
//!   the same port.
//! - `publishers` is the reverse index: it stores a list of port ranges for each attachment.
//!
//! An nftables map cannot have a list as its value. So each list item is a separate element, whose key ends with the
//! item's index, counted from 0.
//!
//! The DNAT and masquerading rules use other maps and sets. [`elements`] computes their contents from a port's entries.
//!
//! In the maps, fields of the nftables type `mark` hold plain 32-bit numbers, not packet marks.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use model::{AttachmentId, Family, Hairpin, KernelNames, OwnerTag, Protocol, Publication, PublishedPort};
use netlink::read_ip;
use nf_tables::wire::{DataType, Element, Key};

use crate::nftables::definition::hash_to_key;
use crate::nftables::port_maps::{PUBLISHERS, maps};
use crate::nftables::ports::confined;
use crate::redirection::{HostPort, Redirection};

/// Encodes a list index as the last field of a map key.
fn encode_index(index: usize) -> [u8; 4] {
    u32::try_from(index).unwrap_or(u32::MAX).to_ne_bytes()
}

pub(super) fn add_port(key: Key, protocol: Protocol, port: u16) -> Key {
    key.bytes(&[protocol.number()]).bytes(&port.to_be_bytes())
}

/// Returns the key under which the nftables map `published4` or `published6` stores an [`Entry`].
pub(super) fn slot(port: HostPort, index: usize) -> Element {
    Element::new(
        &maps(port.family).published,
        add_port(Key::default(), port.protocol, port.port).bytes(&encode_index(index)),
    )
}

/// Consecutive host ports that an attachment has published: one element of the map `publishers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PortRange {
    first: HostPort,
    last: u16,
}

impl PortRange {
    /// Merges sorted ports into ranges of consecutive ports.
    pub(super) fn cover(ports: impl Iterator<Item = HostPort>) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for port in ports {
            match ranges.last_mut() {
                Some(range) if range.next() == Some(port) => range.last = port.port,
                _ => ranges.push(Self { first: port, last: port.port }),
            }
        }
        ranges
    }

    /// Returns the port that follows the end of the range.
    fn next(&self) -> Option<HostPort> {
        Some(HostPort { port: self.last.checked_add(1)?, ..self.first })
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = HostPort> + use<> {
        let first = self.first;
        (first.port..=self.last).map(move |port| HostPort { port, ..first })
    }

    /// Returns the key under which the nftables map `publishers` stores one of an attachment's port ranges.
    pub(super) fn slot(tag: &OwnerTag, index: usize) -> Element {
        Element::new(&PUBLISHERS, hash_to_key(&format!("{}{}", tag.network, tag.endpoint)).bytes(&encode_index(index)))
    }

    /// Encodes the port range as an element of the nftables map `publishers`.
    ///
    /// The value begins with a 32-bit field: the IP version in the low half, and the number of ports minus one in the
    /// high half. The protocol and the first port follow.
    pub(super) fn element(&self, tag: &OwnerTag, index: usize) -> Element {
        let HostPort { family, protocol, port } = self.first;
        let count_and_version = u32::from(self.last - port) << 16 | if family.is_v6() { 6 } else { 4 };
        let data = add_port(Key::default().bytes(&count_and_version.to_ne_bytes()), protocol, port);
        Element { data: data.into_bytes(), ..Self::slot(tag, index) }
    }

    /// Decodes a port range from an element of the nftables map `publishers`. [`PortRange::element`] describes the
    /// format.
    pub(super) fn read(element: &Element) -> Option<Self> {
        // nftables pads each field to 4 bytes, so the protocol is at offset 4 and the port at offset 8.
        let count_and_version = u32::from_ne_bytes(element.data.get(..4)?.try_into().ok()?);
        let protocol = Protocol::of_number(*element.data.get(4)?)?;
        let port = u16::from_be_bytes(element.data.get(8..10)?.try_into().ok()?);
        let last = port.checked_add(u16::try_from(count_and_version >> 16).ok()?)?;
        let family = if count_and_version & 0xffff == 6 { Family::V6 } else { Family::V4 };
        Some(Self { first: HostPort { family, protocol, port }, last })
    }
}

/// Takes an element of the nftables map `publishers`, and returns the attachment that has published its port range.
pub(super) fn publisher(element: &Element) -> Option<OwnerTag> {
    // The key begins with the network's hash and the endpoint's hash, each in two 32-bit words.
    let word = |at: usize| Some(u32::from_ne_bytes(element.key.get(at * 4..at * 4 + 4)?.try_into().ok()?));
    let digits = |at| Some(format!("{:08x}{:08x}", word(at)?, word(at + 1)?));
    Some(OwnerTag { network: digits(0)?, endpoint: digits(2)? })
}

/// One host port that one attachment publishes. It is stored as an element of the nftables map `published4` or
/// `published6`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) host_port: HostPort,
    /// The address of the host, if the port is published at one address only.
    pub(super) host: Option<IpAddr>,
    /// The container's address, to which connections are redirected.
    pub(super) target: IpAddr,
    pub(super) target_port: u16,
    /// The host interface that leads to the container, such as its bridge. Empty if it is unknown.
    pub(super) device: String,
    /// The clients whose connections are masqueraded.
    pub(super) masquerade: Hairpin,
    /// Whether the `portmap` configuration restricts the port with `conditionsV4` or `conditionsV6`. The port is then
    /// redirected by rules, not by map elements.
    pub(super) conditional: bool,
    /// Whether the container has a default route in the network through which the port is published.
    pub(super) has_default_route: bool,
    /// Whether all hosts of the overlay publish this port. Several containers may then share the port.
    pub(super) ingress: bool,
    /// Whether the port is one of the [`Publication::confined_ports`].
    pub(super) is_confined: bool,
    /// The element's comment, which identifies the attachment and its container ([`KernelNames::container_comment`]).
    pub(super) comment: String,
}

/// The bit in a stored [`Entry`]'s flags that is set if the port has `conditionsV4` or `conditionsV6`.
const CONDITIONAL_FLAG: u32 = 0x100;
/// The bit in a stored [`Entry`]'s flags that is set if [`Entry::has_default_route`] is false.
const NO_DEFAULT_ROUTE_FLAG: u32 = 0x200;
/// The bit in a stored [`Entry`]'s flags that is set for an ingress port.
const INGRESS_FLAG: u32 = 0x400;
/// The bit in a stored [`Entry`]'s flags that is set for a confined port.
const CONFINED_FLAG: u32 = 0x800;

impl Entry {
    /// Returns one entry for each port that an attachment publishes, per address family.
    pub(super) fn of(attachment: &AttachmentId, publications: &[&Publication]) -> Vec<Self> {
        let mut entries: Vec<Self> =
            publications.iter().flat_map(|publication| Self::of_publication(attachment, publication)).collect();
        // Remove duplicates: a port without a hostIP is the same as a port with the hostIP 0.0.0.0.
        let mut seen = HashSet::with_capacity(entries.len());
        entries.retain(|entry| seen.insert((entry.host_port, entry.host, entry.target_port)));
        entries
    }

    /// Returns an entry for each port that `publication` redirects to its container address. Skips the ports of the
    /// other address family.
    fn of_publication(attachment: &AttachmentId, publication: &Publication) -> Vec<Self> {
        let target = publication.target.addr();
        let family = Family::of(target);
        let comment = attachment.container_comment();
        let confined_ports: HashSet<&PublishedPort> = publication.confined_ports.iter().collect();
        let entry = |port: &PublishedPort| Self {
            host_port: HostPort { family, protocol: port.protocol, port: port.port },
            host: port.address(),
            target,
            target_port: port.target_port,
            device: publication.device.clone().unwrap_or_default(),
            masquerade: publication.masquerade,
            conditional: !publication.conditions.is_empty(),
            has_default_route: publication.has_default_route,
            // A port with a hostIP stays out of the routing mesh (`ingress`): only this host publishes it.
            ingress: publication.ingress && port.address().is_none(),
            // With conditions, other containers may share the port.
            is_confined: publication.conditions.is_empty() && confined_ports.contains(port),
            comment: comment.clone(),
        };
        publication.ports.iter().filter(|port| port.is_of(family)).map(entry).collect()
    }

    pub(super) fn is_of(&self, tag: &OwnerTag) -> bool {
        OwnerTag::read(&self.comment).as_ref() == Some(tag)
    }

    /// Whether two entries are equal except for `has_default_route` and `is_confined`, which a repair may add.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        *self == Self { has_default_route: self.has_default_route, is_confined: self.is_confined, ..other.clone() }
    }

    /// Whether two different containers compete for the same host port.
    ///
    /// Containers can share a port without a conflict in two cases:
    ///
    /// - One of the entries has `conditionsV4` or `conditionsV6`.
    /// - Both entries are ingress ports of the same overlay, whose routing mesh load-balances the connections.
    pub(super) fn conflicts(&self, other: &Self) -> bool {
        self.host_port == other.host_port
            && (self.host.is_none() || other.host.is_none() || self.host == other.host)
            && !self.conditional
            && !other.conditional
            && !(self.ingress && other.ingress && self.device == other.device)
            && !self.has_same_container(other)
    }

    pub(super) fn has_same_container(&self, other: &Self) -> bool {
        OwnerTag::read_hash(&self.comment) == OwnerTag::read_hash(&other.comment)
    }

    /// Converts the entry to a [`PublishedPort`], which error messages print in the form `10.0.0.1:80/tcp`.
    pub(super) fn port(&self) -> PublishedPort {
        let HostPort { protocol, port, .. } = self.host_port;
        PublishedPort { protocol, host: self.host, port, target_port: self.target_port }
    }

    pub(super) fn redirection(&self) -> Redirection {
        let HostPort { protocol, port, .. } = self.host_port;
        Redirection { protocol, port, host: self.host, target: SocketAddr::new(self.target, self.target_port) }
    }

    /// Encodes the entry as an element of the nftables map `published4` (IPv4) or `published6` (IPv6). `index` is the
    /// entry's position among the entries for the same host port.
    ///
    /// The value consists of `host`, `target`, `target_port`, `device`, and 32 bits of flags. The lowest bits of the
    /// flags hold `masquerade`.
    fn element(&self, index: usize) -> Element {
        let unspecified = if self.host_port.family.is_v6() {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED)
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };
        let masquerade = match self.masquerade {
            Hairpin::Off => 0u32,
            Hairpin::SameNetwork => 1,
            Hairpin::All => 2,
        };
        let flags = masquerade
            | if self.conditional { CONDITIONAL_FLAG } else { 0 }
            | if self.has_default_route { 0 } else { NO_DEFAULT_ROUTE_FLAG }
            | if self.ingress { INGRESS_FLAG } else { 0 }
            | if self.is_confined { CONFINED_FLAG } else { 0 };

        let data = Key::default().address(self.host.unwrap_or(unspecified)).address(self.target);
        let data = data.bytes(&self.target_port.to_be_bytes()).ifname(&self.device).bytes(&flags.to_ne_bytes());
        Element { data: data.into_bytes(), comment: self.comment.clone(), ..slot(self.host_port, index) }
    }

    /// Decodes an entry from an element of the nftables map `published4` or `published6`. [`Entry::element`] describes
    /// the format.
    pub(super) fn read(element: &Element) -> Option<Self> {
        let family = if element.set.name == maps(Family::V6).published.name { Family::V6 } else { Family::V4 };
        let protocol = Protocol::of_number(*element.key.first()?)?;
        let host_port =
            HostPort { family, protocol, port: u16::from_be_bytes(element.key.get(4..6)?.try_into().ok()?) };

        let length = if family.is_v6() { 16 } else { 4 };
        let (host, rest) = element.data.split_at_checked(length)?;
        let (target, rest) = rest.split_at_checked(length)?;
        let (port, rest) = rest.split_at_checked(DataType::Port.length())?;
        let (device, flags) = rest.split_at_checked(DataType::Ifname.length())?;
        let flags = netlink::read_u32(flags);

        Some(Self {
            host_port,
            host: read_ip(host).filter(|host| !host.is_unspecified()),
            target: read_ip(target)?,
            target_port: u16::from_be_bytes([port[0], port[1]]),
            device: netlink::read_text(device),
            conditional: flags & CONDITIONAL_FLAG != 0,
            has_default_route: flags & NO_DEFAULT_ROUTE_FLAG == 0,
            ingress: flags & INGRESS_FLAG != 0,
            is_confined: flags & CONFINED_FLAG != 0,
            masquerade: match flags & !(CONDITIONAL_FLAG | NO_DEFAULT_ROUTE_FLAG | INGRESS_FLAG | CONFINED_FLAG) {
                0 => Hairpin::Off,
                1 => Hairpin::SameNetwork,
                _ => Hairpin::All,
            },
            comment: element.comment.clone(),
        })
    }

    /// Returns the DNAT map element that redirects the packets of `clients` from the host port to the container.
    fn dnat_element(&self, clients: Clients) -> Element {
        let maps = maps(self.host_port.family);
        let map = match (clients, self.host) {
            (Clients::All, None) => &maps.ports,
            (Clients::All, Some(_)) => &maps.host_ports,
            (Clients::SameNetwork, None) => &maps.interface_ports,
            (Clients::SameNetwork, Some(_)) => &maps.interface_host_ports,
        };

        let mut key = Key::default();
        if clients == Clients::SameNetwork {
            key = key.ifname(&self.device);
        }
        if let Some(host) = self.host {
            key = key.address(host);
        }
        let key = add_port(key, self.host_port.protocol, self.host_port.port);
        let data = Key::default().address(self.target).bytes(&self.target_port.to_be_bytes());
        Element { data: data.into_bytes(), comment: self.comment.clone(), ..Element::new(map, key) }
    }

    /// Returns the set element that enables masquerading for connections to this published port. `None` if masquerading
    /// is off, or the host interface that leads to the container is unknown.
    fn masquerade_element(&self) -> Option<Element> {
        let maps = maps(self.host_port.family);
        let set = match self.masquerade {
            Hairpin::Off => return None,
            Hairpin::SameNetwork => &maps.hairpins,
            Hairpin::All => &maps.masqueraded,
        };
        let key = Key::default().ifname(&self.device).address(self.target);
        let key = add_port(key, self.host_port.protocol, self.target_port);
        (!self.device.is_empty()).then(|| Element::new(set, key))
    }
}

/// The clients to which a DNAT map element applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Clients {
    All,
    /// Only the clients in the entry's network. Their packets arrive on the interface [`Entry::device`].
    SameNetwork,
}

/// Returns the entry that gets external clients, among the `entries` for one host address: the first with a default
/// route, or else the first.
pub(super) fn preferred<'a>(entries: impl Iterator<Item = &'a Entry>) -> Option<&'a Entry> {
    entries.min_by_key(|entry| !entry.has_default_route)
}

/// Returns all nftables elements for one host port: the elements that store its `entries`, and the elements for DNAT
/// and masquerading.
///
/// # One container in several networks
/// A container may publish the same port on several networks. It has a different address in each, so the DNAT target
/// depends on the client:
///
/// - A client in one of these networks is redirected to the container's address in that network.
/// - Any other client is redirected to the container's address in the first network where it has a default route. If
///   the container is disconnected from that network, the next network takes over.
///
/// # Several containers that compete for the port
/// With `Publication::may_wait`, ADD accepts a port that another container already publishes. The later container's
/// entry is stored, but gets no DNAT element as long as an earlier container has the port at the same host address, or
/// at all addresses.
pub(super) fn elements(entries: &[Entry]) -> Vec<Element> {
    let mut elements: Vec<Element> = Vec::with_capacity(entries.len() * 3);
    let mut add = |element: Element| {
        if !elements.iter().any(|other| other.has_same_key(&element)) {
            elements.push(element);
        }
    };

    let mut active: Vec<&Entry> = Vec::with_capacity(entries.len());
    for entry in entries {
        let covers_address = |earlier: &Entry| earlier.host.is_none() || earlier.host == entry.host;
        let must_wait = active.iter().any(|earlier| covers_address(earlier) && earlier.conflicts(entry));
        if !must_wait {
            active.push(entry);
        }
    }
    for (index, entry) in entries.iter().enumerate() {
        add(entry.element(index));
        if !active.contains(&entry) {
            continue;
        }
        if !entry.conditional {
            let same_address = active.iter().copied().filter(|other| !other.conditional && other.host == entry.host);
            let preferred = preferred(same_address);
            if preferred == Some(entry) {
                add(entry.dnat_element(Clients::All));
            } else if !entry.device.is_empty() && preferred.is_some_and(|preferred| preferred.device != entry.device) {
                add(entry.dnat_element(Clients::SameNetwork));
            }
        }
        if let Some(element) = entry.masquerade_element() {
            add(element);
        }
        // The host's other addresses may belong to another container's port.
        if entry.is_confined && !active.iter().any(|other| other.host.is_none() && !other.has_same_container(entry)) {
            let HostPort { family, protocol, port } = entry.host_port;
            add(Element::new(confined::ports(family), add_port(Key::default(), protocol, port)));
        }
    }
    elements
}

#[cfg(test)]
mod tests;
