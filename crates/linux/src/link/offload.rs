//! Gives a new veth pair and its bridge the sizes for segmentation and receive offload (GSO, GRO) of the host's uplink.
//!
//! If a packet is larger than the GSO size of a link on its way, the kernel cuts it to the MTU, which costs three
//! quarters of the throughput. That happens in one direction or the other unless all links have the same sizes.

use model::{CreatedLink, KernelError, LinkName, Netns, is_shared_group};
use netlink::{Batch, Message, flags, read_u32};
use nix::errno::Errno;
use nix::libc::{IFLA_GROUP, IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MASTER, RTM_NEWLINK, RTM_SETLINK};

use super::message::{HEADER, header, parse, request_all, request_one};
use crate::route;
use crate::sockets::Sockets;

/// `IFLA_GSO_MAX_SIZE`, `IFLA_GRO_MAX_SIZE`, and the same for IPv4 (since Linux 6.3).
const ATTRIBUTES: [u16; 4] = [41, 58, 63, 64];
/// What a new link has. Larger sizes are called BIG TCP.
const DEFAULT: u32 = 65536;

/// The values of [`ATTRIBUTES`].
type Sizes = [u32; 4];

/// Changes the sizes of a veth pair whose other end is in the sandbox. `bridge` is the index of its bridge, or 0.
pub(super) fn follow_uplink(sockets: &mut Sockets, veth: &CreatedLink, bridge: u32) -> Result<(), KernelError> {
    let uplink = route::uplink(sockets)?;
    let mut sizes = read(sockets, uplink.unwrap_or(0))?.map_or([DEFAULT; 4], |(sizes, _)| sizes);

    if let Some((of_bridge, group)) = read(sockets, bridge)? {
        if sizes.iter().any(|size| *size > DEFAULT) && has_vxlan_port(sockets, bridge)? {
            // A tunnel carries no larger packets.
            sizes = sizes.map(|size| size.min(DEFAULT));
        }
        if !is_shared_group(group) {
            // The bridge of another program stays as it is.
            sizes = std::array::from_fn(|index| sizes[index].min(of_bridge[index]));
        } else if sizes != of_bridge && !write(sockets, Netns::Host, bridge, sizes)? {
            // One of its ports cannot send such packets.
            return Ok(());
        }
    }

    if sizes != [DEFAULT; 4] && write(sockets, Netns::Host, veth.index, sizes)? {
        write(sockets, Netns::Sandbox, veth.peer_index, sizes)?;
    }
    Ok(())
}

/// The sizes and the group of a link of the host. `None` for the index 0.
fn read(sockets: &mut Sockets, index: u32) -> Result<Option<(Sizes, u32)>, KernelError> {
    if index == 0 {
        return Ok(None);
    }
    let parse = |message: &Message<'_>| {
        let number = |kind| message.parts(RTM_NEWLINK, HEADER)?.1.find(kind).map(read_u32);
        Some((ATTRIBUTES.map(|kind| number(kind).unwrap_or(DEFAULT)), number(IFLA_GROUP)?))
    };
    let what = || format!("look up the offload sizes of link {index}");
    sockets.get(Netns::Host, &what, &[Errno::ENODEV], |batch| request_one(batch, &LinkName::Index(index)), parse)
}

/// Returns whether the kernel has accepted the sizes.
fn write(sockets: &mut Sockets, netns: Netns, index: u32, sizes: Sizes) -> Result<bool, KernelError> {
    let request = |batch: &mut Batch| {
        batch.message(RTM_SETLINK, flags::ACK, &header(0, index, 0, 0));
        ATTRIBUTES.into_iter().zip(sizes).for_each(|(kind, size)| batch.u32(kind, size));
    };
    Ok(sockets.send(netns, "set the offload sizes of a link", request)?.is_ok())
}

fn has_vxlan_port(sockets: &mut Sockets, bridge: u32) -> Result<bool, KernelError> {
    let request = |batch: &mut Batch| {
        request_all(batch);
        batch.u32(IFLA_MASTER, bridge);
        batch.nest(IFLA_LINKINFO, |info| info.text(IFLA_INFO_KIND, "vxlan"));
    };
    let ports = sockets.dump(Netns::Host, "list VXLAN devices", request, parse)?;
    Ok(ports.iter().any(|port| port.master == bridge && port.kind.name() == "vxlan"))
}
