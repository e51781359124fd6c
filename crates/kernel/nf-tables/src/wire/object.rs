//! The types for tables, hooks and verdicts of nf_tables, with their netlink encoding. Also encodes user data: the
//! opaque bytes in which the kernel stores an object's comment.

use std::sync::{Mutex, PoisonError};

use netlink::{Batch, read_text};

use crate::wire::attributes::*;

/// The address family of an nftables table. The values are the kernel's `NFPROTO_*` numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, strum::Display, strum::FromRepr)]
#[strum(serialize_all = "lowercase")]
#[repr(u8)]
pub enum TableFamily {
    /// IPv4 and IPv6.
    Inet = 1,
    #[strum(serialize = "ip")]
    Ipv4 = 2,
    Netdev = 5,
    Bridge = 7,
    #[strum(serialize = "ip6")]
    Ipv6 = 10,
}

impl TableFamily {
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Converts an `NFPROTO_*` number. Returns `None` for the family `arp`.
    pub fn of_number(number: u8) -> Option<Self> {
        Self::from_repr(number)
    }

    /// Converts an `NFPROTO_*` number to the family `inet`, `ip` or `ip6`. Returns `None` for all other families.
    pub fn of_ip(number: u8) -> Option<Self> {
        Self::of_number(number).filter(|family| !matches!(family, Self::Netdev | Self::Bridge))
    }
}

/// A table, by family and name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("table {family} {name}")]
pub struct Table {
    pub family: TableFamily,
    pub name: &'static str,
}

impl Table {
    /// Returns a table whose name is known only at run time. Each distinct name is leaked once.
    pub fn with_name(family: TableFamily, name: String) -> Self {
        static NAMES: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());
        let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(name) = names.iter().find(|known| **known == name) {
            return Self { family, name };
        }
        let name: &'static str = name.leak();
        names.push(name);
        Self { family, name }
    }
}

/// A point on the path of a packet at which netfilter calls base chains: `NF_INET_*`, or `NF_BR_*` for bridges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
pub enum HookPoint {
    /// A packet has arrived, and is not routed yet.
    Prerouting = 0,
    /// The packet is for a local socket.
    Input = 1,
    /// The packet is for another machine or container.
    Forward = 2,
    /// A local socket has sent the packet.
    Output = 3,
    /// The packet is about to leave.
    Postrouting = 4,
}

/// The hook of a base chain: where the kernel calls it for a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hook {
    /// The chain's type: `filter`, `nat` or `route`.
    pub kind: &'static str,
    pub point: HookPoint,
    /// Chains with a lower priority are called first.
    pub priority: i32,
}

impl Hook {
    /// The hook for a chain that filters forwarded packets.
    pub const FORWARD: Self = Self::filter(HookPoint::Forward, 0);
    /// The hook for a chain that filters the packets that the host sends.
    pub const OUTPUT: Self = Self::filter(HookPoint::Output, 0);
    /// The hook for a chain that filters incoming packets before connection tracking.
    pub const RAW: Self = Self::filter(HookPoint::Prerouting, -300);

    /// `type filter hook <point> priority <priority>`.
    pub const fn filter(point: HookPoint, priority: i32) -> Self {
        Self { kind: "filter", point, priority }
    }

    /// `type nat hook <point> priority <priority>`.
    pub const fn nat(point: HookPoint, priority: i32) -> Self {
        Self { kind: "nat", point, priority }
    }

    /// `type route hook <point> priority <priority>`.
    pub const fn route(point: HookPoint, priority: i32) -> Self {
        Self { kind: "route", point, priority }
    }

    /// Writes the netlink attributes that make a chain a base chain: the hook, the type, and the policy `accept`.
    pub(super) fn write(self, batch: &mut Batch) {
        batch.nest(NFTA_CHAIN_HOOK, |hook| {
            hook.be32(NFTA_HOOK_HOOKNUM, self.point as u32);
            hook.be32(NFTA_HOOK_PRIORITY, self.priority.cast_unsigned());
        });
        batch.be32(NFTA_CHAIN_POLICY, NF_ACCEPT);
        batch.text(NFTA_CHAIN_TYPE, self.kind);
    }
}

