//! The tc filters that drop the packets of an interface unless nftables has *stamped* them with a bit of the packet
//! mark. A flush of the firewall deletes the rules that stamp, but not these filters, so it closes the interface.

use model::KernelError;
use netlink::{Batch, Message, Netlink, flags, read_text, refused};
use nix::libc::{self, RTM_DELTFILTER, RTM_GETQDISC, RTM_GETTFILTER, RTM_NEWQDISC, RTM_NEWTFILTER, sock_filter};
use nix::libc::{BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};
use nix::libc::{ENODEV, ENOENT, TCA_KIND, TCA_OPTIONS};
use nix::net::if_::if_nametoindex;

/// The bit of the packet mark.
pub(crate) const STAMP: u32 = 0x2000_0000;

/// `TC_H_CLSACT`, the place of the qdisc that holds the filters. A qdisc `ingress` takes the same place.
const QDISC_PARENT: u32 = 0xffff_fff1;
const QDISC_HANDLE: u32 = 0xffff_0000;
const QDISC_KIND: &str = "clsact";
/// Length of `struct tcmsg`.
const HEADER: usize = 20;
/// The filters' handle, which tells them from other programs' filters.
const HANDLE: u32 = model::STAMP_FILTER_HANDLE;
const PRIORITY: u32 = 323;

/// The packets that a filter examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// The packets that a bridge passes to the host.
    FromContainers,
    /// The packets that the host sends or routes through a bridge or a veth.
    ToContainers,
}

impl Direction {
    pub(crate) const BOTH: [Self; 2] = [Self::FromContainers, Self::ToContainers];

    const fn parent(self) -> u32 {
        match self {
            Self::FromContainers => 0xffff_fff2,
            Self::ToContainers => 0xffff_fff3,
        }
    }

    /// Returns the filter's program in classic BPF.
    fn program(self) -> Vec<sock_filter> {
        const WITHOUT_OPTIONS: u32 = 0x45;
        const FRAGMENT_OFFSET: u32 = 0x1fff;
        const FROM_DHCP_SERVER_TO_CLIENT: u32 = 67 << 16 | 68;
        let load_mark = load(BPF_W, (libc::SKF_AD_OFF + libc::SKF_AD_MARK).cast_unsigned());
        let load_ether_type = load(BPF_H, 12);
        // `TC_ACT_SHOT`, and `TC_ACT_UNSPEC`, which leaves the packet to the next filter.
        let [drop, pass] = [2, u32::MAX].map(|verdict| instruction(BPF_RET, verdict, 0, 0));
        match self {
            // nftables stamps only frames without a mark, so any mark counts.
            Self::FromContainers => vec![
                load_mark,
                if_equal(0, 0, 3),
                load_ether_type,
                if_equal(libc::ETH_P_ARP.cast_unsigned(), 1, 0),
                drop,
                pass,
            ],
            // DHCP servers send through packet sockets, which bypass nftables.
            Self::ToContainers => vec![
                load_mark,
                if_any_bit(STAMP, 12, 0),
                load_ether_type,
                if_equal(libc::ETH_P_IPV6.cast_unsigned(), 9, 0),
                if_equal(libc::ETH_P_IP.cast_unsigned(), 0, 9),
                load(BPF_B, 14), // The IP version, and the header's length.
                if_equal(WITHOUT_OPTIONS, 0, 6),
                load(BPF_H, 20),
                if_any_bit(FRAGMENT_OFFSET, 4, 0),
                load(BPF_B, 23), // The protocol.
                if_equal(libc::IPPROTO_UDP.cast_unsigned(), 0, 2),
                load(BPF_W, 34), // Both ports.
                if_equal(FROM_DHCP_SERVER_TO_CLIENT, 1, 0),
                drop,
                pass,
            ],
        }
    }
}

/// A jump skips `if_true` or `if_false` instructions.
const fn instruction(code: u32, value: u32, if_true: u8, if_false: u8) -> sock_filter {
    sock_filter { code: code as u16, jt: if_true, jf: if_false, k: value }
}

const fn load(size: u32, offset: u32) -> sock_filter {
    instruction(BPF_LD | size | BPF_ABS, offset, 0, 0)
}

const fn if_equal(value: u32, if_true: u8, if_false: u8) -> sock_filter {
    instruction(BPF_JMP | BPF_JEQ, value, if_true, if_false)
}

const fn if_any_bit(bits: u32, if_true: u8, if_false: u8) -> sock_filter {
    instruction(BPF_JMP | BPF_JSET, bits, if_true, if_false)
}

/// The filters of one interface.
pub(crate) struct StampFilters {
    socket: Netlink,
    device: String,
    index: u32,
    /// The kind of the qdisc at [`QDISC_PARENT`].
    qdisc: Option<String>,
    /// The directions that have their filter.
    pub(crate) installed: Vec<Direction>,
}

