//! The routed pod network of Kubernetes: each node has one route to each `podCIDR` of the other nodes.
//!
//! [`Router`] derives this node's links, routes and firewall rules from the list of nodes. It does not talk to the
//! Kubernetes API, and knows no individual pods: the plugin `ptp` connects those.
//!
//! # The entries for one peer
//!
//! Suppose that the peer node2 has the address 192.0.2.2 and the `podCIDR` 10.244.2.0/24. In the mode `vxlan`, every
//! other node has three kernel entries for node2. A packet to the pod 10.244.2.7 uses them in this order:
//!
//! ```text
//! route      10.244.2.0/24 via 10.244.2.1 dev vxpods onlink    the next hop is node2's gateway address
//! neighbour  10.244.2.1 dev vxpods lladdr MAC permanent        MAC belongs to node2's VXLAN device
//! FDB        MAC dev vxpods dst 192.0.2.2                      the tunnel packet goes to node2
//! ```
//!
//! The MAC address is a hash of the node's name, so no ARP request and no learning is needed. 192.0.2.2 is also in an
//! nftables set of the senders whose tunnel packets are accepted. No entry changes when a pod starts or stops.
//!
//! In the mode `direct`, a peer on the same link gets the route `10.244.2.0/24 via 192.0.2.2 dev eth0` instead.
//!
//! In the mode `wireguard`, the route is `10.244.2.0/24 dev wgpods`, and node2 is a WireGuard peer with that subnet as
//! its allowed IPs.

#![forbid(unsafe_code)]

mod accept;
mod configuration;
mod device;
mod diversion;
mod duplicates;
mod entries;
mod interface;
mod node;
mod obstacles;
mod peer;
mod pod_subnets;
pub mod policies;
mod removal;
mod router;
mod settings;
pub mod status;
mod underlay;
mod wiring;

pub use accept::accepted_subnet;
pub use configuration::{NETWORK, configuration};
pub use diversion::{advise_exception, find_diversion};
pub use duplicates::{DuplicatePodCidr, find_duplicates};
pub use entries::routed_pod_cidrs;
pub use interface::Interface;
pub use node::{Advertisement, Mode, Node, Nodes, TUNNEL_ADDRESS_ANNOTATION};
pub use peer::{Path, Peer};
pub use removal::{has_state, has_tunnel, remove};
pub use router::{Router, Update};
pub use settings::Settings;
pub use underlay::PodCidrOverlap;
pub use wiring::Wiring;
