//! Collects the other hosts' WireGuard settings, and detects NAT between the hosts.
//!
//! Other hosts usually cannot reach a host behind NAT at its underlay address, which is private and may not be unique.
//! So once the host has detected the NAT and has an encrypted network, it advertises its WireGuard address
//! (`addresses.tunnel`) instead.
//!
//! The fields named `is_behind_nat` are `true` only after the host has made this switch.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::announcements::{KnownHost, Member};
use super::members::Members;
use crate::host::{HostId, is_wireguard_address};
use crate::networks::Vni;
use crate::wireguard::TunnelHost;

impl Members {
    /// Whether this host has detected that it is behind NAT, but has not yet switched to advertising its WireGuard
    /// address.
    ///
    /// Always `false` on a host without WireGuard, which has no other address to switch to.
    pub(super) fn has_discovered_nat(&self) -> bool {
        let can_switch = !self.addresses.is_behind_nat && self.addresses.tunnel.is_some();
        can_switch && !self.socket.statistics().public_addresses.is_empty()
    }

    /// Returns the address to which NAT translates this host's datagrams on their way to `agent`.
    pub(crate) fn seen_as(&self, agent: SocketAddr) -> Option<IpAddr> {
        self.socket.statistics().seen_as.get(&agent).copied()
    }

    /// Returns the address at which this host reaches each other host, which is a NAT router's if there is no direct
    /// path. Returns the seeds while no host is known.
    pub(crate) fn outer_addresses(&self) -> Vec<IpAddr> {
        let outer_address = |host: &KnownHost| self.nat_source(host.address).unwrap_or(host.address).ip();
        let mut addresses = Vec::from_iter(self.known.iter().map(outer_address));
        if addresses.is_empty() {
            addresses.extend(self.seed_addresses().iter().map(SocketAddr::ip));
        }
        addresses
    }

    /// Returns the other hosts' tunnel addresses in a network.
    pub(crate) fn tunnel_addresses(&self, vni: Vni) -> Vec<IpAddr> {
        self.known.iter().filter_map(|host| host.vteps.get(&vni).copied()).collect()
    }

    /// Whether this host's own address is listed in the setting `seeds`.
    pub(crate) fn is_seed(&self) -> bool {
        self.seed_addresses().into_iter().any(|seed| self.is_own_address(seed))
    }

    /// Whether `address` leads to this host, either directly or as a public address that NAT translates.
    pub(super) fn is_own_address(&self, address: SocketAddr) -> bool {
        let statistics = self.socket.statistics();
        // If this host sends a datagram to its own public address, the NAT router may send it back (hairpin NAT). The
        // socket then lists this host like any other host behind NAT: `translated` maps this host's advertised
        // address to its public address.
        let reaches_itself = statistics.translated.get(&self.this.address) == Some(&address);
        address == self.addresses.underlay || reaches_itself || statistics.public_addresses.contains(&address.ip())
    }

    /// Returns the public address of `host`, if the host is a seed whose datagrams arrive through NAT. For example, a
    /// cloud machine advertises its private address, but its datagrams arrive from the public address that the setting
    /// `seeds` lists. The host need not have switched to its WireGuard address.
    ///
    /// Returns `None` for all other hosts, and for a seed that can also be reached without NAT.
    pub(super) fn public_address(&self, host: &Member) -> Option<IpAddr> {
        self.nat_source(host.address).filter(|source| self.seed_addresses().contains(source)).map(|source| source.ip())
    }

    /// Returns the address from which the datagrams of `agent` arrive, if that agent can be reached only through NAT.
    fn nat_source(&self, agent: SocketAddr) -> Option<SocketAddr> {
        let statistics = self.socket.statistics();
        // The host can be reached without NAT if some of its datagrams arrive from the address that it advertises. A
        // WireGuard address does not count, because the tunnel itself may pass through NAT.
        let is_direct = statistics.authenticated.contains(&agent) && !is_wireguard_address(agent.ip());
        if is_direct { None } else { statistics.translated.get(&agent).copied() }
    }

    /// Whether `address` belongs to a host whose heartbeats arrive. `address` may be the address that the host
    /// advertises, or the public address of a host behind NAT.
    pub(super) fn answers_at(&self, address: SocketAddr) -> bool {
        let statistics = self.socket.statistics();
        let translated = statistics.translated.iter().filter(|(_, source)| **source == address);
        translated.map(|(advertised, _)| *advertised).chain([address]).any(|address| !self.is_unreachable(address))
    }

    /// Returns the other hosts with WireGuard, including unreachable hosts. `is_local` says whether this host has the
    /// network with the given VNI.
    pub(super) fn tunnel_hosts(&self, is_local: impl Fn(Vni) -> bool) -> Vec<TunnelHost> {
        let mut hosts: BTreeMap<HostId, TunnelHost> = BTreeMap::new();
        for host in self.others().filter(|host| host.announcement.id != self.id) {
            let Some(tunnel) = host.announcement.tunnel.clone() else { continue };
            let id = host.announcement.id;
            // After an address change, a host is briefly listed under both addresses. Prefer the entry whose heartbeats
            // still arrive.
            if hosts.contains_key(&id) && !self.is_alive(host) {
                continue;
            }

            let shares_encrypted_network =
                host.networks.iter().any(|(vni, network)| is_local(*vni) && is_wireguard_address(network.vtep));
            let is_behind_nat = is_wireguard_address(host.address.ip());
            let public_address = self.public_address(host);
            hosts.insert(id, TunnelHost { id, tunnel, is_behind_nat, public_address, shares_encrypted_network });
        }
        hosts.into_values().collect()
    }
}
