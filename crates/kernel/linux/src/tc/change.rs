//! Encodes the netlink messages that change a link's traffic control (`tc`): its queueing disciplines (qdiscs), classes
//! and filters.
//!
//! Where no comment explains a value, cnm uses the same value as the CNI reference plugins.

use ipnet::IpNet;
use model::{HtbClass, PacketAddress, QdiscChange, SubnetFilter, TokenBucket, UNLIMITED_RATE};
use netlink::{Batch, flags};
use nix::libc::{RTM_DELQDISC, RTM_DELTFILTER, RTM_NEWQDISC, RTM_NEWTCLASS, RTM_NEWTFILTER, TCA_KIND, TCA_OPTIONS};

use super::message::{
    ETH_P_ALL, ETH_P_IP, ETH_P_IPV6, HEADER, INGRESS_HANDLE, RECEIVED, ROOT_HANDLE, TC_H_INGRESS, TC_H_ROOT,
    TCA_ACT_KIND, TCA_ACT_OPTIONS, TCA_EGRESS_REDIR, TCA_HTB_CEIL64, TCA_HTB_INIT, TCA_HTB_PARMS, TCA_HTB_RATE64,
    TCA_MIRRED_PARMS, TCA_TBF_PARMS, TCA_TBF_RATE64, TCA_U32_ACT, TCA_U32_CLASSID, TCA_U32_SEL, U32_SELECTOR, U32Key,
    header,
};

/// The value for the field `linklayer` of `struct tc_ratespec`. If the link layer is given, the kernel computes the
/// packets' transmission times itself. Otherwise, the message would have to include a table of these times.
const TC_LINKLAYER_ETHERNET: u8 = 1;
/// The flag of a u32 selector that makes a match final: the filter's class and actions then apply to the packet.
const TC_U32_TERMINAL: u8 = 1;
/// The verdict of an action that has taken the packet, so that the original link stops processing it.
const TC_ACT_STOLEN: u32 = 4;
/// The priority of the filter that redirects packets to an ifb device.
const REDIRECT_PRIORITY: u16 = 1;
/// The priority of the redirecting filter in a `clsact`. No later filter sees a redirected packet, so this one runs
/// after cnm's stamp filters.
const CLSACT_REDIRECT_PRIORITY: u16 = 324;
/// The bounds for `quantum`, the number of bytes that an HTB class may send at a time. By default, the kernel uses a
/// tenth of the rate, and warns if the result is too small or too large. So cnm sets `quantum` itself: a tenth of the
/// rate, within these bounds.
const QUANTUM: std::ops::RangeInclusive<u32> = 1_514..=200_000;

/// Appends the netlink message for a qdisc, class or filter change to `batch`.
pub(crate) fn encode(batch: &mut Batch, link: u32, change: &QdiscChange) {
    match change {
        QdiscChange::CreateTbf(bucket) => create_tbf(batch, link, bucket),
        QdiscChange::CreateHtb(default) => create_htb(batch, link, *default),
        QdiscChange::CreateClass(class) => create_class(batch, link, class),
        QdiscChange::CreateBfifo(class, limit) => {
            // `header` takes the link, handle, parent and `tcm_info`. With the handle 0, the kernel chooses one.
            create(batch, RTM_NEWQDISC, "bfifo", header(link, 0, ROOT_HANDLE | u32::from(*class), 0));
            batch.u32(TCA_OPTIONS, *limit);
        }
        QdiscChange::CreateFilter(filter) => classify(batch, link, filter),
        QdiscChange::CreateIngress => {
            create(batch, RTM_NEWQDISC, "ingress", header(link, INGRESS_HANDLE, TC_H_INGRESS, 0))
        }
        QdiscChange::Redirect(to) => redirect(batch, (link, INGRESS_HANDLE), REDIRECT_PRIORITY, TCA_EGRESS_REDIR, *to),
        QdiscChange::RedirectInClsact(to) => {
            redirect(batch, (link, RECEIVED), CLSACT_REDIRECT_PRIORITY, TCA_EGRESS_REDIR, *to)
        }
        QdiscChange::DeleteRedirect => {
            let info = filter_info(CLSACT_REDIRECT_PRIORITY, 0);
            batch.message(RTM_DELTFILTER, flags::ACK, &header(link, 0, RECEIVED, info));
            batch.text(TCA_KIND, "u32");
        }
        QdiscChange::DeleteTbf => delete_qdisc(batch, link, ROOT_HANDLE, TC_H_ROOT, "tbf"),
        QdiscChange::DeleteHtb => delete_qdisc(batch, link, ROOT_HANDLE, TC_H_ROOT, "htb"),
        QdiscChange::DeleteIngress => delete_qdisc(batch, link, INGRESS_HANDLE, TC_H_INGRESS, "ingress"),
    }
}

