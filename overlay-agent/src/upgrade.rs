//! What exists only for agents of 1d1cf5d: as members of the cluster, and as the previous process on this host.
//!
//! They send no id, no version and no claims. The fields that they omit have `#[serde(default)]`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use model::KernelError;
use netfilter::HostFirewall;

use crate::host::HostId;

/// The version of another host's agent. 1d1cf5d does not advertise it, and calls itself 0.1.0.
pub(crate) fn agent_version(advertised: Option<&str>) -> String {
    advertised.unwrap_or("0.1.0").to_owned()
}

/// Whether the agent of another host is 1d1cf5d or 22bfaad. Their tunnels use the default route, and they take no part
/// in port tests.
pub(crate) fn is_first_version(advertised: Option<&str>) -> bool {
    agent_version(advertised) == "0.1.0"
}

/// The address that selects the host subnet of a host without a claim ([`model::preferred_part`]).
///
/// A host of 1d1cf5d has that subnet in every network. After its upgrade, it has it in the networks in which it has a
/// `vtep`, until its next container makes it claim one.
pub(crate) fn subnet_selector(id: Option<HostId>, address: SocketAddr, vtep: Option<IpAddr>) -> Option<IpAddr> {
    vtep.or(id.is_none().then(|| address.ip()))
}

/// Whether a remembered host ran 1d1cf5d. Then any host that appears at its address is that host after its upgrade.
pub(crate) const fn is_known_by_address(id: Option<HostId>) -> bool {
    id.is_none()
}

/// Takes over the firewall's sets of VXLAN senders, to which 1d1cf5d writes until it is restarted.
pub(crate) fn take_over_firewall(firewall: &mut HostFirewall) -> Result<(), KernelError> {
    firewall.upgrade_overlays()
}

/// Takes over the DNS names of containers on other hosts, for which 1d1cf5d has one file for each network.
pub(crate) fn take_over_names(directory: &dns::Directory) -> io::Result<()> {
    directory.take_over_remote().map_err(io::Error::other)
}
