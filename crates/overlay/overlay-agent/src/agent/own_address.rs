//! Finds the address of this host by which the other hosts reach it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context;
use tokio::net::UdpSocket;

use crate::config::Config;

/// Documentation addresses (RFC 5737 and 3849). A route lookup for them normally finds the default route.
const DOCUMENTATION_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];
/// How many times `find_changed` repeats its route lookup.
const MAX_UPLINK_ATTEMPTS: usize = 32;

/// Finds the address by which the other hosts reach this host. It is the configured `address`, or else the source
/// address that the kernel would use to reach the hosts in `config.seeds`.
///
/// # Errors
/// If the host does not have the address yet. At boot, an agent often starts before the network, a VPN or a DHCP client
/// is ready.
pub(crate) async fn find(config: &Config) -> anyhow::Result<IpAddr> {
    if let Some(address) = config.address {
        // Bind a socket to test whether the address is usable. That fails if the host lacks the address, or if IPv6
        // duplicate address detection has not finished yet.
        UdpSocket::bind((address, 0))
            .await
            .with_context(|| format!("this host does not have the address {address}"))?;
        return Ok(address);
    }

    let mut seeds = Vec::new();
    for seed in &config.seeds {
        seeds.extend(tokio::net::lookup_host((seed.as_str(), config.port)).await.into_iter().flatten());
    }
    source_address(&seeds).context(
        "this host has no route to the seeds (the hosts listed in `seeds`): add a route, or set this \
         host's `address` in the agent's configuration",
    )
}

/// Checks whether this host's address has changed, for example because a VPN has come up or DHCP has assigned another
/// address. Returns the new address, or `None` if `current` is still right.
///
/// `seeds` are the resolved addresses of `config.seeds`.
pub(crate) fn find_changed(config: &Config, current: IpAddr, seeds: &[SocketAddr]) -> Option<IpAddr> {
    // The check below looks up the route to a seed. Skip the check if seeds are configured, but none of their names has
    // been resolved yet.
    let is_resolving = seeds.is_empty() && !config.seeds.is_empty();
    if config.address.is_some() || is_resolving {
        return None;
    }

    // With a multipath route, each lookup may return another uplink's source address. So repeat the lookup, and report
    // a change only if `current` never appears.
    let is_used = (0..MAX_UPLINK_ATTEMPTS).any(|_| source_address(seeds).is_none_or(|address| address == current));
    if is_used { None } else { source_address(seeds) }
}

/// Returns the source address of the route to `seeds`, which is not a temporary IPv6 address.
///
/// The first usable seed decides. A seed is unusable if there is no route to it, or if the source would not be
/// [reachable](is_reachable_by_others). If no seed is usable, returns the source address of the default route in the
/// seeds' address family.
fn source_address(seeds: &[SocketAddr]) -> Option<IpAddr> {
    let via_default_route = DOCUMENTATION_ADDRESSES
        .into_iter()
        .filter(|to| seeds.is_empty() || seeds.iter().any(|seed| seed.is_ipv4() == to.is_ipv4()));
    let mut destinations = seeds.iter().map(SocketAddr::ip).chain(via_default_route);
    destinations.find_map(|to| linux::stable_source(to).ok().filter(is_reachable_by_others))
}

/// Whether other hosts can reach an address of this host. The kernel chooses an IPv6 link-local source while an
/// interface has no other address, and such an address is useless without the interface's name.
fn is_reachable_by_others(address: &IpAddr) -> bool {
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !address.is_loopback() && !is_link_local
}