/// Begins a message that creates a qdisc, a class or a filter of this `kind`.
fn create(batch: &mut Batch, message_type: u16, kind: &str, header: [u8; HEADER]) {
    batch.message(message_type, flags::ACK | flags::CREATE | flags::EXCL, &header);
    batch.text(TCA_KIND, kind);
}

/// Deletes the qdisc that is attached at `parent`. The kernel returns an error instead if that qdisc does not have the
/// given `handle` and `kind`.
fn delete_qdisc(batch: &mut Batch, link: u32, handle: u32, parent: u32, kind: &str) {
    batch.message(RTM_DELQDISC, flags::ACK, &header(link, handle, parent, 0));
    batch.text(TCA_KIND, kind);
}

/// Encodes `struct tc_ratespec`. If `rate` does not fit into 32 bits, the structure gets `u32::MAX`, and the caller
/// must send the real rate in a separate attribute ([`rate64`]).
fn ratespec(rate: u64) -> [u32; 3] {
    [u32::from_ne_bytes([0, TC_LINKLAYER_ETHERNET, 0, 0]), 0, u32::try_from(rate).unwrap_or(u32::MAX)]
}

/// Adds `rate` to the message as a 64-bit attribute of the type `kind`, if the rate is too large for the 32-bit field
/// in `struct tc_ratespec`.
fn rate64(batch: &mut Batch, kind: u16, rate: u64) {
    if rate > u32::MAX.into() {
        batch.attribute(kind, &rate.to_ne_bytes());
    }
}

fn encode_struct(fields: &[u32]) -> Vec<u8> {
    fields.iter().flat_map(|field| field.to_ne_bytes()).collect()
}

/// Makes a token bucket filter the root queueing discipline of a link.
fn create_tbf(batch: &mut Batch, link: u32, bucket: &TokenBucket) {
    create(batch, RTM_NEWQDISC, "tbf", header(link, ROOT_HANDLE, TC_H_ROOT, 0));
    batch.nest(TCA_OPTIONS, |options| {
        // `struct tc_tbf_qopt`: rate, peak rate (0 is none), limit, buffer, mtu.
        let fields = [ratespec(bucket.rate), [0; 3], [bucket.limit, bucket.buffer, 0]].concat();
        options.attribute(TCA_TBF_PARMS, &encode_struct(&fields));
        rate64(options, TCA_TBF_RATE64, bucket.rate);
    });
}

/// Makes a hierarchical token bucket (HTB) the root queueing discipline of a link. `default` is the minor number of the
/// class for the packets that no filter matches.
fn create_htb(batch: &mut Batch, link: u32, default: u16) {
    create(batch, RTM_NEWQDISC, "htb", header(link, ROOT_HANDLE, TC_H_ROOT, 0));
    batch.nest(TCA_OPTIONS, |options| {
        // `struct tc_htb_glob`: version, rate2quantum, defcls, debug, direct_pkts.
        options.attribute(TCA_HTB_INIT, &encode_struct(&[3, 10, default.into(), 0, 0]));
    });
}

/// Creates a class with a rate limit, directly under the link's root HTB qdisc.
fn create_class(batch: &mut Batch, link: u32, class: &HtbClass) {
    create(batch, RTM_NEWTCLASS, "htb", header(link, ROOT_HANDLE | u32::from(class.minor), ROOT_HANDLE, 0));
    // Set the ceiling (`ceil`) to twice the rate, like the reference plugin. The ceiling has no effect, because the
    // class has no parent to borrow from.
    let ceiling = if class.rate == UNLIMITED_RATE { class.rate } else { class.rate.saturating_mul(2) };
    let quantum = u32::try_from(class.rate / 10).unwrap_or(u32::MAX).clamp(*QUANTUM.start(), *QUANTUM.end());
    batch.nest(TCA_OPTIONS, |options| {
        // `struct tc_htb_opt`: rate, ceiling, buffer, cbuffer, quantum, level, prio.
        let rest = [class.buffer, class.buffer, quantum, 0, 0];
        let fields = [&ratespec(class.rate)[..], &ratespec(ceiling), &rest].concat();
        options.attribute(TCA_HTB_PARMS, &encode_struct(&fields));
        rate64(options, TCA_HTB_RATE64, class.rate);
        rate64(options, TCA_HTB_CEIL64, ceiling);
    });
}

/// Encodes the header field `tcm_info` for a filter. The upper 16 bits are the filter's priority. The lower 16 bits are
/// the EtherType of the packets that the filter examines, in network byte order.
fn filter_info(priority: u16, protocol: u16) -> u32 {
    u32::from(priority) << 16 | u32::from(protocol.to_be())
}

