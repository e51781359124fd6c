//! The operator's settings for the routed pod network.

use ipnet::IpNet;

use crate::interface::Interface;
use crate::node::Mode;

/// The operator's settings for the routed pod network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The name of this node.
    pub node: String,
    /// How packets get to other nodes.
    pub mode: Mode,
    /// The interfaces for the tunnel, of which a node takes the first that it has. The default is the interface with
    /// kubelet's address.
    pub interfaces: Vec<Interface>,
    /// The MTU of the pods. The default is the largest MTU that fits into the tunnel.
    pub mtu: Option<u32>,
    /// The destinations to which pods' packets are not masqueraded.
    pub unmasqueraded: Vec<IpNet>,
    /// The UDP port of VXLAN. The default is 4789.
    pub vxlan_port: Option<u16>,
    /// The UDP port of WireGuard. The default is 4796.
    pub wireguard_port: Option<u16>,
    /// Whether this node enforces NetworkPolicies. The router does not enforce them itself; it only advertises this
    /// value in cnm's annotation on the Node.
    pub network_policy: bool,
}

impl Settings {
    /// Returns the UDP port of the mode's tunnel.
    pub(crate) fn port(&self) -> u16 {
        let port = if self.mode == Mode::Wireguard { self.wireguard_port } else { self.vxlan_port };
        port.unwrap_or(self.mode.default_port())
    }
}
