//! The link groups by which DEL and GC find a network's links.
//!
//! A *link group* is a number that the kernel stores with each link (`ip link set eth0 group 7`).

use crate::hash::hash;

// The lower 29 bits of a link group are a hash of the network's name. The upper 3 bits say whether the link is an
// endpoint that DEL is removing, a connected endpoint, or a shared link such as the bridge.
const GROUP_HASH_MASK: u32 = 0x1fff_ffff;
const LEAVING_GROUPS: u32 = 0x2000_0000;
const ENDPOINT_GROUPS: u32 = 0x4000_0000;
const SHARED_GROUPS: u32 = 0x6000_0000;

/// Returns the link group (`IFLA_GROUP`) of the endpoints of `network`.
///
/// The group is a hash of the network's name, in a range that starts at 2^30. So it is never 0, the kernel's default
/// group. The range ends below 2^31, because some tools print groups as signed numbers.
#[must_use]
pub fn network_group(network: &str) -> u32 {
    u32::from_be_bytes(hash(network)) & GROUP_HASH_MASK | ENDPOINT_GROUPS
}

/// Returns the link group (`IFLA_GROUP`) to which DEL moves an endpoint of `network` before it deletes the endpoint.
///
/// When cnm checks whether the network is still in use, it ignores the links in this group. If the DEL is killed before
/// it has deleted the link, GC deletes the link.
#[must_use]
pub fn leaving_group(network: &str) -> u32 {
    network_group(network) & GROUP_HASH_MASK | LEAVING_GROUPS
}

/// Returns the link group (`IFLA_GROUP`) of a network's shared links, such as the bridge.
///
/// A link's alias also shows that the link is cnm's, but setting the alias takes a second netlink message. The group is
/// set in the message that creates the link. So it identifies the link even if ADD was killed between the two messages.
#[must_use]
pub fn shared_group(network: &str) -> u32 {
    network_group(network) & GROUP_HASH_MASK | SHARED_GROUPS
}

/// Returns whether `group` is the [`shared_group`] of some network.
#[must_use]
pub const fn is_shared_group(group: u32) -> bool {
    group & !GROUP_HASH_MASK == SHARED_GROUPS
}

/// Returns whether `group` is the [`network_group`] or the [`leaving_group`] of some network.
#[must_use]
pub const fn is_endpoint_group(group: u32) -> bool {
    matches!(group & !GROUP_HASH_MASK, LEAVING_GROUPS | ENDPOINT_GROUPS)
}
