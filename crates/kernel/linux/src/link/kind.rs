//! Writes and parses the netlink attribute `IFLA_INFO_DATA`, which holds the settings that are specific to a link's
//! kind, such as a VLAN's id. The constants are from `linux/if_link.h`.

use model::{IpvlanFlag, IpvlanMode, LinkKind, MacvlanMode, Tap};
use netlink::{Attributes, Batch, read_text, read_u16, read_u32};

use super::vxlan;

const IFLA_BR_VLAN_FILTERING: u16 = 7;
const IFLA_MACVLAN_MODE: u16 = 1;
const IFLA_MACVLAN_BC_QUEUE_LEN: u16 = 7;
const IFLA_MACVLAN_BC_CUTOFF: u16 = 9;
const IFLA_IPVLAN_MODE: u16 = 1;
const IFLA_IPVLAN_FLAGS: u16 = 2;
const IFLA_VLAN_ID: u16 = 1;
const IFLA_VRF_TABLE: u16 = 1;
const IFLA_TUN_OWNER: u16 = 1;
const IFLA_TUN_GROUP: u16 = 2;
const IFLA_TUN_TYPE: u16 = 3;
const IFLA_TUN_MULTI_QUEUE: u16 = 7;
/// The value of `IFLA_TUN_TYPE` for a tap device (`IFF_TAP`).
const TYPE_TAP: [u8; 1] = [2];

/// Writes the kind-specific settings of a new link. The caller writes the peer of a veth.
pub(super) fn write(data: &mut Batch, kind: &LinkKind) {
    match kind {
        // Send this attribute only to enable VLAN filtering. A kernel without that feature refuses the attribute even
        // if its value is 0.
        LinkKind::Bridge { vlan_filtering: true } => data.u8(IFLA_BR_VLAN_FILTERING, 1),
        LinkKind::Vxlan(vxlan) => vxlan::write(data, vxlan),
        LinkKind::Macvlan { mode, broadcast_queue, broadcast_cutoff } => {
            data.u32(IFLA_MACVLAN_MODE, *mode as u32);
            if let Some(length) = broadcast_queue {
                data.u32(IFLA_MACVLAN_BC_QUEUE_LEN, *length);
            }
            if let Some(cutoff) = broadcast_cutoff {
                data.attribute(IFLA_MACVLAN_BC_CUTOFF, &cutoff.to_ne_bytes());
            }
        }
        LinkKind::Ipvlan { mode, flag } => {
            data.attribute(IFLA_IPVLAN_MODE, &(*mode as u16).to_ne_bytes());
            if *flag != IpvlanFlag::Bridge {
                data.attribute(IFLA_IPVLAN_FLAGS, &(*flag as u16).to_ne_bytes());
            }
        }
        LinkKind::Vlan { id } => data.attribute(IFLA_VLAN_ID, &id.to_ne_bytes()),
        LinkKind::Vrf { table } => data.u32(IFLA_VRF_TABLE, *table),
        // These kinds have no settings to send. A tap is created by ioctl, not by netlink.
        LinkKind::Tap(_)
        | LinkKind::Moved { .. }
        | LinkKind::Bridge { .. }
        | LinkKind::Veth
        | LinkKind::Ifb
        | LinkKind::Dummy
        | LinkKind::Other(_) => {}
    }
}

/// Parses a link's `IFLA_INFO_KIND` (`name`) and `IFLA_INFO_DATA` (`data`). Returns [`LinkKind::Other`] for the kinds
/// of links that cnm's plugins never create.
pub(super) fn parse(name: &[u8], data: Attributes<'_>) -> LinkKind {
    let name = read_text(name);
    let known = match name.as_str() {
        "bridge" => Some(LinkKind::Bridge { vlan_filtering: data.is_enabled(IFLA_BR_VLAN_FILTERING) }),
        "veth" => Some(LinkKind::Veth),
        "vxlan" => Some(LinkKind::Vxlan(vxlan::parse(data))),
        "ifb" => Some(LinkKind::Ifb),
        "macvlan" => data
            .find(IFLA_MACVLAN_MODE)
            .and_then(|mode| MacvlanMode::of_number(read_u32(mode)))
            .map(|mode| LinkKind::Macvlan { mode, broadcast_queue: None, broadcast_cutoff: None }),
        "ipvlan" => data.find(IFLA_IPVLAN_MODE).and_then(|mode| IpvlanMode::of_number(read_u16(mode))).map(|mode| {
            let flag = data.find(IFLA_IPVLAN_FLAGS).and_then(|flag| IpvlanFlag::of_number(read_u16(flag)));
            LinkKind::Ipvlan { mode, flag: flag.unwrap_or(IpvlanFlag::Bridge) }
        }),
        "vlan" => data.find(IFLA_VLAN_ID).map(|id| LinkKind::Vlan { id: read_u16(id) }),
        "dummy" => Some(LinkKind::Dummy),
        "vrf" => data.find(IFLA_VRF_TABLE).map(|table| LinkKind::Vrf { table: read_u32(table) }),
        "tun" if data.find(IFLA_TUN_TYPE).is_some_and(|kind| kind == TYPE_TAP) => Some(LinkKind::Tap(Tap {
            multi_queue: data.is_enabled(IFLA_TUN_MULTI_QUEUE),
            owner: data.find(IFLA_TUN_OWNER).map(read_u32),
            group: data.find(IFLA_TUN_GROUP).map(read_u32),
            selinux_context: None,
        })),
        _ => None,
    };
    known.unwrap_or(LinkKind::Other(name))
}