impl StampFilters {
    /// Looks the filters up. Returns `None` if the interface does not exist.
    pub(crate) fn read(device: &str) -> Result<Option<Self>, KernelError> {
        let fail = |error| KernelError::io(format!("look up the tc filters of {device}"), &error);
        let index = match if_nametoindex(device) {
            Err(nix::errno::Errno::ENODEV) => return Ok(None),
            index => index.map_err(|errno| fail(errno.into()))?,
        };
        let mut socket = Netlink::open(netlink::ROUTE).map_err(fail)?;

        let mut batch = socket.batch();
        batch.message(RTM_GETQDISC, flags::ECHO | flags::ACK, &header(index, 0, QDISC_PARENT, 0));
        for direction in Direction::BOTH {
            begin_filter_message(&mut batch, RTM_GETTFILTER, 0, index, direction);
        }
        let mut qdisc = None;
        let read_kind = |message: Message<'_>| {
            if let Some((_, attributes)) = message.parts(RTM_NEWQDISC, HEADER) {
                // The kernel's placeholder for a deleted qdisc is called `noop`.
                qdisc = attributes.find(TCA_KIND).map(read_text).filter(|kind| kind != "noop");
            }
        };
        let replies = socket.exchange(&batch, read_kind).map_err(fail)?;
        let found = Direction::BOTH.into_iter().zip(&replies[1..]).filter(|(_, reply)| reply.is_ok());
        let installed = found.map(|(direction, _)| direction).collect();
        Ok(Some(Self { socket, device: device.to_owned(), index, qdisc, installed }))
    }

    /// Whether another kind of qdisc has the place of the filters.
    pub(crate) fn is_place_taken(&self) -> bool {
        self.qdisc.as_ref().is_some_and(|kind| kind != QDISC_KIND)
    }

    /// Creates the `wanted` filters, and deletes the others. The qdisc stays, because it may hold other filters.
    pub(crate) fn replace(mut self, wanted: &[Direction]) -> Result<(), KernelError> {
        if self.installed == wanted {
            return Ok(());
        }
        let create = flags::CREATE | flags::EXCL;
        let mut batch = self.socket.batch();
        if self.qdisc.is_none() {
            batch.message(RTM_NEWQDISC, flags::ACK | create, &header(self.index, QDISC_HANDLE, QDISC_PARENT, 0));
            batch.text(TCA_KIND, QDISC_KIND);
        }
        for direction in Direction::BOTH {
            match (self.installed.contains(&direction), wanted.contains(&direction)) {
                (false, true) => {
                    begin_filter_message(&mut batch, RTM_NEWTFILTER, create, self.index, direction);
                    batch.nest(TCA_OPTIONS, |options| write_program(options, &direction.program()));
                }
                (true, false) => begin_filter_message(&mut batch, RTM_DELTFILTER, 0, self.index, direction),
                _ => {}
            }
        }

        let what = format!("change the tc filters of the allow-lists on {}", self.device);
        let replies = self.socket.exchange(&batch, |_| {}).map_err(|error| KernelError::io(&what, &error))?;
        match replies.into_iter().find_map(Result::err) {
            None => Ok(()),
            Some(refusal) if refusal.errno == ENODEV || (refusal.errno == ENOENT && wanted.is_empty()) => Ok(()),
            Some(refusal) if refusal.errno == ENOENT => {
                Err(KernelError::other(what, "they need the modules sch_ingress and cls_bpf; boot a kernel with them"))
            }
            Some(refusal) => Err(refused(what, refusal)),
        }
    }
}

/// Whether `bridge` has the filters for both directions, so that nothing passes until its allow-lists are restored.
pub fn is_closed_without_rules(bridge: &str) -> Result<bool, KernelError> {
    Ok(StampFilters::read(bridge)?.is_some_and(|filters| filters.installed == Direction::BOTH))
}

/// Deletes the filters of an interface, if it has any.
pub(crate) fn delete(device: &str) -> Result<(), KernelError> {
    StampFilters::read(device)?.map_or(Ok(()), |filters| filters.replace(&[]))
}

/// Encodes `struct tcmsg`.
fn header(index: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    [0, index, handle, parent, info].map(u32::to_ne_bytes).concat()
}

fn begin_filter_message(batch: &mut Batch, kind: u16, more_flags: u16, index: u32, direction: Direction) {
    // All protocols: a filter for IP would not see a frame with the VLAN id 0.
    let info = PRIORITY << 16 | u32::from((libc::ETH_P_ALL as u16).to_be());
    batch.message(kind, flags::ACK | more_flags, &header(index, HANDLE, direction.parent(), info));
    batch.text(TCA_KIND, "bpf");
}

fn write_program(options: &mut Batch, program: &[sock_filter]) {
    const TCA_BPF_OPS_LEN: u16 = 4;
    const TCA_BPF_OPS: u16 = 5;
    const TCA_BPF_FLAGS: u16 = 8;
    const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
    let mut bytes = Vec::new();
    for sock_filter { code, jt, jf, k } in program {
        bytes.extend([&code.to_ne_bytes()[..], &[*jt, *jf], &k.to_ne_bytes()].concat());
    }
    options.attribute(TCA_BPF_OPS_LEN, &(program.len() as u16).to_ne_bytes());
    options.attribute(TCA_BPF_OPS, &bytes);
    options.u32(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT);
}
