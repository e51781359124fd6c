//! Collects the other hosts' WireGuard settings, and detects NAT between the hosts.
//!
//! A host behind NAT cannot be reached at its underlay address, which is private and may not be unique. So the host
//! advertises its WireGuard address (`addresses.tunnel`) instead, as soon as it has an encrypted network and has
//! detected the NAT.
//!
//! The agent's gossip socket detects NAT in its handshakes with other agents. In `socket.statistics()`:
//! - `translated` maps a host's advertised address to the different source address of its datagrams.
//! - `public_addresses` has the addresses that other hosts see instead of this host's address.
//! - `authenticated` has the source addresses of valid datagrams.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::members::Members;
use super::records::Member;
use crate::host::{HostId, is_wireguard_address};
use crate::networks::Vni;
use crate::wireguard::TunnelHost;

impl Members {
    /// Whether this host is behind NAT, and has a WireGuard address that it does not advertise yet.
    pub(super) fn has_discovered_nat(&self) -> bool {
        let can_switch = !self.addresses.is_behind_nat && self.addresses.tunnel.is_some();
        can_switch && !self.socket.statistics().public_addresses.is_empty()
    }

    /// Whether this host's own address is listed in the setting `seeds`.
    pub(crate) fn is_seed(&self) -> bool {
        self.seed_addresses().into_iter().any(|seed| self.is_own_address(seed))
    }

    /// Whether `address` leads to this host, either directly or as a public address that NAT translates.
    pub(super) fn is_own_address(&self, address: SocketAddr) -> bool {
        let statistics = self.socket.statistics();
        let reaches_itself = statistics.translated.get(&self.this.address) == Some(&address);
        address == self.addresses.underlay || reaches_itself || statistics.public_addresses.contains(&address.ip())
    }

    /// Returns the public address under which a host is listed in `seeds`, if this host reaches it only through NAT.
    pub(super) fn public_address(&self, host: &Member) -> Option<IpAddr> {
        let source = *self.socket.statistics().translated.get(&host.address)?;
        // Datagrams from the advertised address prove a path without NAT, unless they came through WireGuard.
        let is_direct =
            self.socket.statistics().authenticated.contains(&host.address) && !is_wireguard_address(host.address.ip());
        (!is_direct && self.seed_addresses().contains(&source)).then(|| source.ip())
    }

    /// Whether a reachable host sends from `address`. A host behind NAT counts too, although it advertises another
    /// address.
    pub(super) fn answers_at(&self, address: SocketAddr) -> bool {
        let statistics = self.socket.statistics();
        let translated = statistics.translated.iter().filter(|(_, source)| **source == address);
        translated.map(|(advertised, _)| *advertised).chain([address]).any(|address| !self.is_unreachable(address))
    }

    /// Returns the other hosts with WireGuard, including unreachable hosts. `is_local` says whether this host has the
    /// network with the given VNI.
    pub(super) fn tunnel_hosts(&self, is_local: impl Fn(Vni) -> bool) -> Vec<TunnelHost> {
        let mut hosts: BTreeMap<HostId, TunnelHost> = BTreeMap::new();
        for host in self.others().filter(|host| host.record.id != Some(self.id)) {
            let (Some(id), Some(tunnel)) = (host.record.id, host.record.tunnel.clone()) else { continue };
            // After an address change, a host is briefly listed under both addresses. Prefer the entry that is alive.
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