/// Encodes `struct tc_u32_sel` with its keys.
fn encode_selector(keys: &[U32Key]) -> Vec<u8> {
    let mut bytes = vec![0; U32_SELECTOR];
    // In `struct tc_u32_sel`, byte 0 is `flags`, and byte 2 is `nkeys`.
    bytes[0] = TC_U32_TERMINAL;
    bytes[2] = u8::try_from(keys.len()).unwrap_or(u8::MAX);
    // `struct tc_u32_key`: mask, val, off, offmask.
    for U32Key { mask, value, offset } in keys {
        bytes.extend_from_slice(&mask.to_be_bytes());
        bytes.extend_from_slice(&value.to_be_bytes());
        bytes.extend_from_slice(&offset.to_ne_bytes());
        bytes.extend_from_slice(&0u32.to_ne_bytes());
    }
    bytes
}

/// Returns the offset of the source or destination address in the IP header.
const fn address_offset(filter: &SubnetFilter) -> u32 {
    match (filter.subnet, filter.address) {
        (IpNet::V4(_), PacketAddress::Source) => 12,
        (IpNet::V4(_), PacketAddress::Destination) => 16,
        (IpNet::V6(_), PacketAddress::Source) => 8,
        (IpNet::V6(_), PacketAddress::Destination) => 24,
    }
}

/// Creates a filter that puts the packets of a subnet into a class.
fn classify(batch: &mut Batch, link: u32, filter: &SubnetFilter) {
    // IPv4 and IPv6 need different priorities, because the kernel allows only one protocol per filter priority.
    let (priority, protocol) = match filter.subnet {
        IpNet::V4(_) => (16, ETH_P_IP),
        IpNet::V6(_) => (15, ETH_P_IPV6),
    };
    create(batch, RTM_NEWTFILTER, "u32", header(link, 0, ROOT_HANDLE, filter_info(priority, protocol)));
    let (mask, value) = match filter.subnet {
        IpNet::V4(net) => (net.netmask().octets().to_vec(), net.network().octets().to_vec()),
        IpNet::V6(net) => (net.netmask().octets().to_vec(), net.network().octets().to_vec()),
    };
    // A u32 key compares 32 bits of the packet, so an IPv6 subnet needs up to four keys.
    let mut offset = address_offset(filter);
    let mut keys = Vec::with_capacity(4);
    for (mask, value) in mask.as_chunks().0.iter().zip(value.as_chunks().0) {
        let mask = u32::from_be_bytes(*mask);
        let value = u32::from_be_bytes(*value);
        // A key with the mask 0 matches every packet. It is needed only if there is no other key.
        if mask != 0 || keys.is_empty() {
            keys.push(U32Key { mask, value, offset });
        }
        offset += 4;
    }
    batch.nest(TCA_OPTIONS, |options| {
        options.u32(TCA_U32_CLASSID, ROOT_HANDLE | u32::from(filter.class));
        options.attribute(TCA_U32_SEL, &encode_selector(&keys));
    });
}

/// Creates a filter that makes all packets which a link receives arrive at the link `to` instead.
pub(crate) fn redirect_to_ingress(batch: &mut Batch, link: u32, priority: u16, to: u32) {
    const TCA_INGRESS_REDIR: u32 = 3;
    redirect(batch, (link, INGRESS_HANDLE), priority, TCA_INGRESS_REDIR, to);
}

/// Creates a filter that redirects all of `link`'s incoming packets to the link `to`.
///
/// With the `direction` `TCA_EGRESS_REDIR`, the target link transmits the packets. With `TCA_INGRESS_REDIR`, the target
/// link receives them.
fn redirect(batch: &mut Batch, (link, parent): (u32, u32), priority: u16, direction: u32, to: u32) {
    create(batch, RTM_NEWTFILTER, "u32", header(link, 0, parent, filter_info(priority, ETH_P_ALL)));
    batch.nest(TCA_OPTIONS, |options| {
        options.u32(TCA_U32_CLASSID, ROOT_HANDLE | 1);
        options.attribute(TCA_U32_SEL, &encode_selector(&[U32Key { mask: 0, value: 0, offset: 0 }]));
        options.nest(TCA_U32_ACT, |actions| {
            // An action's attribute type is its position in the list, counted from 1.
            actions.nest(1, |action| {
                action.text(TCA_ACT_KIND, "mirred");
                action.nest(TCA_ACT_OPTIONS, |options| {
                    // `struct tc_mirred`: index, capab, action, refcnt, bindcnt, eaction, ifindex.
                    let fields = [0, 0, TC_ACT_STOLEN, 0, 0, direction, to];
                    options.attribute(TCA_MIRRED_PARMS, &encode_struct(&fields));
                });
            });
        });
    });
}
