//! Parses the kernel's netlink messages about queueing disciplines, classes and filters, so that the plugin `bandwidth`
//! can compare them with the configured rate limits.

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{HtbClass, PacketAddress, STAMP_FILTER_HANDLE, SubnetFilter, TokenBucket};
use netlink::{Attributes, Message, read_text, read_u32};
use nix::libc::{RTM_NEWQDISC, RTM_NEWTCLASS, RTM_NEWTFILTER, TCA_KIND, TCA_OPTIONS};

use super::message::{
    ETH_P_IP, ETH_P_IPV6, HEADER, ROOT_HANDLE, TCA_ACT_KIND, TCA_ACT_OPTIONS, TCA_EGRESS_REDIR, TCA_HTB_INIT,
    TCA_HTB_PARMS, TCA_HTB_RATE64, TCA_MIRRED_PARMS, TCA_TBF_PARMS, TCA_TBF_RATE64, TCA_U32_ACT, TCA_U32_CLASSID,
    TCA_U32_SEL, U32_KEY, U32_SELECTOR, U32Key,
};

// Byte offsets of fields in the kernel's structures.
const TCM_HANDLE: usize = 8; // `tcmsg.tcm_handle`
const TCM_INFO: usize = 16; // `tcmsg.tcm_info`
const RATESPEC_RATE: usize = 8; // `tc_ratespec.rate`
const TBF_LIMIT: usize = 24; // `tc_tbf_qopt.limit`
const TBF_BUFFER: usize = 28; // `tc_tbf_qopt.buffer`
const HTB_DEFAULT_CLASS: usize = 8; // `tc_htb_glob.defcls`
const HTB_BUFFER: usize = 24; // `tc_htb_opt.buffer`
const MIRRED_EACTION: usize = 20; // `tc_mirred.eaction`
const MIRRED_IFINDEX: usize = 24; // `tc_mirred.ifindex`

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Qdisc {
    pub(super) kind: String,
    pub(super) handle: u32,
    /// The rate, queue size and burst of a `tbf`; `None` for other kinds.
    pub(super) bucket: Option<TokenBucket>,
    /// Minor number of the default class of an `htb`.
    pub(super) default_class: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filter {
    /// Redirects all packets to the link with this index.
    Redirect(u32),
    /// Puts the packets of a subnet into a class.
    Classify(SubnetFilter),
    /// The filter of a network's allow-lists.
    Stamp,
    /// Any other filter. The plugin `bandwidth` does not create such filters.
    Other,
}

/// Returns the 32-bit field at an offset of a structure.
fn field(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).map_or(0, read_u32)
}

/// Returns the minor number in the handle of a class.
const fn minor(handle: u32) -> u16 {
    (handle & 0xffff) as u16
}

/// Returns the rate from the `struct tc_ratespec` at the start of `parameters`. If the rate needs more than 32 bits,
/// the kernel sends it in a separate netlink attribute in `options`. `rate64` is the type of that attribute.
fn rate(options: Attributes<'_>, parameters: &[u8], rate64: u16) -> u64 {
    let rate64 = options.find(rate64).and_then(|value| value.try_into().ok()).map(u64::from_ne_bytes);
    rate64.unwrap_or_else(|| field(parameters, RATESPEC_RATE).into())
}

/// Returns the kind and the options of a queueing discipline, class or filter. `None` if the message has another type.
fn kind_and_options<'a>(message: &Message<'a>, message_type: u16) -> Option<(String, Attributes<'a>)> {
    let (_, attributes) = message.parts(message_type, HEADER)?;
    Some((attributes.find(TCA_KIND).map(read_text).unwrap_or_default(), attributes.nested(TCA_OPTIONS)))
}

pub(super) fn parse_qdisc(message: &Message<'_>) -> Option<Qdisc> {
    let (kind, options) = kind_and_options(message, RTM_NEWQDISC)?;
    let parameters_of = |wanted: &str, attribute| if kind == wanted { options.find(attribute) } else { None };
    let bucket = parameters_of("tbf", TCA_TBF_PARMS).map(|parameters| TokenBucket {
        rate: rate(options, parameters, TCA_TBF_RATE64),
        limit: field(parameters, TBF_LIMIT),
        buffer: field(parameters, TBF_BUFFER),
    });
    let default_class =
        parameters_of("htb", TCA_HTB_INIT).map(|parameters| minor(field(parameters, HTB_DEFAULT_CLASS)));
    Some(Qdisc { kind, handle: field(message.payload, TCM_HANDLE), bucket, default_class })
}

/// Parses a class of an `htb`.
pub(super) fn parse_class(message: &Message<'_>) -> Option<HtbClass> {
    let (kind, options) = kind_and_options(message, RTM_NEWTCLASS)?;
    if kind != "htb" {
        return None;
    }
    let parameters = options.find(TCA_HTB_PARMS)?;
    let rate = rate(options, parameters, TCA_HTB_RATE64);
    Some(HtbClass { minor: minor(field(message.payload, TCM_HANDLE)), rate, buffer: field(parameters, HTB_BUFFER) })
}

