//! The tc filters that drop the packets of an interface unless nftables has *stamped* them with a bit of the packet
//! mark. A flush of the firewall deletes the rules that stamp, but not these filters, so it closes the interface.

mod classic;
mod packet_type;

use std::os::fd::{AsRawFd, OwnedFd};

use model::KernelError;
use netlink::{Batch, Message, Netlink, flags, read_text, refused};
use nix::libc::{self, RTM_DELTFILTER, RTM_GETQDISC, RTM_GETTFILTER, RTM_NEWQDISC, RTM_NEWTFILTER, sock_filter};
use nix::libc::{ENODEV, ENOENT, TCA_KIND, TCA_OPTIONS};
use nix::net::if_::if_nametoindex;

/// `TC_H_CLSACT`, the place of the qdisc that holds the filters. A qdisc `ingress` takes the same place.
const QDISC_PARENT: u32 = 0xffff_fff1;
const QDISC_HANDLE: u32 = 0xffff_0000;
const QDISC_KIND: &str = "clsact";
/// Length of `struct tcmsg`.
const HEADER: usize = 20;
/// The filters' handle, which tells them from other programs' filters.
const HANDLE: u32 = model::STAMP_FILTER_HANDLE;

/// What the filters protect. The value is their priority, so one interface can have the filters of both.
#[derive(Debug, Clone, Copy)]
enum Protection {
    NetworkPolicies = 322,
    AllowLists = 323,
}

/// What a filter runs.
enum Program {
    Classic(&'static [sock_filter]),
    Loaded(OwnedFd),
}

/// The packets that a filter examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// The packets that a bridge or a veth passes to the host.
    FromContainers,
    /// The packets that the host sends or routes through a bridge or a veth.
    ToContainers,
}

impl Direction {
    /// Both directions, in the order of [`StampFilters::replace`].
    pub const BOTH: [Self; 2] = [Self::FromContainers, Self::ToContainers];

    const fn parent(self) -> u32 {
        match self {
            Self::FromContainers => 0xffff_fff2,
            Self::ToContainers => 0xffff_fff3,
        }
    }
}

/// The filters of one interface.
pub struct StampFilters {
    protection: Protection,
    socket: Netlink,
    device: String,
    index: u32,
    /// The kind of the qdisc at [`QDISC_PARENT`].
    qdisc: Option<String>,
    /// The directions that have their filter.
    pub installed: Vec<Direction>,
}

impl StampFilters {
    /// Looks up the filters of allow-lists. Returns `None` if the interface does not exist.
    pub(crate) fn read(device: &str) -> Result<Option<Self>, KernelError> {
        Self::read_for(Protection::AllowLists, device)
    }

    /// Looks up the filters of NetworkPolicies on a pod's veth. Returns `None` if the veth does not exist.
    pub fn of_pod(veth: &str) -> Result<Option<Self>, KernelError> {
        Self::read_for(Protection::NetworkPolicies, veth)
    }

    fn read_for(protection: Protection, device: &str) -> Result<Option<Self>, KernelError> {
        let fail = |error| KernelError::io(format!("look up the tc filters of {device}"), &error);
        let index = match if_nametoindex(device) {
            Err(nix::errno::Errno::ENODEV) => return Ok(None),
            index => index.map_err(|errno| fail(errno.into()))?,
        };
        let mut socket = Netlink::open(netlink::ROUTE).map_err(fail)?;

        let mut batch = socket.batch();
        batch.message(RTM_GETQDISC, flags::ECHO | flags::ACK, &header(index, 0, QDISC_PARENT, 0));
        for direction in Direction::BOTH {
            begin_filter_message(&mut batch, RTM_GETTFILTER, 0, index, protection, direction);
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
        Ok(Some(Self { protection, socket, device: device.to_owned(), index, qdisc, installed }))
    }

    /// Whether another kind of qdisc has the place of the filters.
    #[must_use]
    pub fn is_place_taken(&self) -> bool {
        self.qdisc.as_ref().is_some_and(|kind| kind != QDISC_KIND)
    }

    /// Creates the `wanted` filters, and deletes the others. The qdisc stays, because it may hold other filters.
    pub fn replace(mut self, wanted: &[Direction]) -> Result<(), KernelError> {
        if self.installed == wanted {
            return Ok(());
        }
        let what = format!("change the tc filters of {}", self.device);
        // A loaded program must stay open until the kernel has the request.
        let mut programs = Vec::new();
        let create = flags::CREATE | flags::EXCL;
        let mut batch = self.socket.batch();
        if self.qdisc.is_none() {
            batch.message(RTM_NEWQDISC, flags::ACK | create, &header(self.index, QDISC_HANDLE, QDISC_PARENT, 0));
            batch.text(TCA_KIND, QDISC_KIND);
        }
        for direction in Direction::BOTH {
            match (self.installed.contains(&direction), wanted.contains(&direction)) {
                (false, true) => {
                    begin_filter_message(&mut batch, RTM_NEWTFILTER, create, self.index, self.protection, direction);
                    let program = Program::new(self.protection, direction)?;
                    batch.nest(TCA_OPTIONS, |options| program.write(options));
                    programs.push(program);
                }
                (true, false) => {
                    begin_filter_message(&mut batch, RTM_DELTFILTER, 0, self.index, self.protection, direction)
                }
                _ => {}
            }
        }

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

/// Deletes the filters of an interface, if it has any.
pub(crate) fn delete(device: &str) -> Result<(), KernelError> {
    StampFilters::read(device)?.map_or(Ok(()), |filters| filters.replace(&[]))
}

/// Encodes `struct tcmsg`.
fn header(index: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    [0, index, handle, parent, info].map(u32::to_ne_bytes).concat()
}

fn begin_filter_message(
    batch: &mut Batch,
    kind: u16,
    more_flags: u16,
    index: u32,
    protection: Protection,
    direction: Direction,
) {
    // All protocols: a filter for IP would not see a frame with the VLAN id 0.
    let info = (protection as u32) << 16 | u32::from((libc::ETH_P_ALL as u16).to_be());
    batch.message(kind, flags::ACK | more_flags, &header(index, HANDLE, direction.parent(), info));
    batch.text(TCA_KIND, "bpf");
}

impl Program {
    fn new(protection: Protection, direction: Direction) -> Result<Self, KernelError> {
        Ok(match (protection, direction) {
            (Protection::AllowLists, Direction::FromContainers) => Self::Classic(classic::FROM_BRIDGE),
            (Protection::AllowLists, Direction::ToContainers) => Self::Classic(classic::TO_CONTAINERS),
            (Protection::NetworkPolicies, Direction::FromContainers) => {
                Self::Loaded(packet_type::load().map_err(|error| KernelError::io("load a BPF program", &error))?)
            }
            (Protection::NetworkPolicies, Direction::ToContainers) => Self::Classic(classic::TO_POD),
        })
    }

    fn write(&self, options: &mut Batch) {
        const TCA_BPF_OPS_LEN: u16 = 4;
        const TCA_BPF_OPS: u16 = 5;
        const TCA_BPF_FD: u16 = 6;
        const TCA_BPF_FLAGS: u16 = 8;
        const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
        match self {
            Self::Classic(program) => {
                options.attribute(TCA_BPF_OPS_LEN, &(program.len() as u16).to_ne_bytes());
                options.attribute(TCA_BPF_OPS, &classic::encode(program));
            }
            Self::Loaded(program) => options.u32(TCA_BPF_FD, program.as_raw_fd().cast_unsigned()),
        }
        options.u32(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT);
    }
}
