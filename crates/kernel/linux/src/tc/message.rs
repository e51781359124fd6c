//! The common parts of rtnetlink's traffic control (tc) messages: the kernel's constants, the message header, and the
//! requests that have the same form for all kinds of queueing disciplines (qdiscs) or actions.

use netlink::{Batch, flags};
use nix::libc::{RTM_GETQDISC, RTM_NEWACTION, RTM_NEWQDISC, TCA_KIND};

/// Index of the loopback device in every network namespace.
const LOOPBACK: u32 = 1;
/// Length of `struct tcamsg`.
const ACTION_HEADER: usize = 4;
const TCA_ACT_TAB: u16 = 1;

/// Length of `struct tcmsg`.
pub(super) const HEADER: usize = 20;

pub(super) const TC_H_ROOT: u32 = 0xffff_ffff;
pub(super) const TC_H_INGRESS: u32 = 0xffff_fff1;
/// The parents of the filters of a `clsact` for received and for sent packets. An `ingress` accepts both as its own.
pub(super) const RECEIVED: u32 = 0xffff_fff2;
pub(super) const SENT: u32 = 0xffff_fff3;
/// Handle of the root queueing disciplines that cnm creates, `1:`.
pub(super) const ROOT_HANDLE: u32 = 0x0001_0000;
/// Handle of an ingress queueing discipline, `ffff:`.
pub(super) const INGRESS_HANDLE: u32 = 0xffff_0000;

pub(super) const TCA_TBF_PARMS: u16 = 1;
pub(super) const TCA_TBF_RATE64: u16 = 4;

pub(super) const TCA_HTB_PARMS: u16 = 1;
pub(super) const TCA_HTB_INIT: u16 = 2;
pub(super) const TCA_HTB_RATE64: u16 = 6;
pub(super) const TCA_HTB_CEIL64: u16 = 7;

pub(super) const TCA_U32_CLASSID: u16 = 1;
pub(super) const TCA_U32_SEL: u16 = 5;
pub(super) const TCA_U32_ACT: u16 = 7;
/// Length of `struct tc_u32_sel` without keys.
pub(super) const U32_SELECTOR: usize = 16;
/// Length of `struct tc_u32_key`.
pub(super) const U32_KEY: usize = 16;

pub(super) const TCA_ACT_KIND: u16 = 1;
pub(super) const TCA_ACT_OPTIONS: u16 = 2;
pub(super) const TCA_MIRRED_PARMS: u16 = 2;
pub(super) const TCA_EGRESS_REDIR: u32 = 1;

pub(super) const ETH_P_ALL: u16 = 0x0003;
pub(super) const ETH_P_IP: u16 = 0x0800;
pub(super) const ETH_P_IPV6: u16 = 0x86dd;

/// A key of a u32 filter (`struct tc_u32_key`). It matches if the masked 32-bit word of a packet equals `value`.
pub(super) struct U32Key {
    pub(super) mask: u32,
    pub(super) value: u32,
    /// Offset of the word in the IP header, in bytes.
    pub(super) offset: u32,
}

/// Encodes a `struct tcmsg`, the header of a traffic control message.
pub(super) fn header(link: u32, handle: u32, parent: u32, info: u32) -> [u8; HEADER] {
    let mut bytes = [0; HEADER];
    for (at, value) in [(4, link), (8, handle), (12, parent), (16, info)] {
        bytes[at..at + 4].copy_from_slice(&value.to_ne_bytes());
    }
    bytes
}

/// Requests the queueing discipline at `parent` of a link.
///
/// The request needs the flag `NLM_F_ECHO`, or the kernel would not send the qdisc back. If the link has only the
/// kernel's default qdisc, the reply is just an acknowledgement.
pub(super) fn request_qdisc(batch: &mut Batch, link: u32, parent: u32) {
    batch.message(RTM_GETQDISC, flags::ECHO | flags::ACK, &header(link, 0, parent, 0));
}

/// Probes for a qdisc kind, by asking the kernel to create such a qdisc on `lo` without its required options.
///
/// The request always fails, so it never replaces an existing qdisc of `lo`. The error is `EINVAL` if the kernel
/// supports the kind, and `ENOENT` if it does not.
pub(crate) fn request_qdisc_without_options(batch: &mut Batch, kind: &str) {
    // The kernel looks up `kind` only when it tries to create the qdisc. Combining `REPLACE` with `EXCL` makes it try
    // even if `lo` already has a qdisc.
    let create = flags::ACK | flags::CREATE | flags::REPLACE | flags::EXCL;
    batch.message(RTM_NEWQDISC, create, &header(LOOPBACK, 0, TC_H_ROOT, 0));
    batch.text(TCA_KIND, kind);
}

/// Probes for a kind of tc action, as [`request_qdisc_without_options`] does for a qdisc.
pub(crate) fn request_action_without_options(batch: &mut Batch, kind: &str) {
    batch.message(RTM_NEWACTION, flags::ACK | flags::CREATE | flags::EXCL, &[0; ACTION_HEADER]);
    batch.nest(TCA_ACT_TAB, |list| list.nest(1, |action| action.text(TCA_ACT_KIND, kind)));
}