/// What a rule, or an element of a verdict map, does with a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Drop,
    Accept,
    Return,
    Jump(String),
    Goto(String),
}

const NFT_JUMP: u32 = (-3i32).cast_unsigned();
const NFT_GOTO: u32 = (-4i32).cast_unsigned();
const NFT_RETURN: u32 = (-5i32).cast_unsigned();

impl Verdict {
    const fn code(&self) -> u32 {
        match self {
            Self::Drop => NF_DROP,
            Self::Accept => NF_ACCEPT,
            Self::Jump(_) => NFT_JUMP,
            Self::Goto(_) => NFT_GOTO,
            Self::Return => NFT_RETURN,
        }
    }

    /// Returns the target chain of a `jump` or `goto`.
    pub fn chain(&self) -> Option<&str> {
        match self {
            Self::Drop | Self::Accept | Self::Return => None,
            Self::Jump(chain) | Self::Goto(chain) => Some(chain),
        }
    }

    /// Parses a verdict. Returns `None` for verdicts that cnm never writes.
    pub(super) fn read(code: u32, chain: Option<String>) -> Option<Self> {
        match (code, chain) {
            (NF_DROP, _) => Some(Self::Drop),
            (NF_ACCEPT, _) => Some(Self::Accept),
            (NFT_JUMP, Some(chain)) => Some(Self::Jump(chain)),
            (NFT_GOTO, Some(chain)) => Some(Self::Goto(chain)),
            (NFT_RETURN, _) => Some(Self::Return),
            _ => None,
        }
    }

    /// Writes the verdict as the attribute `kind` of an element or expression.
    pub(super) fn write(&self, batch: &mut Batch, kind: u16) {
        batch.nest(kind, |data| {
            data.nest(NFTA_DATA_VERDICT, |verdict| {
                verdict.be32(NFTA_VERDICT_CODE, self.code());
                if let Some(chain) = self.chain() {
                    verdict.text(NFTA_VERDICT_CHAIN, chain);
                }
            });
        });
    }
}

/// Encodes one type-length-value entry of an object's user data, which the kernel stores for nft(8).
pub(super) fn user_data(kind: u8, value: &[u8]) -> Vec<u8> {
    let length = u8::try_from(value.len()).unwrap_or(u8::MAX);
    [&[kind, length], &value[..usize::from(length)]].concat()
}

/// The type of the user data entry in which nft(8) expects the comment, a NUL-terminated string.
const COMMENT_TYPE: u8 = 0;

/// Returns the comment of a table, rule or element as user data.
pub(super) fn comment_data(comment: &str) -> Vec<u8> {
    user_data(COMMENT_TYPE, &[comment.as_bytes(), &[0]].concat())
}

/// Marks the set elements that cnm has written. Their user data has an entry with this type number and an empty value.
///
/// The mark is lost when nft(8) saves and restores a ruleset. So an element without the mark is a restored copy, which
/// may be outdated.
pub(super) const WRITER_MARK: u8 = 0xc3;

/// Returns the value with the type `wanted` from an nftables object's user data, which is a list of type-length-value
/// entries. As in nft(8), the last entry of a type counts.
pub(super) fn find_user_data(mut data: &[u8], wanted: u8) -> Option<&[u8]> {
    let mut found = None;
    while let [kind, length, rest @ ..] = data {
        let Some((value, others)) = rest.split_at_checked(usize::from(*length)) else { break };
        if *kind == wanted {
            found = Some(value);
        }
        data = others;
    }
    found
}

/// Reads the comment in the user data of a rule or element.
pub(super) fn read_comment(data: &[u8]) -> String {
    find_user_data(data, COMMENT_TYPE).map(read_text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_read_and_invalid_data_has_none() {
        assert_eq!(read_comment(&comment_data("hello")), "hello");
        let mut two = user_data(3, &[1, 2, 3]);
        two.extend(comment_data("x"));
        assert_eq!(read_comment(&two), "x");
        assert_eq!(read_comment(&[0, 200, b'x']), "");
        assert_eq!(read_comment(&[]), "");
    }
}
