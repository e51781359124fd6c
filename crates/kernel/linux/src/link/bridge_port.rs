//! Changes bridge ports: sets their flags (like `bridge link`), sets and lists their VLANs (`bridge vlan`), and deletes
//! their entries from the bridge's multicast database (`bridge mdb flush`).
//!
//! The netlink messages have the family `AF_BRIDGE` (`linux/if_bridge.h`), and identify a port by its interface index.

use model::{Flood, KernelError, Netns, PortFlags, PortVlan, VlanRange};
use netlink::{Attributes, Batch, Message, flags, read_u16, read_u32};
use nix::libc::{IFLA_AF_SPEC, IFLA_PROTINFO, RTM_DELLINK, RTM_DELMDB, RTM_SETLINK};

use super::message::{
    IFLA_BRPORT_BCAST_FLOOD, IFLA_BRPORT_ISOLATED, IFLA_BRPORT_LEARNING, IFLA_BRPORT_MCAST_FLOOD, IFLA_BRPORT_MODE,
    IFLA_BRPORT_NEIGH_SUPPRESS, IFLA_BRPORT_UNICAST_FLOOD, header,
};
use crate::rtnetlink::{AF_BRIDGE, link_header};
use crate::sockets::Sockets;

const RTM_NEWVLAN: u16 = 112;
const RTM_GETVLAN: u16 = 114;

const IFLA_BRPORT_STATE: u16 = 1;
const IFLA_BRIDGE_VLAN_INFO: u16 = 2;

const BR_STATE_DISABLED: u8 = 0;

const BRIDGE_VLAN_INFO_PVID: u16 = 1 << 1;
const BRIDGE_VLAN_INFO_UNTAGGED: u16 = 1 << 2;
const BRIDGE_VLAN_INFO_RANGE_BEGIN: u16 = 1 << 3;
const BRIDGE_VLAN_INFO_RANGE_END: u16 = 1 << 4;

/// Length of `struct br_port_msg`.
const PORT_HEADER: usize = 8;
/// The attribute that holds a `struct br_mdb_entry`, which begins with the port's index.
const MDBA_SET_ENTRY: u16 = 1;
/// Length of `struct br_mdb_entry`.
const MDB_ENTRY: usize = 28;

/// Length of `struct br_vlan_msg`.
const VLAN_HEADER: usize = 8;
/// The netlink attribute that describes one VLAN of a port, or a range of VLANs with the same flags.
const BRIDGE_VLANDB_ENTRY: u16 = 1;
/// The attribute inside `BRIDGE_VLANDB_ENTRY` that holds a `struct bridge_vlan_info`: the flags and the VLAN id. For a
/// range of VLANs, this is the first id.
const BRIDGE_VLANDB_ENTRY_INFO: u16 = 1;
/// The attribute inside `BRIDGE_VLANDB_ENTRY` that holds the last id of a range of VLANs. It is absent for a single
/// VLAN.
const BRIDGE_VLANDB_ENTRY_RANGE: u16 = 2;

/// Sets the flags of the port `index`.
pub(crate) fn set_flags(batch: &mut Batch, index: u32, port: PortFlags) {
    batch.message(RTM_SETLINK, flags::ACK, &header(AF_BRIDGE, index, 0, 0));
    batch.nest(IFLA_PROTINFO, |info| {
        info.u8(IFLA_BRPORT_MODE, port.hairpin.into());
        info.u8(IFLA_BRPORT_ISOLATED, port.isolated.into());
        info.u8(IFLA_BRPORT_NEIGH_SUPPRESS, port.suppress.into());
        info.u8(IFLA_BRPORT_LEARNING, (!port.no_learning).into());
        info.u8(IFLA_BRPORT_UNICAST_FLOOD, (port.flood == Flood::All).into());
        info.u8(IFLA_BRPORT_MCAST_FLOOD, (port.flood != Flood::Nothing).into());
        info.u8(IFLA_BRPORT_BCAST_FLOOD, (port.flood != Flood::Nothing).into());
    });
}

/// Disables the port `index`: the bridge forwards no frames from it or to it.
pub(crate) fn disable(batch: &mut Batch, index: u32) {
    batch.message(RTM_SETLINK, flags::ACK, &header(AF_BRIDGE, index, 0, 0));
    batch.nest(IFLA_PROTINFO, |info| info.u8(IFLA_BRPORT_STATE, BR_STATE_DISABLED));
}

