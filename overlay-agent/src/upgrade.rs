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

/// Returns the version to show for another host's agent. An agent that has `advertised` no version runs 0.1.0-beta. The
/// result is then `0.1.0`, which is how that release reports itself.
pub(crate) fn agent_version(advertised: Option<&str>) -> String {
    advertised.unwrap_or("0.1.0").to_owned()
}

/// Whether another host's agent is 0.1.0-beta or 0.1.0. These versions take their tunnel address from the default
/// route, and do not answer the probes with which an agent tests another host's VXLAN port.
pub(crate) fn is_before_0_2_0(advertised: Option<&str>) -> bool {
    agent_version(advertised) == "0.1.0"
}

/// Returns the IP address from which to compute another host's host subnet (its address range in an overlay). Call this
/// for a host that has not reserved a range in the overlay.
///
/// Such a host may still use a range, because 0.1.0-beta reserves none, and instead derives the range from an IP
/// address of the host (see [`model::preferred_host_subnet`]). The result is:
///
/// - The host's tunnel address `vtep`, if the host is in the overlay. This also applies to an upgraded host, which
///   keeps the derived range until an ADD reserves one.
/// - The `address` of the host's agent, if the host is not in the overlay but runs 0.1.0-beta (it has no `id`). Such a
///   host could join the overlay without reserving a range.
/// - `None` otherwise: the host uses no range in the overlay.
pub(crate) fn subnet_selector(id: Option<HostId>, address: SocketAddr, vtep: Option<IpAddr>) -> Option<IpAddr> {
    vtep.or(id.is_none().then(|| address.ip()))
}

/// Whether the agent's record of another host identifies that host only by its address. This is the case if the host
/// ran 0.1.0-beta, which has no host id. A host that later appears at that address is assumed to be the same host after
/// an upgrade.
pub(crate) const fn is_known_by_address(id: Option<HostId>) -> bool {
    id.is_none()
}

/// Migrates the nftables sets of allowed VXLAN senders from the layout of 0.1.0-beta. The new agent does this at its
/// start, because the old agent writes to the old sets for as long as it runs.
pub(crate) fn migrate_firewall(firewall: &mut HostFirewall) -> Result<(), KernelError> {
    firewall.upgrade_overlays()
}

/// Converts the files that list the DNS names of other hosts' containers. 0.1.0-beta keeps one file per network,
/// whereas later versions keep one file per host.
pub(crate) fn migrate_dns_names(directory: &dns::Directory) -> io::Result<()> {
    directory.migrate_remote_names().map_err(io::Error::other)
}