pub(super) fn parse_filter(message: &Message<'_>) -> Option<Filter> {
    let (kind, options) = kind_and_options(message, RTM_NEWTFILTER)?;
    // Besides the filters, the kernel's dump has an entry for each filter priority and for each u32 hash table. Skip
    // these entries, which are recognised by a handle whose lowest 12 bits are 0.
    if field(message.payload, TCM_HANDLE).trailing_zeros() >= 12 {
        return None;
    }
    Some(match kind.as_str() {
        "bpf" if field(message.payload, TCM_HANDLE) == STAMP_FILTER_HANDLE => Filter::Stamp,
        "u32" => parse_u32(message, options).unwrap_or(Filter::Other),
        _ => Filter::Other,
    })
}

/// Parses a u32 filter. `None` if the plugin `bandwidth` does not create such a filter.
fn parse_u32(message: &Message<'_>, options: Attributes<'_>) -> Option<Filter> {
    let selector = options.find(TCA_U32_SEL)?;
    let keys: Vec<U32Key> = selector.get(U32_SELECTOR..).unwrap_or_default().as_chunks().0.iter().map(key).collect();
    // A filter with actions is recognised only if it redirects every packet. A key with mask 0 matches any packet.
    if let Some(actions) = options.find(TCA_U32_ACT) {
        let matches_all = keys.iter().all(|key| key.mask == 0);
        return if matches_all { parse_redirect(actions).map(Filter::Redirect) } else { None };
    }
    // The lower half of `tcm_info` is the protocol in network byte order.
    let protocol = u16::from_be(minor(field(message.payload, TCM_INFO)));
    // The class must belong to the root qdisc. The upper half of a class id is the handle of its qdisc.
    let class = options.find(TCA_U32_CLASSID).map(read_u32).filter(|class| class & 0xffff_0000 == ROOT_HANDLE)?;
    let (subnet, address) = parse_subnet(protocol, &keys)?;
    Some(Filter::Classify(SubnetFilter { subnet, address, class: minor(class) }))
}

fn key(bytes: &[u8; U32_KEY]) -> U32Key {
    U32Key { mask: u32::from_be(field(bytes, 0)), value: u32::from_be(field(bytes, 4)), offset: field(bytes, 8) }
}

/// Returns the index of the link to which the first action redirects packets.
fn parse_redirect(actions: &[u8]) -> Option<u32> {
    // The attribute type of an action is its position in the list, starting at 1.
    let action = Attributes::inside(actions).nested(1);
    let parameters = action.nested(TCA_ACT_OPTIONS).find(TCA_MIRRED_PARMS)?;
    let mirred = action.find(TCA_ACT_KIND).map(read_text).as_deref() == Some("mirred");
    (mirred && field(parameters, MIRRED_EACTION) == TCA_EGRESS_REDIR).then(|| field(parameters, MIRRED_IFINDEX))
}

/// Returns the subnet that the keys of a u32 filter match, and whether it is compared with the source or the
/// destination of packets.
fn parse_subnet(protocol: u16, keys: &[U32Key]) -> Option<(IpNet, PacketAddress)> {
    let first = keys.first()?.offset;
    // The first key's offset in the IP header shows which address is matched.
    let (matched, address_offset) = match (protocol, first) {
        (ETH_P_IP, 12) => (PacketAddress::Source, 12),
        (ETH_P_IP, 16) => (PacketAddress::Destination, 16),
        (ETH_P_IPV6, 8..24) => (PacketAddress::Source, 8),
        (ETH_P_IPV6, 24..40) => (PacketAddress::Destination, 24),
        _ => return None,
    };
    // Join the keys into one mask and one value of 128 bits. An IPv4 address takes the highest 32 bits.
    let mut mask = 0u128;
    let mut value = 0u128;
    for key in keys {
        let word = key.offset.checked_sub(address_offset)? / 4;
        let shift = 32 * 3u32.checked_sub(word)?;
        mask |= u128::from(key.mask) << shift;
        value |= u128::from(key.value) << shift;
    }
    // The mask describes a subnet only if all of its 1 bits are at the start.
    let prefix = u8::try_from(mask.leading_ones()).ok().filter(|ones| mask.count_ones() == u32::from(*ones))?;
    if protocol == ETH_P_IP {
        let address = u32::try_from(value >> 96).ok()?;
        return Ipv4Net::new(address.into(), prefix).ok().map(|net| (IpNet::V4(net), matched));
    }
    Ipv6Net::new(value.into(), prefix).ok().map(|net| (IpNet::V6(net), matched))
}
