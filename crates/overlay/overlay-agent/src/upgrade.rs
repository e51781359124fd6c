//! Compatibility with the agents of earlier releases. Such an agent may still run on another host, or may have left its
//! state on this host before an upgrade.
//!
//! An agent of 0.1.0-beta advertises neither a host id nor its version. It also does not announce its host subnet, but
//! derives it from the host's IP address. In the agents' messages, the fields that 0.1.0-beta omits have
//! `#[serde(default)]`.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, SocketAddr};

use agent_protocol::OverlayDefinition;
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
/// route, and do not answer port tests.
pub(crate) fn is_before_0_2_0(advertised: Option<&str>) -> bool {
    agent_version(advertised) == "0.1.0"
}

/// Whether another host's agent is 0.4.0 or older. Before 0.3.0, there is no catalog, and the later two releases write
/// no entry for a network that they know only from the kernel.
pub(crate) fn is_before_0_5_0(advertised: Option<&str>) -> bool {
    matches!(advertised, None | Some("0.1.0" | "0.2.0" | "0.3.0" | "0.4.0"))
}

/// One host's settings for an overlay, in a [`vote`].
pub(crate) struct Ballot<'a> {
    pub(crate) network: &'a OverlayDefinition,
    /// Whether the host is known to still have the overlay. Only such a host votes.
    pub(crate) is_valid: bool,
}

/// Chooses an overlay's definition by a vote among the hosts, as 0.4.0 does.
///
/// Settings that do not conflict with each other count as one candidate. These criteria choose the winner, in this
/// order:
///
/// 1. The candidate does not conflict with `preferred`, the catalog's last settings. This keeps a new host from
///    changing the overlay.
/// 2. The candidate has the most votes.
/// 3. The candidate ranks highest by its own settings, such as `internal` and `encrypted`.
///
/// If no host votes, the function returns `fallback`, or else the highest-ranking settings.
pub(crate) fn vote<'a>(
    mut ballots: Vec<Ballot<'a>>,
    preferred: Option<&OverlayDefinition>,
    fallback: Option<&'a OverlayDefinition>,
) -> Option<&'a OverlayDefinition> {
    // The order of the ballots breaks a tie in the vote, because `min_by_key` below returns the first of several equal
    // candidates.
    ballots.sort_by_key(|&Ballot { network, .. }| {
        let completeness = [network.created.is_some(), network.creator.is_some(), network.options.is_some()];
        let safety = (network.is_internal() == Some(true), network.encrypted);
        (Reverse((safety, network.version, completeness)), network.subnets.is_empty(), network)
    });
    let mut candidates: Vec<(&OverlayDefinition, usize)> = Vec::new();
    for ballot in ballots.iter().filter(|ballot| ballot.is_valid) {
        match candidates.iter_mut().find(|(network, _)| network.conflict(ballot.network).is_none()) {
            Some((_, votes)) => *votes += 1,
            None => candidates.push((ballot.network, 1)),
        }
    }

    let winner = candidates.into_iter().min_by_key(|(network, votes)| {
        Reverse((preferred.is_some_and(|preferred| preferred.conflict(network).is_none()), *votes))
    });
    winner.map(|(network, _)| network).or(fallback).or(ballots.first().map(|ballot| ballot.network))
}

/// Returns the IP address that determines the host subnet of another host in an overlay. Call this function for a host
/// that has not reserved a range.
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
