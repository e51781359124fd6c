//! Copies the GSO and GRO sizes of the host's uplink to a new veth pair and its bridge. The sizes are the maximum
//! packet lengths for a link's segmentation offload (GSO) and receive offload (GRO), which `ip -d link` shows as
//! `gso_max_size` and `gro_max_size`.
//!
//! If a packet is larger than the GSO size of a link on its way, the kernel splits it into MTU-sized packets, which
//! costs three quarters of the throughput. If the veth's sizes are smaller, the container's incoming packets are split
//! at the veth. If they are larger, its outgoing packets are split at the uplink.

use model::{CreatedLink, KernelError, LinkName, Netns, is_shared_group};
use netlink::{Batch, Message, flags, read_u32};
use nix::errno::Errno;
use nix::libc::{IFLA_GROUP, IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MASTER, RTM_NEWLINK, RTM_SETLINK};

use super::message::{HEADER, header, parse, request_all, request_one};
use crate::route;
use crate::sockets::Sockets;

/// `IFLA_GSO_MAX_SIZE`, `IFLA_GRO_MAX_SIZE`, `IFLA_GSO_IPV4_MAX_SIZE` and `IFLA_GRO_IPV4_MAX_SIZE`. The last two exist
/// since Linux 6.3.
const SIZE_ATTRIBUTES: [u16; 4] = [41, 58, 63, 64];
/// The GSO and GRO size of a new link, in bytes. Larger sizes are known as BIG TCP.
const DEFAULT_SIZE: u32 = 65536;

/// A link's GSO and GRO sizes in bytes, in the order of [`SIZE_ATTRIBUTES`].
type Sizes = [u32; 4];

/// Copies the uplink's GSO and GRO sizes to both ends of a container's veth pair, and to its bridge if cnm owns the
/// bridge. `bridge` is the bridge's index, or 0 if the veth has no bridge.
pub(super) fn copy_uplink_sizes(sockets: &mut Sockets, veth: &CreatedLink, bridge: u32) -> Result<(), KernelError> {
    let uplink = route::uplink(sockets)?;
    let mut sizes = read_sizes_and_group(sockets, uplink.unwrap_or(0))?.map_or([DEFAULT_SIZE; 4], |(sizes, _)| sizes);

    if let Some((bridge_sizes, group)) = read_sizes_and_group(sockets, bridge)? {
        if sizes.iter().any(|size| *size > DEFAULT_SIZE) && has_vxlan_port(sockets, bridge)? {
            // Cap the GSO and GRO sizes at the default: the VXLAN port cannot carry larger packets.
            sizes = sizes.map(|size| size.min(DEFAULT_SIZE));
        }
        if !is_shared_group(group) {
            // cnm marks its bridges with a link group (`IFLA_GROUP`). This bridge lacks the mark, so it belongs to
            // another program and must not be changed. Cap the veth's sizes at the bridge's sizes instead.
            sizes = std::array::from_fn(|index| sizes[index].min(bridge_sizes[index]));
        } else if sizes != bridge_sizes && !try_set_sizes(sockets, Netns::Host, bridge, sizes)? {
            // The bridge has refused the sizes because a port does not support them. Leave the veth at the default.
            return Ok(());
        }
    }

    if sizes != [DEFAULT_SIZE; 4] && try_set_sizes(sockets, Netns::Host, veth.index, sizes)? {
        try_set_sizes(sockets, Netns::Sandbox, veth.peer_index, sizes)?;
    }
    Ok(())
}

/// Returns the GSO and GRO sizes and the link group (`IFLA_GROUP`) of the host's link `index`. Returns `None` if the
/// link does not exist, or if `index` is 0, which stands for no link.
fn read_sizes_and_group(sockets: &mut Sockets, index: u32) -> Result<Option<(Sizes, u32)>, KernelError> {
    if index == 0 {
        return Ok(None);
    }
    let parse = |message: &Message<'_>| {
        let number = |kind| message.parts(RTM_NEWLINK, HEADER)?.1.find(kind).map(read_u32);
        Some((SIZE_ATTRIBUTES.map(|kind| number(kind).unwrap_or(DEFAULT_SIZE)), number(IFLA_GROUP)?))
    };
    let what = || format!("look up the offload sizes of link {index}");
    sockets.get(Netns::Host, &what, &[Errno::ENODEV], |batch| request_one(batch, &LinkName::Index(index)), parse)
}

/// Sets the GSO and GRO sizes of a link. Returns whether the kernel has accepted them.
fn try_set_sizes(sockets: &mut Sockets, netns: Netns, index: u32, sizes: Sizes) -> Result<bool, KernelError> {
    let request = |batch: &mut Batch| {
        // The zeros are `ifinfomsg`'s address family, flags and change mask: no flag of the link changes.
        batch.message(RTM_SETLINK, flags::ACK, &header(0, index, 0, 0));
        SIZE_ATTRIBUTES.into_iter().zip(sizes).for_each(|(kind, size)| batch.u32(kind, size));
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
    // The request asks only for the bridge's VXLAN ports. But if the module `vxlan` is not loaded, the kernel returns
    // ports of every kind, so filter the result again.
    Ok(ports.iter().any(|port| port.master == bridge && port.kind.name() == "vxlan"))
}