/// Deletes the entries of the port `index` from the multicast database of `bridge`.
pub(crate) fn flush_mdb(batch: &mut Batch, bridge: u32, index: u32) {
    let mut entry = [0; MDB_ENTRY];
    entry[..4].copy_from_slice(&index.to_ne_bytes());

    batch.message(RTM_DELMDB, flags::ACK | flags::BULK, &link_header::<PORT_HEADER>(AF_BRIDGE, bridge));
    batch.attribute(MDBA_SET_ENTRY, &entry);
}

/// Adds VLANs to the port `index`.
pub(crate) fn add_vlans(batch: &mut Batch, index: u32, range: VlanRange) {
    let vlan_flags = if range.native { BRIDGE_VLAN_INFO_PVID | BRIDGE_VLAN_INFO_UNTAGGED } else { 0 };
    vlan_message(batch, RTM_SETLINK, index, range, vlan_flags);
}

/// Deletes VLANs from the port `index`. The kernel ignores VLANs that the port does not have.
pub(crate) fn delete_vlans(batch: &mut Batch, index: u32, range: VlanRange) {
    vlan_message(batch, RTM_DELLINK, index, range, 0);
}

fn vlan_message(batch: &mut Batch, kind: u16, index: u32, range: VlanRange, vlan_flags: u16) {
    batch.message(kind, flags::ACK, &header(AF_BRIDGE, index, 0, 0));
    // Encodes a `struct bridge_vlan_info`: the flags, then the VLAN id.
    let info = |range_flag: u16, id: u16| [range_flag | vlan_flags, id].map(u16::to_ne_bytes);
    batch.nest(IFLA_AF_SPEC, |spec| {
        if range.first == range.last {
            spec.attribute(IFLA_BRIDGE_VLAN_INFO, info(0, range.first).as_flattened());
        } else {
            spec.attribute(IFLA_BRIDGE_VLAN_INFO, info(BRIDGE_VLAN_INFO_RANGE_BEGIN, range.first).as_flattened());
            spec.attribute(IFLA_BRIDGE_VLAN_INFO, info(BRIDGE_VLAN_INFO_RANGE_END, range.last).as_flattened());
        }
    });
}

/// Returns the VLANs of a bridge port. Needs kernel 5.6.
pub(crate) fn list_vlans(sockets: &mut Sockets, netns: Netns, port: u32) -> Result<Vec<PortVlan>, KernelError> {
    let request = |batch: &mut Batch| batch.list(RTM_GETVLAN, &link_header::<VLAN_HEADER>(AF_BRIDGE, port));
    sockets.dump(netns, "list the VLANs of a bridge port", request, |message| parse_vlans(message, port))
}

fn parse_vlans(message: &Message<'_>, index: u32) -> Vec<PortVlan> {
    let bytes = message.payload;
    if message.kind != RTM_NEWVLAN || bytes.len() < VLAN_HEADER || read_u32(&bytes[4..]) != index {
        return Vec::new();
    }
    let entries = message.attributes(VLAN_HEADER).filter(|(kind, _)| *kind == BRIDGE_VLANDB_ENTRY);
    entries.flat_map(|(_, entry)| parse_vlan_range(entry)).collect()
}

/// Parses `BRIDGE_VLANDB_ENTRY`: one VLAN, or a range of VLANs with the same flags.
fn parse_vlan_range(entry: &[u8]) -> Vec<PortVlan> {
    let info = Attributes::inside(entry).find(BRIDGE_VLANDB_ENTRY_INFO).filter(|info| info.len() == 4);
    let Some(info) = info else { return Vec::new() };
    let bits = read_u16(info);
    let first = read_u16(&info[2..]);
    let last = Attributes::inside(entry).find(BRIDGE_VLANDB_ENTRY_RANGE).map_or(first, read_u16);
    let vlan =
        |id| PortVlan { id, pvid: bits & BRIDGE_VLAN_INFO_PVID != 0, untagged: bits & BRIDGE_VLAN_INFO_UNTAGGED != 0 };
    (first..=last).map(vlan).collect()
}
