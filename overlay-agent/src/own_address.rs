//! Finds the address of this host by which the other hosts reach it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context;
use tokio::net::UdpSocket;

use crate::config::Config;

/// Addresses for documentation (RFC 5737 and 3849). They take the default route.
const OUTSIDE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];
/// How many connections must have another source address than that of the agent, until it uses another one.
const MAX_UPLINK_ATTEMPTS: usize = 32;
/// The port of the discard service. Any port would do for a route lookup.
const DISCARD_PORT: u16 = 9;

/// Finds the address of this host: the configured one, or that from which it reaches the first seed.
///
/// # Errors
/// If the host does not have it yet. At boot, an agent often starts before the network, a VPN or a DHCP client is
/// ready.
pub(crate) async fn find(config: &Config) -> anyhow::Result<IpAddr> {
    if let Some(address) = config.address {
        // This also fails during duplicate address detection (IPv6).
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

/// The address of this host, if it is not the `current` one any more: a VPN has come up, or DHCP has assigned another
/// one.
pub(crate) fn find_changed(config: &Config, current: IpAddr, seeds: &[SocketAddr]) -> Option<IpAddr> {
    let is_resolving = seeds.is_empty() && !config.seeds.is_empty();
    if config.address.is_some() || is_resolving {
        return None;
    }

    // With several uplinks, the kernel chooses one for each connection. So the address has changed only if none has it.
    let is_used = (0..MAX_UPLINK_ATTEMPTS).any(|_| source_address(seeds).is_none_or(|address| address == current));
    if is_used { None } else { source_address(seeds) }
}

/// Whether this host has an address.
pub(crate) fn has(address: IpAddr) -> bool {
    std::net::UdpSocket::bind((address, 0)).is_ok()
}

/// The source address of packets to the first seed that has a route, or else to other networks with the address family
/// of a seed.
fn source_address(seeds: &[SocketAddr]) -> Option<IpAddr> {
    let outside =
        OUTSIDE.into_iter().filter(|to| seeds.is_empty() || seeds.iter().any(|seed| seed.is_ipv4() == to.is_ipv4()));
    seeds.iter().map(SocketAddr::ip).chain(outside).find_map(|to| {
        let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
        // connect(2) of a UDP socket sends no packet.
        socket.connect((to, DISCARD_PORT)).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|source| !source.is_loopback())
    })
}
