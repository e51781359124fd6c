//! Defines the Node events that `cnm-kubernetes` receives, and the patch that it sends. These types do not depend on
//! the Kubernetes client library.

use pod_routes::{Advertisement, Node, Nodes};

/// An event from watching the Kubernetes Node objects.
pub enum NodeEvent {
    /// The API has listed all nodes.
    All(Nodes),
    /// One node was added, changed or deleted. The fields are the node's name and its new state. The state is `None`
    /// for a deleted node.
    One(String, Option<Node>),
    /// The watch has delivered all changes since its last failure.
    CaughtUp,
}

/// Whether a node's pods reach the rest of the cluster. They count as cut off if the node has a critical problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connectivity {
    /// The node has no critical problem.
    Connected,
    /// The node has a critical problem, for example most other nodes do not answer its pings.
    CutOff,
}

/// A change of this node's object in the API.
#[derive(Debug)]
pub struct NodePatch<'a> {
    /// The new value of cnm's annotation.
    pub advertisement: &'a Advertisement,
    /// Whether to clear the condition `NetworkUnavailable`, which a cloud or an earlier pod network has set.
    pub clears_network_unavailable: bool,
}

impl<'a> NodePatch<'a> {
    /// Returns the patch that brings the Node object `node` up to date, or `None` if the object needs no change.
    #[must_use]
    pub fn needed(node: &Node, advertisement: &'a Advertisement, connectivity: Connectivity) -> Option<Self> {
        let clears_network_unavailable = connectivity == Connectivity::Connected && node.is_network_unavailable;
        if node.advertisement.as_ref() == Some(advertisement) && !clears_network_unavailable {
            return None;
        }
        Some(Self { advertisement, clears_network_unavailable })
    }
}
