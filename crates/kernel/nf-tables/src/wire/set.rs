//! The types for nftables sets, maps and their elements, with their netlink encoding.
//!
//! A key or value can be a concatenation of several *parts*, such as the interface and the address in
//! `cni0 . 10.1.2.3`.

mod element;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};

use model::{Mac, Protocol};
use netlink::{Batch, read_text};

pub(super) use self::element::ElementPart;
pub use self::element::{Element, StoredKey};
use crate::wire::attributes::*;
use crate::wire::object::{Table, user_data};

/// The data type of one part of a key or value. The values are the ids of the types in nft(8), which needs them to list
/// a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataType {
    Ifname = 41,
    /// The index of a network interface.
    Ifindex = 20,
    Ipv4 = 7,
    Ipv6 = 8,
    Ether = 9,
    Mark = 19,
    /// A transport protocol.
    Protocol = 12,
    /// A port of a transport protocol.
    Port = 13,
    /// The group number of a network interface, as in `ip link set DEVICE group NUMBER`.
    Group = 35,
    /// A number in host byte order. Use it only in anonymous sets: nft(8) cannot load a named set of this type.
    Integer = 4,
}

impl DataType {
    /// Returns the size of the type in a key, in bytes. Each part of a key is padded to 32 bits.
    pub const fn length(self) -> usize {
        match self {
            Self::Ipv4 | Self::Mark | Self::Protocol | Self::Port | Self::Group | Self::Integer | Self::Ifindex => 4,
            Self::Ether => 8,
            Self::Ipv6 | Self::Ifname => 16,
        }
    }

    fn show(self, bytes: &[u8]) -> String {
        let octet = |at: usize| bytes.get(at).copied().unwrap_or_default();
        match self {
            // A wildcard like `veth*` is stored as a range whose upper bound is padded with 0xff. Show that padding as
            // `*`.
            Self::Ifname => match bytes.iter().position(|byte| *byte == 0xff) {
                Some(end) => format!("{}*", read_text(&bytes[..end])),
                None => read_text(bytes),
            },
            Self::Ipv4 => Ipv4Addr::from([octet(0), octet(1), octet(2), octet(3)]).to_string(),
            Self::Ipv6 => <[u8; 16]>::try_from(bytes).map_or_else(|_| "?".into(), |b| Ipv6Addr::from(b).to_string()),
            Self::Ether => Mac([octet(0), octet(1), octet(2), octet(3), octet(4), octet(5)]).to_string(),
            Self::Group => u32::from_be_bytes([octet(0), octet(1), octet(2), octet(3)]).to_string(),
            Self::Integer | Self::Ifindex => netlink::read_u32(bytes).to_string(),
            Self::Mark => format!("{:#010x}", netlink::read_u32(bytes)),
            Self::Protocol => {
                Protocol::of_number(octet(0)).map_or_else(|| octet(0).to_string(), |protocol| protocol.to_string())
            }
            Self::Port => u16::from_be_bytes([octet(0), octet(1)]).to_string(),
        }
    }
}

/// The kind of value that the elements of a set have in addition to their key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value {
    /// No value: a plain set.
    None,
    /// A verdict map. Adding an element gets slower as the map grows: if a rule uses the map, the kernel validates all
    /// elements each time.
    Verdict,
    /// A map with values of these types. Unlike in a verdict map, adding an element does not get slower as the map
    /// grows.
    Data(&'static [DataType]),
    /// A dynamic set, which rules fill as packets pass. Each element expires after this many seconds. The set holds at
    /// most `MAX_DYNAMIC_ELEMENTS` elements.
    Timeout(u64),
    /// Like `Timeout`, with a lower limit for the number of elements. The kernel allocates a hash table for that many
    /// elements, which takes milliseconds for `MAX_DYNAMIC_ELEMENTS`.
    Limited { seconds: u64, size: u32 },
}

impl Value {
    const fn belongs_to_map(self) -> bool {
        matches!(self, Self::Verdict | Self::Data(_))
    }

