//! Encodes netlink messages and their attributes.

use std::net::IpAddr;

use crate::flags;
use crate::message::{aligned, read_u16};

/// `NLA_F_NESTED`.
const NESTED: u16 = 0x8000;

/// Messages that are sent together, each with its own sequence number.
#[derive(Debug)]
pub struct Batch {
    pub(crate) bytes: Vec<u8>,
    /// Offset of the message being written.
    message_start: usize,
    /// The sequence number of the first message.
    pub(crate) first_sequence: u32,
    /// The sequence number that the next message will get.
    pub(crate) next_sequence: u32,
}

impl Batch {
    pub(crate) const fn new(first_sequence: u32) -> Self {
        Self { bytes: Vec::new(), message_start: 0, first_sequence, next_sequence: first_sequence }
    }

    /// Begins a message and returns its sequence number. Attributes that are added until the next call belong to it.
    ///
    /// `kind` is `nlmsg_type`, for example `RTM_NEWLINK`. `NLM_F_REQUEST` is always set. `header` is the fixed header
    /// of the netlink family, for example `struct ifinfomsg`.
    pub fn message(&mut self, kind: u16, flags: u16, header: &[u8]) -> u32 {
        let sequence = self.next_sequence;
        self.next_sequence = self.next_sequence.wrapping_add(1);
        self.message_start = self.bytes.len();
        // `struct nlmsghdr`: the length (which `pad` fills in), type, flags, sequence number and port id (0).
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(&(flags | flags::REQUEST).to_ne_bytes());
        self.bytes.extend_from_slice(&sequence.to_ne_bytes());
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        self.raw(header);
        sequence
    }

    /// Begins a request for a list of objects ([`flags::DUMP`]).
    pub fn list(&mut self, kind: u16, header: &[u8]) {
        self.message(kind, flags::DUMP, header);
    }

    /// Adds flags to the message that was begun last.
    pub fn add_flags(&mut self, flags: u16) {
        // `nlmsg_flags` is at offset 6 of the header.
        let at = self.message_start + 6;
        let flags = read_u16(&self.bytes[at..]) | flags;
        self.bytes[at..at + 2].copy_from_slice(&flags.to_ne_bytes());
    }

    /// The encoded messages.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Number of messages.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.next_sequence.wrapping_sub(self.first_sequence) as usize
    }

    /// Adds an attribute. A value of more than 65,531 bytes is cut off.
    pub fn attribute(&mut self, kind: u16, value: &[u8]) {
        // The length includes the attribute's 4-byte header.
        let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
        self.bytes.extend_from_slice(&length.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.raw(&value[..usize::from(length) - 4]);
    }

    /// Adds an 8-bit attribute.
    pub fn u8(&mut self, kind: u16, value: u8) {
        self.attribute(kind, &[value]);
    }

    /// Adds a 32-bit attribute in host byte order.
    pub fn u32(&mut self, kind: u16, value: u32) {
        self.attribute(kind, &value.to_ne_bytes());
    }

    /// Adds a 32-bit attribute in host byte order, unless the value is 0.
    pub fn nonzero_u32(&mut self, kind: u16, value: u32) {
        if value != 0 {
            self.u32(kind, value);
        }
    }

    /// Adds a 32-bit attribute in network byte order, as nf_tables expects it.
    pub fn be32(&mut self, kind: u16, value: u32) {
        self.attribute(kind, &value.to_be_bytes());
    }

    /// Adds an attribute for an IP address: 4 or 16 bytes.
    pub fn ip(&mut self, kind: u16, address: IpAddr) {
        match address {
            IpAddr::V4(v4) => self.attribute(kind, &v4.octets()),
            IpAddr::V6(v6) => self.attribute(kind, &v6.octets()),
        }
    }

    /// Adds a string attribute that ends with NUL.
    pub fn text(&mut self, kind: u16, value: &str) {
        let mut bytes = Vec::with_capacity(value.len() + 1);
        bytes.extend_from_slice(value.as_bytes());
        bytes.push(0);
        self.attribute(kind, &bytes);
    }

    /// Adds a nested attribute (`NLA_F_NESTED`), and calls `fill` to add the inner attributes.
    ///
    /// Some nested attributes, such as `VETH_INFO_PEER`, begin with a C structure. `fill` must then add that structure
    /// first, with [`Batch::raw`].
    pub fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Self)) {
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&0u16.to_ne_bytes());
        self.bytes.extend_from_slice(&(kind | NESTED).to_ne_bytes());
        fill(self);
        let length = u16::try_from(self.bytes.len() - at).unwrap_or(u16::MAX);
        self.bytes[at..at + 2].copy_from_slice(&length.to_ne_bytes());
        // Make sure that the message's length (`nlmsg_len`) includes this attribute's header. Adding an inner attribute
        // updates that length, but `fill` may have added none.
        self.pad();
    }

    /// Appends bytes to the message without an attribute header, and pads them to a multiple of 4 bytes.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.pad();
    }

    /// Aligns the end of the message to 4 bytes and updates its length (`nlmsg_len`).
    fn pad(&mut self) {
        self.bytes.resize(aligned(self.bytes.len()), 0);
        let length = u32::try_from(self.bytes.len() - self.message_start).unwrap_or(u32::MAX);
        self.bytes[self.message_start..self.message_start + 4].copy_from_slice(&length.to_ne_bytes());
    }
}
