//! Compatibility with the agents of 0.1.0-beta and 0.1.0. Such an agent may still run on another host, or may have left
//! its state on this host before an upgrade.
//!
//! An agent of 0.1.0-beta advertises neither a host id nor its version. It also does not announce its host subnet (the
//! range from which the host assigns addresses), but derives that range from the host's IP address. In the agents'
//! messages, the fields that 0.1.0-beta omits have `#[serde(default)]`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use model::KernelError;
use netfilter::HostFirewall;

use crate::host::HostId;

/// Returns the version to show for another host's agent. `advertised` is the version that the host has announced.
///
/// Only 0.1.0-beta announces no version. It is shown as `0.1.0`, because that release calls itself 0.1.0.
pub(crate) fn agent_version(advertised: Option<&str>) -> String {
    advertised.unwrap_or("0.1.0").to_owned()
}

/// Whether another host's agent is 0.1.0-beta or 0.1.0. These versions take their tunnel address from the default
/// route, and do not answer the probes with which an agent tests another host's VXLAN port.
pub(crate) fn is_before_0_2_0(advertised: Option<&str>) -> bool {
    agent_version(advertised) == "0.1.0"
}

/// Returns the IP address that determines another host's address range (host subnet) in an overlay. Call this function
/// for a host that has not reserved a range.
///
/// 0.1.0-beta uses a range without reserving it. It derives the range from one of the host's IP addresses
/// ([`model::preferred_host_subnet`]). There are three cases:
///
/// - If the host is in the overlay, the result is its tunnel address `vtep`. The host's version does not matter: an
///   upgraded host keeps the derived range until an ADD reserves one.
/// - If the host is not in the overlay, but runs 0.1.0-beta (it has no `id`), it could join at any time without
///   reserving a range. The result is then the `address` of its agent.
/// - Otherwise the host uses no range in the overlay, and the result is `None`.
pub(crate) fn subnet_selector(id: Option<HostId>, address: SocketAddr, vtep: Option<IpAddr>) -> Option<IpAddr> {
    vtep.or(id.is_none().then(|| address.ip()))
}

/// Whether the agent's announcement of another host identifies that host only by its address. This is the case if the
/// host ran 0.1.0-beta, which has no host id. A host that later appears at that address is assumed to be the same host
/// after an upgrade.
pub(crate) const fn is_known_by_address(id: Option<HostId>) -> bool {
    id.is_none()
}

/// Converts the nftables sets in which 0.1.0-beta lists the hosts that may send VXLAN packets.
///
/// The new agent calls this function when it starts. The sets cannot be converted sooner, because the old agent keeps
/// writing to them until it stops.
pub(crate) fn migrate_firewall(firewall: &mut HostFirewall) -> Result<(), KernelError> {
    firewall.upgrade_overlays()
}

/// Converts the files that list the DNS names of other hosts' containers. 0.1.0-beta keeps one file per network,
/// whereas later versions keep one file per host.
pub(crate) fn migrate_dns_names(directory: &resolver_client::Directory) -> io::Result<()> {
    directory.migrate_remote_names().map_err(io::Error::other)
}