    /// Returns a dynamic set's timeout in seconds, and its maximum number of elements. `None` for other sets.
    pub const fn dynamic_limits(self) -> Option<(u64, u32)> {
        match self {
            Self::Timeout(seconds) => Some((seconds, MAX_DYNAMIC_ELEMENTS)),
            Self::Limited { seconds, size } => Some((seconds, size)),
            Self::None | Self::Verdict | Self::Data(_) => None,
        }
    }
}

/// The maximum number of elements in a dynamic set.
const MAX_DYNAMIC_ELEMENTS: u32 = 65535;

/// A set's flags and data types as the kernel stores them. Sets with equal `SetType`s can hold the same elements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetType {
    /// The set's flags: a combination of the kernel's `NFT_SET_*` bits.
    pub(super) flags: u32,
    /// nft(8)'s numeric id for the key's data type.
    pub(super) key: u32,
    /// The data type of a map's values: nft(8)'s numeric id for the type, or `NFT_DATA_VERDICT` in a verdict map. It is
    /// 0 in a set that is not a map.
    pub(super) value: u32,
}

impl SetType {
    /// Whether the set belongs to one rule, and is deleted with it.
    pub const fn is_anonymous(&self) -> bool {
        const NFT_SET_ANONYMOUS: u32 = 1;
        self.flags & NFT_SET_ANONYMOUS != 0
    }

    /// Whether the set has the flags and data types of `set`.
    pub fn fits(&self, set: &Set) -> bool {
        *self == set.stored_type()
    }
}

/// The definition of a set or map.
#[derive(Debug, PartialEq, Eq)]
pub struct Set {
    pub table: Table,
    pub name: &'static str,
    pub key: &'static [DataType],
    pub value: Value,
    /// Whether an element can be a range of keys. If the key has several parts, this needs Linux 5.6, and the time of a
    /// look-up grows with the number of elements. With one part, a look-up is a binary search.
    pub intervals: bool,
    /// The id of an anonymous set within its transaction, or 0 for a named set. An anonymous set belongs to a single
    /// rule.
    pub anonymous_id: u32,
}

