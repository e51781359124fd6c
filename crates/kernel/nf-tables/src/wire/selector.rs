//! The values of a packet or its connection that nftables rules load.

use model::Family;

use crate::wire::attributes::{NFT_CT_LABELS, NFT_META_MARK, NFT_META_PKTTYPE};

/// `NFT_PAYLOAD_LL_HEADER`: the Ethernet header.
const LINK_HEADER: u32 = 0;
/// `NFT_PAYLOAD_NETWORK_HEADER`: the IPv4 or IPv6 header.
pub const NETWORK_HEADER: u32 = 1;
/// `NFT_PAYLOAD_TRANSPORT_HEADER`: the header of TCP, UDP, SCTP or ICMP.
pub const TRANSPORT_HEADER: u32 = 2;

/// A value of a packet or its connection that a rule can load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selector {
    /// Packet metadata, such as the input interface. The `u32` is an `NFT_META_*` key.
    Meta(u32),
    /// A property of the packet's conntrack entry. The `u32` is an `NFT_CT_*` key.
    Ct(u32),
    /// A conntrack property in the connection's original direction (`ct original`). The `u32` is an `NFT_CT_*` key.
    CtOriginal(u32),
    /// Like `CtOriginal`, in the direction of the replies (`ct reply`).
    CtReply(u32),
    /// `rt ip nexthop` or `rt ip6 nexthop`: the route's gateway, or the destination if the route has none.
    NextHop(Family),
    /// Bytes of a header.
    Payload {
        /// The header from whose start `offset` counts: `NFT_PAYLOAD_*_HEADER`.
        base: u32,
        offset: u32,
        length: u32,
    },
}

impl Selector {
    /// `meta protocol`: the frame's EtherType, such as IPv4 or ARP.
    pub const PROTOCOL: Self = Self::Meta(1);
    pub const MARK: Self = Self::Meta(NFT_META_MARK);
    /// `meta pkttype`, one byte.
    pub const PKTTYPE: Self = Self::Meta(NFT_META_PKTTYPE);
    pub const IIF: Self = Self::Meta(4);
    pub const OIF: Self = Self::Meta(5);
    pub const IIFNAME: Self = Self::Meta(6);
    pub const OIFNAME: Self = Self::Meta(7);
    pub const OIFTYPE: Self = Self::Meta(9);
    pub const IIFTYPE: Self = Self::Meta(8);
    pub const NFPROTO: Self = Self::Meta(15);
    pub const L4PROTO: Self = Self::Meta(16);
    pub const IIFGROUP: Self = Self::Meta(21);
    pub const OIFGROUP: Self = Self::Meta(22);
    /// `meta random`: a new 32-bit number for each packet.
    pub const RANDOM: Self = Self::Meta(24);
    /// `meta iifkind`: the kind of the input interface, such as `bridge`.
    pub const IIFKIND: Self = Self::Meta(26);
    pub const OIFKIND: Self = Self::Meta(27);
    pub const CT_STATE: Self = Self::Ct(0);
    pub const CT_DIRECTION: Self = Self::Ct(1);
    pub const CT_STATUS: Self = Self::Ct(2);
    pub const CT_MARK: Self = Self::Ct(3);
    /// `ct id`: a 32-bit hash that differs between connections, even if they have the same ports.
    pub const CT_ID: Self = Self::Ct(23);
    pub const CT_LABEL: Self = Self::Ct(NFT_CT_LABELS);
    /// `ct original proto-dst`: the destination port before NAT.
    pub const CT_ORIGINAL_DPORT: Self = Self::CtOriginal(12);
    pub const ETHER_DADDR: Self = Self::Payload { base: LINK_HEADER, offset: 0, length: 6 };
    pub const ETHER_SADDR: Self = Self::Payload { base: LINK_HEADER, offset: 6, length: 6 };
    pub const ETHER_SADDR_PREFIX: Self = Self::Payload { base: LINK_HEADER, offset: 6, length: 2 };
    pub const IPV4_VERSION_AND_LENGTH: Self = Self::Payload { base: NETWORK_HEADER, offset: 0, length: 1 };
    pub const ICMP_TYPE: Self = Self::Payload { base: TRANSPORT_HEADER, offset: 0, length: 1 };
    /// The source port of TCP, UDP and SCTP.
    pub const SPORT: Self = Self::Payload { base: TRANSPORT_HEADER, offset: 0, length: 2 };
    /// The destination port of TCP, UDP and SCTP.
    pub const DPORT: Self = Self::Payload { base: TRANSPORT_HEADER, offset: 2, length: 2 };
    pub const TCP_FLAGS: Self = Self::Payload { base: TRANSPORT_HEADER, offset: 13, length: 1 };
    /// The VNI of a VXLAN packet and the following reserved byte (`@th,96,32`). They come after the 8 bytes of the UDP
    /// header and 4 bytes of the VXLAN header.
    pub const VNI: Self = Self::Payload { base: TRANSPORT_HEADER, offset: 12, length: 4 };

    /// `ip ttl` or `ip6 hoplimit`.
    pub const fn ttl(family: Family) -> Self {
        Self::Payload { base: NETWORK_HEADER, offset: if family.is_v6() { 7 } else { 8 }, length: 1 }
    }

    /// `ip saddr` or `ip6 saddr`.
    pub const fn saddr(family: Family) -> Self {
        let (offset, length) = if family.is_v6() { (8, 16) } else { (12, 4) };
        Self::Payload { base: NETWORK_HEADER, offset, length }
    }

    /// `ip daddr` or `ip6 daddr`.
    pub const fn daddr(family: Family) -> Self {
        let (offset, length) = if family.is_v6() { (24, 16) } else { (16, 4) };
        Self::Payload { base: NETWORK_HEADER, offset, length }
    }

    /// `ct original ip saddr` or `ct original ip6 saddr`: the client before NAT.
    pub const fn ct_original_saddr(family: Family) -> Self {
        Self::CtOriginal(if family.is_v6() { 21 } else { 19 })
    }

    /// `ct reply ip saddr` or `ct reply ip6 saddr`: the server after NAT.
    pub const fn ct_reply_saddr(family: Family) -> Self {
        Self::CtReply(if family.is_v6() { 21 } else { 19 })
    }

    /// `ct original ip daddr` or `ct original ip6 daddr`: the destination before NAT.
    pub const fn ct_original_daddr(family: Family) -> Self {
        Self::CtOriginal(if family.is_v6() { 22 } else { 20 })
    }
}
