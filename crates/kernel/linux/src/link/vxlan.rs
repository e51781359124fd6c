//! Writes and parses the netlink attributes with the settings of a VXLAN device (`IFLA_VXLAN_*`; `linux/if_link.h`).

use std::net::IpAddr;

use model::Vxlan;
use netlink::{Attributes, Batch, read_ip, read_u32};

const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_GROUP: u16 = 2;
const IFLA_VXLAN_LINK: u16 = 3;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PORT_RANGE: u16 = 10;
const IFLA_VXLAN_PORT: u16 = 15;
const IFLA_VXLAN_GROUP6: u16 = 16;
const IFLA_VXLAN_LOCAL6: u16 = 17;

/// The range of UDP source ports of VXLAN packets; the end is exclusive. The kernel picks a packet's port from this
/// range by a hash of the inner connection.
///
/// The range is small to limit the number of conntrack entries. Conntrack tracks the outer UDP packets, with one entry
/// per source port and remote host. With the kernel's default range of 28,000 ports, nearly every container connection
/// would use a new port in each direction, and so add two entries on both hosts. 128 ports are still enough to balance
/// packets over receive queues and paths.
const SOURCE_PORTS: [u16; 2] = [49152, 49152 + 128];

pub(super) fn write(data: &mut Batch, vxlan: &Vxlan) {
    data.u32(IFLA_VXLAN_ID, vxlan.vni);
    data.attribute(IFLA_VXLAN_PORT, &vxlan.port.to_be_bytes());
    data.attribute(IFLA_VXLAN_PORT_RANGE, SOURCE_PORTS.map(u16::to_be_bytes).as_flattened());
    data.u8(IFLA_VXLAN_LEARNING, vxlan.learning.into());
    write_local(data, vxlan.local);
    if let Some(group) = vxlan.group {
        data.ip(if group.is_ipv4() { IFLA_VXLAN_GROUP } else { IFLA_VXLAN_GROUP6 }, group);
    }
    data.nonzero_u32(IFLA_VXLAN_LINK, vxlan.underlay);
}

pub(super) fn write_local(data: &mut Batch, address: IpAddr) {
    data.ip(if address.is_ipv4() { IFLA_VXLAN_LOCAL } else { IFLA_VXLAN_LOCAL6 }, address);
}

/// Parses the settings of a VXLAN device. If the device has no local address, `local` is 0.0.0.0.
pub(super) fn parse(data: Attributes<'_>) -> Vxlan {
    let address = |v4, v6| data.find(v4).or_else(|| data.find(v6)).and_then(read_ip);
    let port = data.find(IFLA_VXLAN_PORT).and_then(|value| value.try_into().ok());
    Vxlan {
        vni: data.find(IFLA_VXLAN_ID).map_or(0, read_u32),
        port: port.map_or(0, u16::from_be_bytes),
        local: address(IFLA_VXLAN_LOCAL, IFLA_VXLAN_LOCAL6).unwrap_or(IpAddr::from([0u8; 4])),
        group: address(IFLA_VXLAN_GROUP, IFLA_VXLAN_GROUP6).filter(|group| !group.is_unspecified()),
        underlay: data.find(IFLA_VXLAN_LINK).map_or(0, read_u32),
        learning: data.is_enabled(IFLA_VXLAN_LEARNING),
    }
}

/// Whether a VXLAN device has an option that keeps cnm's VXLAN devices from using the same UDP port.
///
/// The kernel lets two devices share a port only if they agree on certain options for receiving packets
/// (`VXLAN_F_RCV_FLAGS`). cnm's devices enable none of the options that this function tests.
pub(super) fn has_exclusive_port(data: Attributes<'_>) -> bool {
    /// VXLAN options that the kernel reports as a byte, where 1 means enabled: `IFLA_VXLAN_UDP_ZERO_CSUM6_RX`,
    /// `IFLA_VXLAN_REMCSUM_RX`, `IFLA_VXLAN_COLLECT_METADATA` and `IFLA_VXLAN_VNIFILTER`.
    const SWITCHES: [u16; 4] = [20, 22, 25, 30];
    /// VXLAN options that the kernel reports only when they are enabled, as an attribute without a value:
    /// `IFLA_VXLAN_GBP`, `IFLA_VXLAN_REMCSUM_NOPARTIAL` and `IFLA_VXLAN_GPE`.
    const FLAGS: [u16; 3] = [23, 24, 27];
    SWITCHES.into_iter().any(|kind| data.is_enabled(kind)) || FLAGS.into_iter().any(|kind| data.find(kind).is_some())
}
