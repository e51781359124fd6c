//! The settings of a VXLAN device, and the overhead that VXLAN adds to each packet.

use std::net::IpAddr;

use crate::Family;

// The lengths of the headers in a VXLAN packet, in bytes.
const ETHERNET_HEADER: u32 = 14;
const VXLAN_HEADER: u32 = 8;
const UDP_HEADER: u32 = 8;

/// The settings of a VXLAN device. cnm sets them when it creates the device. The only later change is that
/// `overlay-agent` may replace the address `local`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vxlan {
    /// VXLAN network identifier, 1 to 2^24 - 1.
    pub vni: u32,
    /// UDP port: the destination of outer packets, and the port that the device listens on.
    pub port: u16,
    /// Source address of outer packets.
    pub local: IpAddr,
    /// The multicast group for frames without a known destination. `None` if FDB entries list the remote hosts instead.
    pub group: Option<IpAddr>,
    /// Index of the link through which the encapsulated packets leave. With 0, the routing table decides.
    pub underlay: u32,
    /// Whether the device learns from received frames which host has which MAC address.
    pub learning: bool,
}

impl Vxlan {
    /// Returns how many bytes VXLAN adds to each IP packet. This is the total length of four headers: the inner
    /// Ethernet header, and the VXLAN, UDP and outer IP headers.
    ///
    /// `local` is the source address of the outer packets. Its family determines the length of the outer IP header.
    #[must_use]
    pub const fn overhead(local: IpAddr) -> u32 {
        let ip_header = Family::of(local).ip_header_length() as u32;
        ETHERNET_HEADER + VXLAN_HEADER + UDP_HEADER + ip_header
    }

    /// Compares the existing device `have` with these wanted settings. Returns the first difference as the end of a
    /// sentence: `has VNI 7, not 42`.
    pub(super) fn difference(&self, have: &Self) -> Option<String> {
        let or_none = |address: Option<IpAddr>| address.map_or_else(|| "none".into(), |some| some.to_string());
        if have.vni != self.vni {
            return Some(format!("has VNI {}, not {}", have.vni, self.vni));
        }
        if have.port != self.port {
            return Some(format!("has UDP port {}, not {}", have.port, self.port));
        }
        if have.local != self.local {
            return Some(format!("has local address {}, not {}", have.local, self.local));
        }
        if have.group != self.group {
            return Some(format!(
                "has group {}, not {} (`group` is the VXLAN device's multicast group or default remote host)",
                or_none(have.group),
                or_none(self.group)
            ));
        }
        if have.underlay != self.underlay {
            return Some(format!(
                "has the underlay interface with index {}, not {} (0 means none)",
                have.underlay, self.underlay
            ));
        }
        if have.learning != self.learning {
            let switch = |on: bool| if on { "on" } else { "off" };
            return Some(format!("has learning {}, not {}", switch(have.learning), switch(self.learning)));
        }
        None
    }
}
