//! The fields and annotations of a Kubernetes Node object that cnm uses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use wireguard::PublicKey;

/// An optional annotation on a Node. An operator sets it to choose the address to which the other nodes send their
/// tunnel packets.
pub const TUNNEL_ADDRESS_ANNOTATION: &str = "cnm.dev/tunnel-address";

/// How the packets of pods get to other nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Mode {
    /// Pod traffic between nodes goes through a VXLAN tunnel.
    #[default]
    Vxlan,
    /// Pod traffic is routed without a tunnel to nodes on the same link, and through VXLAN to all other nodes.
    Direct,
    /// Pod traffic between nodes goes through a WireGuard tunnel.
    Wireguard,
}

/// The content of the annotation `cnm.dev/pod-network`, in which a node advertises how the other nodes can reach it.
/// Older versions of cnm parse it too, so never remove or rename a field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Advertisement {
    /// How this node exchanges pod traffic with other nodes, for example through VXLAN.
    pub mode: Mode,
    /// In the mode `direct`: the node's addresses with their prefix lengths, like `192.0.2.7/24`. Two nodes are on the
    /// same link if each node's address is in the other node's subnet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<IpNet>,
    /// In the mode `wireguard`: the public key of the node's device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<PublicKey>,
    /// The UDP port of the node's tunnel. `None`: the default port of the mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The address that the setting `INTERFACE` has chosen for the node's end of the tunnel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnel_address: Option<IpAddr>,
    /// Whether the node enforces NetworkPolicies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub network_policy: bool,
}

/// The fields of a Kubernetes Node that the pod network needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    /// Whether the node has an annotation with a mode that this version does not know.
    pub has_unknown_mode: bool,
    /// The node's addresses of the type `InternalIP`. If it has none, its addresses of the type `ExternalIP`.
    pub addresses: Vec<IpAddr>,
    /// The value of the annotation [`TUNNEL_ADDRESS_ANNOTATION`], which may be invalid.
    pub tunnel_address: Option<String>,
    /// The subnets of the node's pods: `spec.podCIDRs`.
    pub pod_cidrs: Vec<IpNet>,
    /// The content of the annotation `cnm.dev/pod-network`. `None` if cnm has never run on the node.
    pub advertisement: Option<Advertisement>,
    /// When the Node object was created, in seconds since 1970.
    pub created_at: i64,
    /// Whether the node's condition `Ready` is true.
    pub is_ready: bool,
    /// Whether the node's condition `NetworkUnavailable` is true.
    pub is_network_unavailable: bool,
    /// The name of kubelet's container runtime, like `containerd` or `cri-o`. Empty if kubelet has not reported it.
    pub runtime: String,
}

impl Node {
    /// Returns the address in the annotation [`TUNNEL_ADDRESS_ANNOTATION`]. Returns `None` if the annotation is missing
    /// or invalid, or if it has an unspecified, loopback or multicast address.
    pub(crate) fn annotated_address(&self) -> Option<IpAddr> {
        let address: IpAddr = self.tunnel_address.as_ref()?.trim().parse().ok()?;
        let is_unusable = address.is_unspecified() || address.is_loopback() || address.is_multicast();
        (!is_unusable).then_some(address)
    }

    /// Returns the tunnel address that overrides kubelet's: the annotated one, or else the one that the node has
    /// advertised.
    pub(crate) fn chosen_address(&self) -> Option<IpAddr> {
        self.annotated_address().or_else(|| self.advertisement.as_ref()?.tunnel_address)
    }

    /// Returns the [chosen address](Self::chosen_address), followed by the addresses that kubelet reports.
    pub(crate) fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.chosen_address().into_iter().chain(self.addresses.iter().copied())
    }
}

/// All nodes, by name.
pub type Nodes = BTreeMap<String, Node>;
