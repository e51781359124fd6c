//! What the hosts tell each other for their WireGuard tunnels, and by which address they know each other.
//!
//! A host behind NAT cannot be reached at its own address, and another host may have the same one. So the others know it by its address in the
//! tunnels, as soon as it has an encrypted network, and one of them has told it that it is behind NAT.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::Cluster;
use super::memory::HostId;
use super::records::Member;
use crate::wireguard::{Tunnel, TunnelHost, is_tunnel_address, tunnel_address};

/// The addresses of this host's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnAddresses {
    /// That of the host, and the UDP port.
    pub outside: SocketAddr,
    /// That in the tunnels, if it has any.
    pub tunnel: Option<IpAddr>,
    /// Whether the host is behind NAT.
    pub is_behind_nat: bool,
}

impl From<SocketAddr> for OwnAddresses {
    fn from(outside: SocketAddr) -> Self {
        Self { outside, tunnel: None, is_behind_nat: false }
    }
}

impl OwnAddresses {
    /// The address by which the other agents know this one.
    pub(super) fn known(&self) -> SocketAddr {
        let tunnel = self.tunnel.filter(|_| self.is_behind_nat);
        SocketAddr::new(tunnel.unwrap_or(self.outside.ip()), self.outside.port())
    }
}

impl Cluster {
    /// Whether this host must be started again with its address in the tunnels, because it is behind NAT. Until then, it tells nothing.
    ///
    /// Without an encrypted network, it keeps its address: the port of WireGuard may be closed, and hosts in a cloud reach each other
    /// directly although they reach the public addresses of their seeds through NAT.
    #[must_use]
    pub fn needs_tunnel_address(&self) -> bool {
        let is_encrypted = || {
            self.memory.claims.values().any(|own| own.claim.network.encrypted)
                || self.networks.values().any(|network| network.local.definition.encrypted)
        };
        let is_translated = || !self.port.statistics().public_addresses.is_empty();
        !self.own.is_behind_nat && self.own.tunnel.is_some() && is_encrypted() && is_translated()
    }

    /// Whether this host is a seed.
    #[must_use]
    pub fn is_seed(&self) -> bool {
        self.seed_addresses().into_iter().any(|seed| self.is_own_address(seed))
    }

    /// Whether other hosts reach this one at an address: its own one, or the public one that a cloud or a router translates to it.
    pub(super) fn is_own_address(&self, address: SocketAddr) -> bool {
        let statistics = self.port.statistics();
        let reaches_itself = statistics.translated.get(&self.own.known()) == Some(&address);
        address == self.own.outside || reaches_itself || statistics.public_addresses.contains(&address.ip())
    }

    /// The address of a host in `seeds`, if it has another one itself, at which this host does not reach it.
    pub(super) fn public_address(&self, host: &Member) -> Option<IpAddr> {
        let (from, is_direct) = {
            let statistics = self.port.statistics();
            (*statistics.translated.get(&host.address)?, statistics.authenticated.contains(&host.address))
        };
        let is_direct = is_direct && !is_tunnel_address(host.address.ip());
        (!is_direct && self.seed_addresses().contains(&from)).then(|| from.ip())
    }

    /// Tells the other hosts how they reach this one through WireGuard.
    pub fn set_tunnel(&mut self, tunnel: Option<Tunnel>) {
        if self.this.record.tunnel != tunnel {
            self.this.record.tunnel = tunnel;
            self.unwritten = true;
            self.notify.notify_one();
        }
    }

    /// The other hosts with WireGuard, also silent ones.
    #[must_use]
    pub fn tunnel_hosts(&self) -> Vec<TunnelHost> {
        let mut hosts: BTreeMap<HostId, TunnelHost> = BTreeMap::new();
        for host in self.others().filter(|host| host.record.id != Some(self.memory.id)) {
            let (Some(id), Some(tunnel)) = (host.record.id, host.record.tunnel.clone()) else { continue };
            // After a change of its address, a host is listed twice for a moment.
            if hosts.contains_key(&id) && !self.replicas.is_alive(host.address) {
                continue;
            }
            let is_common = |(vni, vtep)| self.networks.contains_key(vni) && is_tunnel_address(vtep);
            let has_traffic = host.networks.iter().map(|(vni, network)| (vni, network.vtep)).any(is_common);
            let is_behind_nat = is_tunnel_address(host.address.ip());
            let public_address = self.public_address(host);
            hosts.insert(id, TunnelHost { id, tunnel, is_behind_nat, public_address, has_traffic });
        }
        hosts.into_values().collect()
    }

    /// The address of another host in the tunnels, if both have WireGuard.
    pub(super) fn tunnel_of(&self, host: &Member) -> Option<IpAddr> {
        let has_tunnels = self.this.record.tunnel.is_some() && host.record.tunnel.is_some();
        host.record.id.filter(|_| has_tunnels).map(|id| tunnel_address(id).into())
    }

    /// Whether a host is heard from this address. If it is behind NAT, the others know it by another one.
    pub(super) fn answers_at(&self, address: SocketAddr) -> bool {
        let translated = self.port.statistics().translated.clone();
        let known = translated.iter().filter(|(_, from)| **from == address).map(|(own, _)| *own);
        known.chain([address]).any(|address| self.replicas.is_alive(address))
    }
}