/// Returns the definition of the set `name` as a `'static` reference. The first call for a name creates the definition
/// with `define` and leaks it; later calls return the same definition.
///
/// A daemon must keep the leaked memory from growing: its new sets reuse the names of deleted sets, like `peers4-7`.
pub fn intern(name: String, define: impl FnOnce(&'static str) -> Set) -> &'static Set {
    static SETS: Mutex<BTreeMap<String, &'static Set>> = Mutex::new(BTreeMap::new());
    let mut sets = SETS.lock().unwrap_or_else(PoisonError::into_inner);
    sets.entry(name).or_insert_with_key(|name| Box::leak(Box::new(define(name.clone().leak()))))
}

/// The name with which every anonymous set is created. The kernel replaces `%d` with an unused number.
pub const ANONYMOUS: &str = "__map%d";

/// Returns the id by which nft(8) knows a concatenated type like `ifname . ipv4_addr`. It packs the parts' type ids,
/// with six bits for each.
fn type_of(parts: &[DataType]) -> u32 {
    parts.iter().fold(0, |all, part| all << 6 | *part as u32)
}

/// Returns the length of a key in bytes. Each part is padded to 32 bits, but a key that consists of only a port has no
/// padding.
fn length_of(parts: &[DataType]) -> u32 {
    if parts == [DataType::Port] { 2 } else { parts.iter().map(|part| part.length() as u32).sum() }
}

/// Returns the length of a map's values in bytes. Values are padded like keys, but a value that consists of only a MAC
/// address has no padding.
fn value_length(parts: &[DataType]) -> u32 {
    if parts == [DataType::Ether] { 6 } else { length_of(parts) }
}

/// Formats a key or value that consists of `parts` as nft(8) shows it: `cni0 . 10.1.2.3`.
fn show(parts: &[DataType], mut bytes: &[u8]) -> String {
    let show = |part: &DataType| {
        let (field, rest) = bytes.split_at(part.length().min(bytes.len()));
        bytes = rest;
        part.show(field)
    };
    parts.iter().map(show).collect::<Vec<_>>().join(" . ")
}

impl Set {
    /// Returns a key as nft(8) shows it: `cni0 . 10.1.2.3`.
    pub fn show_key(&self, key: &[u8]) -> String {
        // In a concatenation, a group has network byte order.
        show(if self.key == [DataType::Group] { &[DataType::Integer] } else { self.key }, key)
    }

    /// Returns the data of an element as nft(8) shows it.
    pub fn show_data(&self, data: &[u8]) -> String {
        if let Value::Data(parts) = self.value { show(parts, data) } else { String::new() }
    }

    /// Whether the elements are ranges whose key has several parts.
    pub(super) const fn has_concatenated_ranges(&self) -> bool {
        self.intervals && self.key.len() > 1
    }

    /// Returns the set's flags and data types as the kernel stores them.
    fn stored_type(&self) -> SetType {
        // These constants are the kernel's `NFT_SET_*` flags, except `VERDICT`, which is the type `NFT_DATA_VERDICT`.
        const ANONYMOUS_CONSTANT: u32 = 1 | 2;
        const INTERVAL: u32 = 4;
        const MAP: u32 = 8;
        const TIMEOUT_DYNAMIC: u32 = 0x10 | 0x20;
        const CONCATENATION: u32 = 0x80;
        const VERDICT: u32 = 0xffff_ff00;
        let kind = match self.value {
            Value::None => 0,
            Value::Verdict | Value::Data(_) => MAP,
            Value::Timeout(_) | Value::Limited { .. } => TIMEOUT_DYNAMIC,
        };
        let anonymous_flags = if self.anonymous_id == 0 { 0 } else { ANONYMOUS_CONSTANT };
        let interval_flag = if self.intervals { INTERVAL } else { 0 };
        let concatenation_flag = if self.has_concatenated_ranges() { CONCATENATION } else { 0 };
        SetType {
            flags: anonymous_flags | kind | interval_flag | concatenation_flag,
            key: type_of(self.key),
            value: match self.value {
                Value::None | Value::Timeout(_) | Value::Limited { .. } => 0,
                Value::Verdict => VERDICT,
                Value::Data(parts) => type_of(parts),
            },
        }
    }

    /// Writes the attributes of `NFT_MSG_NEWSET`, except the table's name.
    pub(super) fn write(&self, batch: &mut Batch) {
        let SetType { flags, key, value } = self.stored_type();
        batch.text(NFTA_SET_NAME, self.name);
        batch.be32(NFTA_SET_FLAGS, flags);
        batch.be32(NFTA_SET_KEY_TYPE, key);
        batch.be32(NFTA_SET_KEY_LEN, length_of(self.key));
        if self.value.belongs_to_map() {
            batch.be32(NFTA_SET_DATA_TYPE, value);
            batch.be32(NFTA_SET_DATA_LEN, if let Value::Data(parts) = self.value { value_length(parts) } else { 0 });
        }
        if let Some((seconds, size)) = self.value.dynamic_limits() {
            batch.attribute(NFTA_SET_TIMEOUT, &(seconds * 1000).to_be_bytes());
            batch.nest(NFTA_SET_DESC, |description| description.be32(NFTA_SET_DESC_SIZE, size));
        }
        if self.has_concatenated_ranges() {
            // The kernel matches each part of a concatenated key against a separate range, so it must know the length
            // of each part.
            batch.nest(NFTA_SET_DESC, |description| {
                description.nest(NFTA_SET_DESC_CONCAT, |parts| {
                    for part in self.key {
                        parts.nest(NFTA_LIST_ELEM, |field| field.be32(NFTA_SET_FIELD_LEN, length_of(&[*part])));
                    }
                });
            });
        }
        // The kernel requires an id for each new set. cnm refers to named sets by name, so they all get the id 0. An
        // anonymous set is referred to by its id, which therefore must not be 0. Otherwise Linux 6.1 could confuse it
        // with a named set: that kernel uses the first set in the transaction that has the id.
        batch.be32(NFTA_SET_ID, self.anonymous_id);
        // nft(8) reads the key's byte order from the set's user data. Without that information, it would list interface
        // names and numbers with their bytes reversed. `KEY_BYTE_ORDER` is the type of this user data entry, and the
        // entry's value is 1 for host byte order.
        const KEY_BYTE_ORDER: u8 = 0;
        let is_host_order =
            matches!(self.key, [DataType::Ifname | DataType::Ifindex | DataType::Integer | DataType::Group]);
        batch.attribute(NFTA_SET_USERDATA, &user_data(KEY_BYTE_ORDER, &u32::from(is_host_order).to_ne_bytes()));
    }
}

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of {}", if self.value.belongs_to_map() { "map" } else { "set" }, self.name, self.table)
    }
}

