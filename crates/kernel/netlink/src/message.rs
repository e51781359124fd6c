//! Decodes netlink messages and their attributes.

use std::io;
use std::net::IpAddr;

use model::KernelError;

use crate::flags;

pub(crate) const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLMSGERR_ATTR_MSG: u16 = 1;
/// Length of `struct nlmsghdr`.
pub(crate) const HEADER_LENGTH: usize = 16;
/// `NLA_TYPE_MASK`: the type of an attribute without `NLA_F_NESTED` and `NLA_F_NET_BYTEORDER`.
const TYPE_MASK: u16 = 0x3fff;

/// Rounds a length up to a multiple of 4, as netlink aligns messages and attributes.
pub(crate) const fn aligned(length: usize) -> usize {
    (length + 3) & !3
}

/// A received message.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    /// `nlmsg_type`.
    pub kind: u16,
    /// `nlmsg_flags`.
    pub flags: u16,
    /// Sequence number of the request that this message replies to, 0 for events.
    pub sequence: u32,
    /// Everything after `struct nlmsghdr`.
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// Returns the message's attributes. `header_length` is the length of the fixed header before them, for example of
    /// `struct ifinfomsg`.
    pub fn attributes(&self, header_length: usize) -> Attributes<'a> {
        Attributes { bytes: self.payload.get(aligned(header_length)..).unwrap_or_default() }
    }

    /// Splits the payload into its fixed header, such as `struct ifinfomsg`, and the attributes after it. Returns
    /// `None` if the message's type is not `kind`, or if the payload is shorter than `header_length`.
    pub fn parts(&self, kind: u16, header_length: usize) -> Option<(&'a [u8], Attributes<'a>)> {
        if self.kind != kind {
            return None;
        }
        let bytes = self.payload.get(..header_length)?;
        Some((bytes, self.attributes(header_length)))
    }
}

/// Returns the messages in a datagram.
pub fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        // `struct nlmsghdr` has the message's length at offset 0, followed by its type, flags and sequence number.
        let header = datagram.get(..HEADER_LENGTH)?;
        let size = (read_u32(header) as usize).clamp(HEADER_LENGTH, datagram.len());
        let message = Message {
            kind: read_u16(&header[4..]),
            flags: read_u16(&header[6..]),
            sequence: read_u32(&header[8..]),
            payload: &datagram[HEADER_LENGTH..size],
        };
        datagram = datagram.get(aligned(size)..).unwrap_or_default();
        Some(message)
    })
}

/// An iterator that yields the type and the value of each netlink attribute. It stops at an attribute with an invalid
/// length.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    bytes: &'a [u8],
}

impl<'a> Attributes<'a> {
    /// Returns the attributes inside a nested attribute. `bytes` is the value of the outer attribute.
    pub const fn inside(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Returns the value of the first attribute of this type.
    pub fn find(mut self, kind: u16) -> Option<&'a [u8]> {
        self.find_map(|(attribute, value)| (attribute == kind).then_some(value))
    }

    /// Returns the attributes inside the nested attribute of this type. There are none if that attribute is missing.
    pub fn nested(self, kind: u16) -> Self {
        Self::inside(self.find(kind).unwrap_or_default())
    }

    /// Whether the attribute of this type is the byte 1, as the kernel reports an enabled option.
    pub fn is_enabled(self, kind: u16) -> bool {
        self.find(kind).is_some_and(|value| value == [1])
    }
}

impl<'a> Iterator for Attributes<'a> {
    type Item = (u16, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        // An attribute begins with its length and its type, 2 bytes each. The length includes these 4 bytes.
        let length = usize::from(u16::from_ne_bytes(self.bytes.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(self.bytes.get(2..4)?.try_into().ok()?);
        let value = self.bytes.get(4..length)?;
        self.bytes = self.bytes.get(aligned(length)..).unwrap_or_default();
        Some((kind & TYPE_MASK, value))
    }
}

/// The error that the kernel returned for one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The `errno` as a positive number, or 0 for an I/O error that has no `errno`.
    pub errno: i32,
    /// The kernel's error text (`NLMSGERR_ATTR_MSG`), or empty.
    pub message: String,
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(errno) => Self { errno, message: String::new() },
            None => Self { errno: 0, message: error.to_string() },
        }
    }
}

/// Converts the kernel's refusal to an error. `what` names the operation, such as "list addresses".
pub fn refused(what: impl Into<String>, refusal: Refusal) -> KernelError {
    KernelError::new(what, refusal.errno, refusal.message)
}

/// Parses an acknowledgement or error (`NLMSG_ERROR`) or the end of a dump (`NLMSG_DONE`). `None` for other messages.
pub fn acknowledgement(message: &Message<'_>) -> Option<Result<(), Refusal>> {
    if message.kind != NLMSG_ERROR && message.kind != NLMSG_DONE {
        return None;
    }
    // The payload begins with the negated errno, which is 0 for success.
    let errno = read_u32(message.payload).cast_signed().wrapping_neg();
    if errno == 0 {
        return Some(Ok(()));
    }

    // Find the attributes, which hold the error text. In `NLMSG_DONE`, they directly follow the errno. In
    // `NLMSG_ERROR`, a copy of the failed request comes in between. With the flag `CAPPED`, that copy is only the
    // request's header.
    const ERRNO_LENGTH: usize = 4;
    let request_length = read_u32(message.payload.get(ERRNO_LENGTH..).unwrap_or_default()) as usize;
    let attributes_offset = match message.kind {
        NLMSG_DONE => ERRNO_LENGTH,
        _ if message.flags & flags::CAPPED != 0 => ERRNO_LENGTH + HEADER_LENGTH,
        _ => ERRNO_LENGTH + aligned(request_length),
    };
    let has_attributes = message.flags & flags::ACK_TLVS != 0;
    let text = if has_attributes { message.attributes(attributes_offset).find(NLMSGERR_ATTR_MSG) } else { None };
    Some(Err(Refusal { errno, message: text.map(read_text).unwrap_or_default() }))
}

/// Reads a 32-bit value in host byte order. Returns 0 if `value` is too short.
pub fn read_u32(value: &[u8]) -> u32 {
    value.first_chunk().copied().map_or(0, u32::from_ne_bytes)
}

/// Reads a 16-bit value in host byte order. Returns 0 if `value` is too short.
pub fn read_u16(value: &[u8]) -> u16 {
    value.first_chunk().copied().map_or(0, u16::from_ne_bytes)
}

/// Reads a string up to its first NUL.
pub fn read_text(value: &[u8]) -> String {
    let end = value.iter().position(|&byte| byte == 0).unwrap_or(value.len());
    String::from_utf8_lossy(&value[..end]).into_owned()
}

/// Reads the value of an attribute as an IP address. `None` if it has neither 4 nor 16 bytes.
pub fn read_ip(value: &[u8]) -> Option<IpAddr> {
    match value.len() {
        4 => <[u8; 4]>::try_from(value).ok().map(Into::into),
        16 => <[u8; 16]>::try_from(value).ok().map(Into::into),
        _ => None,
    }
}
