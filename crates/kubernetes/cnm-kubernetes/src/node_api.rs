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

/// A change of this node's object in the API.
#[derive(Debug)]
pub struct NodePatch<'a> {
    /// The new value of cnm's annotation.
    pub advertisement: &'a Advertisement,
    /// Whether to clear the condition `NetworkUnavailable`, which a cloud or an earlier pod network has set.
    pub clears_network_unavailable: bool,
}
