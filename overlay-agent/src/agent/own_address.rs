//! Finds the address of this host by which the other hosts reach it.
//!
//! A seed is a host in the configuration that the agent contacts first, to learn the other hosts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context;
use tokio::net::UdpSocket;

use crate::config::Config;

/// Documentation addresses (RFC 5737 and 3849). A route lookup for them normally finds the default route.
const DOCUMENTATION_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];
/// How many times `find_changed` repeats its route lookup, because a multipath route may pick another uplink each time.
const MAX_UPLINK_ATTEMPTS: usize = 32;
/// The port of the discard service. Any port would do for a route lookup.
const DISCARD_PORT: u16 = 9;

/// Finds the address of this host: the configured `address`, or else the source address of the route to the first seed.
///
/// # Errors
/// If the host does not have the address yet. At boot, an agent often starts before the network, a VPN or a DHCP client
/// is ready.
pub(crate) async fn find(config: &Config) -> anyhow::Result<IpAddr> {
    if let Some(address) = config.address {
        // Binding tests whether the address is usable. It also fails while an IPv6 address is still tentative.
        UdpSocket::bind((address, 0))
            .await
            .with_context(|| format!("this host does not have the address {address}"))?;
        return Ok(address);
    }

    let mut seeds = Vec::new();
    for seed in &config.seeds {
        seeds.extend(tokio::net::lookup_host((seed.as_str(), config.port)).await.into_iter().flatten());
    }
    source_address(&seeds)
        .context("this host has no route to the seeds: add one, or write `address = \"…\"` to the configuration")
}

/// Returns the new address of this host if it differs from `current`, for example because a VPN has come up or DHCP has
/// assigned another address.
pub(crate) fn find_changed(config: &Config, current: IpAddr, seeds: &[SocketAddr]) -> Option<IpAddr> {
    // `seeds` has the resolved addresses of `config.seeds`. Until a name is resolved, the route to use is unknown.
    let is_resolving = seeds.is_empty() && !config.seeds.is_empty();
    if config.address.is_some() || is_resolving {
        return None;
    }

    // With a multipath route, each lookup may return another uplink's source address. So repeat the lookup, and report
    // a change only if `current` never appears.
    let is_used = (0..MAX_UPLINK_ATTEMPTS).any(|_| source_address(seeds).is_none_or(|address| address == current));
    if is_used { None } else { source_address(seeds) }
}

/// Whether `address` is assigned to this host.
pub(crate) fn is_assigned(address: IpAddr) -> bool {
    std::net::UdpSocket::bind((address, 0)).is_ok()
}

/// Returns the source address of the route to the first routable seed. Falls back to the default route of the seeds'
/// address family.
fn source_address(seeds: &[SocketAddr]) -> Option<IpAddr> {
    let via_default_route = DOCUMENTATION_ADDRESSES
        .into_iter()
        .filter(|to| seeds.is_empty() || seeds.iter().any(|seed| seed.is_ipv4() == to.is_ipv4()));
    seeds.iter().map(SocketAddr::ip).chain(via_default_route).find_map(|to| {
        let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
        // connect(2) on a UDP socket makes the kernel choose a route and a source address, without sending a packet.
        socket.connect((to, DISCARD_PORT)).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|source| !source.is_loopback())
    })
}
