//! Helpers for the property tests that decode cnm's messages with the crate `rtnetlink`. That crate shares no code and
//! no constant with cnm's encoder. The messages are never sent, so the tests need neither root nor a kernel module.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use model::Mac;
use netlink::{Batch, Netlink};
use proptest::prelude::*;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

/// Asserts that `encode` writes exactly the message `expected`, as a request with `NLM_F_ACK` and `flags`.
#[track_caller]
pub(crate) fn assert_encodes(encode: impl FnOnce(&mut Batch), flags: u16, expected: RouteNetlinkMessage) {
    let mut batch = Netlink::open(netlink::ROUTE).unwrap().batch();
    encode(&mut batch);

    let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(batch.as_bytes()).unwrap();
    assert_eq!(message.payload, NetlinkPayload::InnerMessage(expected));
    assert_eq!(message.header.flags, NLM_F_REQUEST | NLM_F_ACK | flags);
    assert_eq!(message.header.length as usize, batch.as_bytes().len());
}

/// Returns the attributes that are present.
pub(crate) fn present<T>(attributes: impl IntoIterator<Item = Option<T>>) -> Vec<T> {
    attributes.into_iter().flatten().collect()
}

pub(crate) fn nonzero(number: u32) -> Option<u32> {
    (number != 0).then_some(number)
}

pub(crate) fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

pub(crate) fn link_message(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes = attributes;
    message
}

/// Generates numbers, often 0 and those around the limit of a byte, which the encoder treats differently.
pub(crate) fn numbers() -> impl Strategy<Value = u32> {
    prop_oneof![Just(0), 254..=257_u32, any::<u32>()]
}

/// Generates link names of each length, and so with each amount of padding.
pub(crate) fn names() -> impl Strategy<Value = String> {
    "[a-z0-9.-]{1,15}"
}

pub(crate) fn macs() -> impl Strategy<Value = Mac> {
    any::<[u8; 6]>().prop_map(Mac)
}

/// Generates `N` addresses of one family.
pub(crate) fn addresses<const N: usize>() -> impl Strategy<Value = [IpAddr; N]> {
    prop_oneof![
        any::<[Ipv4Addr; N]>().prop_map(|addresses| addresses.map(IpAddr::from)),
        any::<[Ipv6Addr; N]>().prop_map(|addresses| addresses.map(IpAddr::from)),
    ]
}

/// Generates prefix lengths for [`with_prefix`], often those that the encoder treats differently.
pub(crate) fn prefix_lengths() -> impl Strategy<Value = u8> {
    prop_oneof![Just(0), 30..=32_u8, 0..=32_u8, 0..=128_u8]
}

/// Returns the address with a prefix length, or with its family's longest one if `length` exceeds that.
pub(crate) fn with_prefix(address: IpAddr, length: u8) -> IpNet {
    IpNet::new(address, length).unwrap_or_else(|_| address.into())
}
