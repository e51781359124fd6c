//! Encodes the expressions of nftables rules as netlink attributes (`linux/netfilter/nf_tables.h`).
//!
//! The kernel runs a rule as a list of expressions that pass values in registers. For example, `th dport 53` is a
//! `Load` of the port into a register, followed by a `Compare` of that register with 53.
//!
//! An expression that names no register uses [`FIRST_REGISTER`]. In the attribute names, `SREG` is the source register,
//! and `DREG` is the destination register.

use model::Family;
use netlink::Batch;

use crate::wire::attributes::*;
use crate::wire::object::Verdict;
use crate::wire::selector::Selector;
use crate::wire::set::{Set, Value};

/// `NFT_REG_1`, the first 16-byte register. Rules load their values into it.
pub const FIRST_REGISTER: u32 = 1;

/// Returns the number of the register at byte `offset` of the register space.
///
/// The kernel has 64 bytes of data registers, and numbers them in two ways: as four 16-byte registers (1 to 4), and as
/// sixteen 4-byte registers (8 to 23). For example, offset 16 gives register 2, and offset 4 gives register 9.
pub const fn register(offset: usize) -> u32 {
    (if offset.is_multiple_of(16) { FIRST_REGISTER as usize + offset / 16 } else { 8 + offset / 4 }) as u32
}

/// The operator of a comparison in a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Operator {
    Equal = NFT_CMP_EQ,
    NotEqual = NFT_CMP_NEQ,
    Less = NFT_CMP_LT,
    Greater = NFT_CMP_GT,
}

/// What a rule does with an element of a dynamic set (`NFT_DYNSET_OP_*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetOperation {
    /// Adds the element. Ends the rule if the set is full.
    Add = 0,
    /// Like `Add`, but also restarts the timeout of an existing element.
    Update = 1,
    Delete = 2,
}

/// `IP_CT_DIR_ORIGINAL`.
const ORIGINAL: u8 = 0;
/// `IP_CT_DIR_REPLY`.
pub(super) const REPLY: u8 = 1;
/// `NFT_NAT_SNAT`: the NAT type that changes the source.
const SNAT: u32 = 0;
/// `NFT_NAT_DNAT`: the NAT type that changes the destination.
const DNAT: u32 = 1;

