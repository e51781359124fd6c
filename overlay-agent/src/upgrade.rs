//! Compatibility with agents before 0.2.0, both on other hosts and as the previous process on this host.
//!
//! Agents of 0.1.0-beta send no id and no version, and do not reserve their host subnet (the range from which a host
//! assigns addresses). The fields that they omit have `#[serde(default)]`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use model::KernelError;
use netfilter::HostFirewall;

use crate::host::HostId;

/// Returns the version of another host's agent. 0.1.0-beta does not advertise it, and calls itself 0.1.0.
pub(crate) fn agent_version(advertised: Option<&str>) -> String {
    advertised.unwrap_or("0.1.0").to_owned()
}

/// Whether another host's agent is 0.1.0-beta or 0.1.0. These versions take their tunnel address from the default
/// route, and do not answer the probes with which an agent tests another host's VXLAN port.
pub(crate) fn is_before_0_2_0(advertised: Option<&str>) -> bool {
    agent_version(advertised) == "0.1.0"
}

/// Returns the IP address that determines another host's address range (host subnet) in a network, for a host that has
/// not reserved a range there.
///
/// Version 0.1.0-beta reserves no ranges. It derives its range from an IP address of the host (see
/// [`model::preferred_host_subnet`]). The result is:
///
/// - The tunnel address `vtep`, if the host is in the network. This also applies to an upgraded host, which keeps the
///   derived range until an ADD reserves one.
/// - The agent's `address`, if the host is not in the network but runs 0.1.0-beta (it has no `id`). Such a host could
///   join the network without reserving a range.
/// - `None` otherwise: the host uses no range in the network.
pub(crate) fn subnet_selector(id: Option<HostId>, address: SocketAddr, vtep: Option<IpAddr>) -> Option<IpAddr> {
    vtep.or(id.is_none().then(|| address.ip()))
}

/// Whether a remembered host can only be identified by its address, because it ran 0.1.0-beta, which has no host id. A
/// host that later appears at that address is assumed to be the same host after an upgrade.
pub(crate) const fn is_known_by_address(id: Option<HostId>) -> bool {
    id.is_none()
}

/// Migrates the nftables sets of allowed VXLAN senders from the layout of 0.1.0-beta. The new agent does this at its
/// start, because the old agent writes to the old sets for as long as it runs.
pub(crate) fn migrate_firewall(firewall: &mut HostFirewall) -> Result<(), KernelError> {
    firewall.upgrade_overlays()
}

/// Converts the DNS names of remote containers from 0.1.0-beta's one file per network to one file per host.
pub(crate) fn migrate_dns_names(directory: &dns::Directory) -> io::Result<()> {
    directory.migrate_remote_names().map_err(io::Error::other)
}