/// Builds a key, or the data of an element, part by part.
#[derive(Debug)]
pub struct Key(Vec<u8>);

impl Default for Key {
    fn default() -> Self {
        // Reserve room for the longest key: an interface name, an IPv6 address, a protocol and a port.
        Self(Vec::with_capacity(40))
    }
}

impl Key {
    /// Appends the name of an interface. The kernel's names have at most 15 bytes.
    pub fn ifname(mut self, name: &str) -> Self {
        let end = self.0.len() + DataType::Ifname.length();
        self.0.extend(name.bytes().take(15));
        self.0.resize(end, 0);
        self
    }

    /// Appends the lower bound of the interface names that a wildcard like `veth*` matches. Without `*`, the bound is
    /// the name itself.
    pub fn first_ifname(self, pattern: &str) -> Self {
        self.ifname(pattern.trim_end_matches('*'))
    }

    /// Appends the upper bound of the interface names that a wildcard like `veth*` matches.
    pub fn last_ifname(self, pattern: &str) -> Self {
        let Some(prefix) = pattern.strip_suffix('*') else { return self.ifname(pattern) };
        let start = self.0.len();
        let mut key = self.ifname(prefix);
        key.0[start + prefix.len()..].fill(0xff);
        key
    }

    pub fn address(self, address: IpAddr) -> Self {
        self.bytes(&octets(address))
    }

    /// Appends raw bytes, and pads them with zeros to a multiple of 32 bits. The bytes must already be in the byte
    /// order that the kernel expects.
    pub fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

/// Returns the bytes of an address as in a packet.
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::TableFamily;

    const SET: Set = Set {
        table: Table { family: TableFamily::Inet, name: "t" },
        name: "s",
        key: &[DataType::Ifname, DataType::Ipv4],
        value: Value::Verdict,
        intervals: false,
        anonymous_id: 0,
    };

    #[test]
    fn ranges_overlap_if_all_their_parts_do() {
        let range = |interface: &str, first: [u8; 4], last: [u8; 4]| Element {
            end: Some(Key::default().last_ifname(interface).bytes(&last).into_bytes()),
            ..Element::new(&SET, Key::default().first_ifname(interface).bytes(&first))
        };
        let one = range("veth*", [10, 1, 2, 0], [10, 1, 2, 255]);
        assert_eq!(one.to_string(), "veth . 10.1.2.0 - veth* . 10.1.2.255");
        assert!(one.overlaps(&range("veth*", [10, 1, 0, 0], [10, 1, 255, 255])));
        assert!(one.overlaps(&range("vethcafe", [10, 1, 2, 0], [10, 1, 2, 127])));
        assert!(!one.overlaps(&range("veth*", [10, 1, 3, 0], [10, 1, 3, 255])));
        assert!(!one.overlaps(&range("cni0", [10, 1, 2, 0], [10, 1, 2, 255])));
    }

    #[test]
    fn a_key_is_written_and_shown_part_by_part() {
        let key = Key::default().ifname("cni0").bytes(&[10, 1, 2, 3]).into_bytes();
        assert_eq!(key.len(), length_of(SET.key) as usize);
        assert_eq!(SET.show_key(&key), "cni0 . 10.1.2.3");
        assert_eq!(type_of(SET.key), 0xa47);
        assert_eq!(SET.to_string(), "map s of table inet t");
        assert_eq!(SET.show_key(&key[..18]), "cni0 . 10.1.0.0");
        assert_eq!(Key::default().bytes(&[1, 2, 3, 4, 5, 6]).into_bytes().len(), 8);
        assert_eq!(Key::default().ifname("a-name-that-is-too-long").into_bytes().len(), 16);
    }
}