/// One instruction of a rule. If a comparison or a look-up fails, the kernel skips the rest of the rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    /// Loads the value that the [`Selector`] names into a register. The `u32` is the register's number.
    Load(Selector, u32),
    /// Loads the result of a route look-up. `result` is `NFT_FIB_RESULT_*`, and `flags` are `NFTA_FIB_F_*`.
    Fib {
        result: u32,
        flags: u32,
    },
    /// Converts the number in the first register to network byte order. The `u32` is the number's size in bytes.
    ToNetworkOrder(u32),
    /// Loads the largest TCP MSS that fits the path MTU in both directions. nft writes this as `rt mtu`, although the
    /// value is an MSS.
    RouteMss,
    /// Loads one byte that says whether IPsec encrypts the packet on its route: `rt ipsec`.
    RouteIpsec,
    /// Lowers the MSS option of a TCP packet to the value in the first register.
    LowerMss,
    /// Hashes `length` bytes, starting at the first register, and stores the hash there: `jhash … mod <modulus>`.
    Hash {
        length: u32,
        modulus: u32,
    },
    /// Keeps the bits of the first register that are set in the mask.
    Mask(Vec<u8>),
    /// Sets these bits in the first register.
    SetBits(Vec<u8>),
    /// Compares the first register with bytes.
    Compare {
        operator: Operator,
        bytes: Vec<u8>,
    },
    /// Searches a set or map for the key that the first register holds, and ends the rule if the key is missing.
    ///
    /// If the map's values are verdicts (`vmap`), the key's verdict is applied. With any other map, the key's value is
    /// loaded into the first register.
    Lookup(&'static Set),
    /// Looks up a key in a map, and overwrites the key with its value. The `u32` is the number of the register that
    /// holds the key; a long key continues in the following registers.
    Map(&'static Set, u32),
    /// Searches a set for the key that the first register holds, and ends the rule if the key is found: `!= @<set>`.
    NotIn(&'static Set),
    /// Changes the element of a dynamic set whose key is in the first register.
    ChangeSet(SetOperation, &'static Set),
    /// `update @set { KEY counter }`.
    CountInSet(&'static Set),
    /// Loads bytes into the first register.
    Immediate(Vec<u8>),
    /// Sets conntrack labels on the packet's connection: `ct label set`. The first register holds the labels as a
    /// bitmask.
    SetLabels,
    /// `meta mark set`, with the value in the first register.
    SetMark,
    /// `meta pkttype set`, with the value in the first register.
    SetPacketType,
    /// `meta nftrace set`, with the value in the first register.
    SetTrace,
    Verdict(Verdict),
    Masquerade,
    /// `masquerade fully-random`.
    MasqueradeRandomly,
    /// Changes the source to the address in the first register.
    Snat {
        family: Family,
    },
    /// Sets a header field to the value in the first register, without conntrack: `udp dport set`.
    SetPayload {
        field: Selector,
        /// The offset of the checksum to update, in the header that contains `field`. `None` if that header has none.
        checksum: Option<u32>,
    },
    /// Loads whether the packet's receiving socket has `IP_TRANSPARENT` set. Ends the rule if no socket would receive
    /// the packet.
    SocketTransparent,
    /// Changes the destination to the address in the first register and the port in the following register.
    Dnat {
        family: Family,
    },
    /// Changes the destination to the address in the first register, and keeps the port.
    DnatAddress {
        family: Family,
    },
    /// `reject`: drops the packet, and tells its sender that the port is unreachable.
    Reject,
    /// `reject with tcp reset`.
    RejectWithReset,
    Counter,
    /// `flow add @<flowtable>`: both directions of the connection skip routing and all chains from now on.
    AddFlow(&'static str),
    /// A match or target of iptables (`nft_compat`).
    Xtables {
        is_target: bool,
        name: &'static str,
        revision: u32,
        data: Vec<u8>,
    },
}

impl Expression {
    /// Clamps a TCP packet's MSS to the route's MTU: `tcp option maxseg size set rt mtu`.
    pub const CLAMP_MSS: [Self; 3] = [Self::RouteMss, Self::ToNetworkOrder(2), Self::LowerMss];

    /// Returns the kernel's name for this type of expression (`NFTA_EXPR_NAME`).
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Load(Selector::Meta(_), _) | Self::SetMark | Self::SetPacketType | Self::SetTrace => "meta",
            Self::Load(Selector::Ct(_) | Selector::CtOriginal(_) | Selector::CtReply(_), _) | Self::SetLabels => "ct",
            Self::Load(Selector::Payload { .. }, _) | Self::SetPayload { .. } => "payload",
            Self::SocketTransparent => "socket",
            Self::Fib { .. } => "fib",
            Self::ToNetworkOrder(_) => "byteorder",
            Self::RouteMss | Self::RouteIpsec | Self::Load(Selector::NextHop(_), _) => "rt",
            Self::LowerMss => "exthdr",
            Self::Hash { .. } => "hash",
            Self::Mask(_) | Self::SetBits(_) => "bitwise",
            Self::Compare { .. } => "cmp",
            Self::Lookup(_) | Self::Map(..) | Self::NotIn(_) => "lookup",
            Self::ChangeSet(..) | Self::CountInSet(_) => "dynset",
            Self::Immediate(_) | Self::Verdict(_) => "immediate",
            Self::Masquerade | Self::MasqueradeRandomly => "masq",
            Self::Snat { .. } | Self::Dnat { .. } | Self::DnatAddress { .. } => "nat",
            Self::Reject | Self::RejectWithReset => "reject",
            Self::Counter => "counter",
            Self::AddFlow(_) => "flow_offload",
            Self::Xtables { is_target: false, .. } => "match",
            Self::Xtables { is_target: true, .. } => "target",
        }
    }

    /// Writes the expression's netlink attributes (the content of `NFTA_EXPR_DATA`).
    pub(super) fn write(&self, data: &mut Batch) {
        let mut write_numbers =
            |pairs: &[(u16, u32)]| pairs.iter().for_each(|(kind, number)| data.be32(*kind, *number));
        match self {
            Self::Load(Selector::Meta(key), register) => {
                write_numbers(&[(NFTA_META_KEY, *key), (NFTA_META_DREG, *register)])
            }
            Self::Load(Selector::Ct(key), register) => write_numbers(&[(NFTA_CT_DREG, *register), (NFTA_CT_KEY, *key)]),
            Self::Load(selector @ (Selector::CtOriginal(key) | Selector::CtReply(key)), register) => {
                write_numbers(&[(NFTA_CT_DREG, *register), (NFTA_CT_KEY, *key)]);
                data.u8(NFTA_CT_DIRECTION, if matches!(selector, Selector::CtReply(_)) { REPLY } else { ORIGINAL });
            }
            Self::Load(Selector::NextHop(family), register) => {
                const NEXTHOP4: u32 = 1;
                const NEXTHOP6: u32 = 2;
                let key = if family.is_v6() { NEXTHOP6 } else { NEXTHOP4 };
                write_numbers(&[(NFTA_RT_DREG, *register), (NFTA_RT_KEY, key)]);
            }
            Self::Load(Selector::Payload { base, offset, length }, register) => {
                write_numbers(&[
                    (NFTA_PAYLOAD_DREG, *register),
                    (NFTA_PAYLOAD_BASE, *base),
                    (NFTA_PAYLOAD_OFFSET, *offset),
                    (NFTA_PAYLOAD_LEN, *length),
                ]);
            }
            Self::Fib { result, flags } => {
                write_numbers(&[(NFTA_FIB_DREG, FIRST_REGISTER), (NFTA_FIB_RESULT, *result), (NFTA_FIB_FLAGS, *flags)])
            }
            Self::RouteMss => {
                const TCPMSS: u32 = 3;
                write_numbers(&[(NFTA_RT_DREG, FIRST_REGISTER), (NFTA_RT_KEY, TCPMSS)]);
            }
            Self::RouteIpsec => {
                const XFRM: u32 = 4;
                write_numbers(&[(NFTA_RT_DREG, FIRST_REGISTER), (NFTA_RT_KEY, XFRM)]);
            }
            Self::LowerMss => {
                const TCP_OPTION: u32 = 1;
                const MAXSEG: u8 = 2;
                write_numbers(&[
                    (NFTA_EXTHDR_SREG, FIRST_REGISTER),
                    (NFTA_EXTHDR_OP, TCP_OPTION),
                    // The 2-byte MSS follows the option's kind and length bytes.
                    (NFTA_EXTHDR_OFFSET, 2),
                    (NFTA_EXTHDR_LEN, 2),
                ]);
                data.u8(NFTA_EXTHDR_TYPE, MAXSEG);
            }
            Self::ToNetworkOrder(size) => {
                const HTON: u32 = 1;
                write_numbers(&[
                    (NFTA_BYTEORDER_SREG, FIRST_REGISTER),
                    (NFTA_BYTEORDER_DREG, FIRST_REGISTER),
                    (NFTA_BYTEORDER_OP, HTON),
                    (NFTA_BYTEORDER_LEN, *size),
                    (NFTA_BYTEORDER_SIZE, *size),
                ]);
            }
            Self::Hash { length, modulus } => {
                // cnm uses the hash for load balancing: the hash of a client's address and port selects a container.
                // The seed is arbitrary but fixed, so that the client gets the same container on every host, and after
                // the rule is rewritten.
                const SEED: u32 = 1;
                write_numbers(&[
                    (NFTA_HASH_SREG, FIRST_REGISTER),
                    (NFTA_HASH_DREG, FIRST_REGISTER),
                    (NFTA_HASH_LEN, *length),
                    (NFTA_HASH_MODULUS, *modulus),
                    (NFTA_HASH_SEED, SEED),
                ]);
            }
            Self::SetPayload { field, checksum } => {
                const INET_CHECKSUM: u32 = 1;
                const IN_PSEUDO_HEADER: u32 = 1;
                let Selector::Payload { base, offset, length } = *field else { return };
                write_numbers(&[
                    (NFTA_PAYLOAD_SREG, FIRST_REGISTER),
                    (NFTA_PAYLOAD_BASE, base),
                    (NFTA_PAYLOAD_OFFSET, offset),
                    (NFTA_PAYLOAD_LEN, length),
                ]);
                if let Some(offset) = checksum {
                    write_numbers(&[(NFTA_PAYLOAD_CSUM_TYPE, INET_CHECKSUM), (NFTA_PAYLOAD_CSUM_OFFSET, *offset)]);
                }
                // Let the kernel also update the TCP or UDP checksum, whose pseudo-header has the addresses.
                let addresses = Family::BOTH.map(|family| [Selector::saddr(family), Selector::daddr(family)]);
                if addresses.as_flattened().contains(field) {
                    write_numbers(&[(NFTA_PAYLOAD_CSUM_FLAGS, IN_PSEUDO_HEADER)]);
                }
            }
            Self::SocketTransparent => {
                const TRANSPARENT: u32 = 0;
                write_numbers(&[(NFTA_SOCKET_KEY, TRANSPARENT), (NFTA_SOCKET_DREG, FIRST_REGISTER)]);
            }
            Self::Mask(mask) => write_bitwise(data, mask, &vec![0; mask.len()]),
            Self::SetBits(bits) => write_bitwise(data, &Vec::from_iter(bits.iter().map(|byte| !byte)), bits),
            Self::Compare { operator, bytes } => {
                write_numbers(&[(NFTA_CMP_SREG, FIRST_REGISTER), (NFTA_CMP_OP, *operator as u32)]);
                data.nest(NFTA_CMP_DATA, |value| value.attribute(NFTA_DATA_VALUE, bytes));
            }
            Self::Lookup(set) => {
                write_numbers(&[(NFTA_LOOKUP_SREG, FIRST_REGISTER)]);
                data.text(NFTA_LOOKUP_SET, set.name);
                if set.anonymous_id != 0 {
                    data.be32(NFTA_LOOKUP_SET_ID, set.anonymous_id);
                }
                match set.value {
                    Value::None | Value::Timeout(_) | Value::Limited { .. } => {}
                    Value::Verdict => data.be32(NFTA_LOOKUP_DREG, NFT_REG_VERDICT),
                    Value::Data(_) => data.be32(NFTA_LOOKUP_DREG, FIRST_REGISTER),
                }
            }
            Self::Map(set, register) => {
                write_numbers(&[(NFTA_LOOKUP_SREG, *register), (NFTA_LOOKUP_DREG, *register)]);
                data.text(NFTA_LOOKUP_SET, set.name);
            }
            Self::NotIn(set) => {
                const INVERTED: u32 = 1;
                write_numbers(&[(NFTA_LOOKUP_SREG, FIRST_REGISTER), (NFTA_LOOKUP_FLAGS, INVERTED)]);
                data.text(NFTA_LOOKUP_SET, set.name);
            }
            Self::ChangeSet(operation, set) => {
                write_numbers(&[(NFTA_DYNSET_SREG_KEY, FIRST_REGISTER), (NFTA_DYNSET_OP, *operation as u32)]);
                data.text(NFTA_DYNSET_SET_NAME, set.name);
            }
            Self::CountInSet(set) => {
                Self::ChangeSet(SetOperation::Update, set).write(data);
                data.nest(NFTA_DYNSET_EXPR, |counter| counter.text(NFTA_EXPR_NAME, Self::Counter.name()));
            }
            Self::Immediate(bytes) => {
                write_numbers(&[(NFTA_IMMEDIATE_DREG, FIRST_REGISTER)]);
                data.nest(NFTA_IMMEDIATE_DATA, |value| value.attribute(NFTA_DATA_VALUE, bytes));
            }
            Self::SetLabels => write_numbers(&[(NFTA_CT_KEY, NFT_CT_LABELS), (NFTA_CT_SREG, FIRST_REGISTER)]),
            Self::SetMark => write_numbers(&[(NFTA_META_KEY, NFT_META_MARK), (NFTA_META_SREG, FIRST_REGISTER)]),
            Self::SetPacketType => {
                write_numbers(&[(NFTA_META_KEY, NFT_META_PKTTYPE), (NFTA_META_SREG, FIRST_REGISTER)])
            }
            Self::SetTrace => write_numbers(&[(NFTA_META_KEY, NFT_META_NFTRACE), (NFTA_META_SREG, FIRST_REGISTER)]),
            Self::Verdict(verdict) => {
                write_numbers(&[(NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT)]);
                verdict.write(data, NFTA_IMMEDIATE_DATA);
            }
            Self::Masquerade => {}
            Self::MasqueradeRandomly => {
                const NFTA_MASQ_FLAGS: u16 = 1;
                const NF_NAT_RANGE_PROTO_RANDOM_FULLY: u32 = 1 << 4;
                write_numbers(&[(NFTA_MASQ_FLAGS, NF_NAT_RANGE_PROTO_RANDOM_FULLY)]);
            }
            Self::Snat { family } => write_nat(data, SNAT, *family),
            Self::DnatAddress { family } => write_nat(data, DNAT, *family),
            Self::Dnat { family } => {
                write_nat(data, DNAT, *family);
                data.be32(NFTA_NAT_REG_PROTO_MIN, register(if family.is_v6() { 16 } else { 4 }));
            }
            Self::Reject => {
                const ICMPX_UNREACH: u32 = 2;
                const PORT_UNREACH: u8 = 1;
                data.be32(NFTA_REJECT_TYPE, ICMPX_UNREACH);
                data.u8(NFTA_REJECT_ICMP_CODE, PORT_UNREACH);
            }
            Self::RejectWithReset => {
                const TCP_RST: u32 = 1;
                data.be32(NFTA_REJECT_TYPE, TCP_RST);
            }
            Self::Counter => {
                data.attribute(NFTA_COUNTER_BYTES, &0u64.to_be_bytes());
                data.attribute(NFTA_COUNTER_PACKETS, &0u64.to_be_bytes());
            }
            Self::AddFlow(flowtable) => data.text(NFTA_FLOW_TABLE_NAME, flowtable),
            Self::Xtables { name, revision, data: structure, .. } => {
                // `NFTA_MATCH_*` and `NFTA_TARGET_*` have the same numbers, so this also encodes a match.
                data.text(NFTA_TARGET_NAME, name);
                data.be32(NFTA_TARGET_REV, *revision);
                data.attribute(NFTA_TARGET_INFO, structure);
            }
        }
    }
}

/// Writes the attributes of a `bitwise` expression, which replaces the first register by `(register & mask) ^ xor`.
fn write_bitwise(data: &mut Batch, mask: &[u8], xor: &[u8]) {
    data.be32(NFTA_BITWISE_SREG, FIRST_REGISTER);
    data.be32(NFTA_BITWISE_DREG, FIRST_REGISTER);
    data.be32(NFTA_BITWISE_LEN, mask.len() as u32);
    data.nest(NFTA_BITWISE_MASK, |value| value.attribute(NFTA_DATA_VALUE, mask));
    data.nest(NFTA_BITWISE_XOR, |value| value.attribute(NFTA_DATA_VALUE, xor));
}

/// Writes the attributes of a `nat` expression that takes the new address from the first register.
fn write_nat(data: &mut Batch, nat_type: u32, family: Family) {
    data.be32(NFTA_NAT_TYPE, nat_type);
    data.be32(NFTA_NAT_FAMILY, nfproto(family).into());
    data.be32(NFTA_NAT_REG_ADDR_MIN, FIRST_REGISTER);
}

/// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
pub const fn nfproto(family: Family) -> u8 {
    if family.is_v6() { 10 } else { 2 }
}
