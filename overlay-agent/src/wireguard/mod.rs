//! Encrypts the traffic of containers between hosts with WireGuard.
//!
//! [`Tunnels`] creates the device `cnmwg`, which has an address of its own, and a peer for each other host. The VXLAN devices of encrypted
//! networks use this address. The hosts learn the public keys of each other from the replicated state of the cluster, so no other
//! key is needed than that of the cluster.
//!
//! The device is never deleted, because the kernel would delete the VXLAN devices on it, too. It has the private key; no file does.

mod device;
mod key;
mod netlink;
mod plan;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use model::KernelError;
use serde::{Deserialize, Serialize};

use crate::cluster::HostId;
use device::Device;
pub use key::{Fingerprint, PresharedKeys, PublicKey};
use plan::{OwnHost, Planner};

/// The first half of all tunnel addresses: a /64 of the unique local addresses (RFC 4193), the same in all clusters. The other half is the
/// id of the host.
const PREFIX: u128 = 0xfd63_6e6d << 96;

/// How another host reaches this one through WireGuard. Part of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    /// The public key of its device.
    pub public_key: PublicKey,
    /// Its own address, and the UDP port of the device. Behind NAT, others may hear it at another one.
    pub endpoint: SocketAddr,
    /// The keys of the cluster that it has.
    pub keys: Vec<Fingerprint>,
    /// Where it hears the hosts behind NAT. Only seeds tell it, so that the state does not grow with the square of the hosts.
    #[serde(default)]
    pub heard: BTreeMap<HostId, SocketAddr>,
    /// The host through which it reaches hosts without a direct connection.
    #[serde(default)]
    pub relay: Option<HostId>,
}

/// Another host with WireGuard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelHost {
    /// Its id.
    pub id: HostId,
    /// What it has told.
    pub tunnel: Tunnel,
    /// Whether it is behind NAT.
    pub is_behind_nat: bool,
    /// Its address in `seeds`, if NAT translates that to its own one, as in most clouds.
    pub public_address: Option<IpAddr>,
    /// Whether it has an encrypted network in common with this host.
    pub has_traffic: bool,
}

/// The address of a host in the tunnels.
#[must_use]
pub fn tunnel_address(host: HostId) -> Ipv6Addr {
    Ipv6Addr::from_bits(PREFIX | u128::from(host))
}

/// Whether an address is that of a host in the tunnels.
#[must_use]
pub fn is_tunnel_address(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.to_bits() >> 64 == PREFIX >> 64)
}

/// The WireGuard device of this host, and its peers.
pub struct Tunnels {
    id: HostId,
    device: Device,
    planner: Planner,
    started: Instant,
}

impl Tunnels {
    /// Creates the device, unless an earlier process has done it, and tells its peers the address of this host.
    ///
    /// `outside` is the address of this host, and `port` the UDP port of the agent. The device has the next port.
    ///
    /// # Errors
    /// If the kernel has no WireGuard, or refuses the device.
    pub fn open(id: HostId, outside: IpAddr, port: u16) -> Result<Self, KernelError> {
        let mut device = Device::open(tunnel_address(id), SocketAddr::new(outside, port.wrapping_add(1)))?;
        let (_, peers) = device.restore()?;
        device.greet(&peers)?;
        Ok(Self { id, device, planner: Planner::default(), started: Instant::now() })
    }

    /// Restores what the device has lost, and makes its peers equal to the other hosts. Returns what they must know about this one.
    ///
    /// `stale_time` is how long peers of an earlier process stay that are not in `hosts`.
    ///
    /// # Errors
    /// If the kernel refuses a change.
    pub fn update(
        &mut self,
        hosts: &[TunnelHost],
        keys: &PresharedKeys,
        is_behind_nat: bool,
        is_seed: bool,
        stale_time: Duration,
    ) -> Result<Tunnel, KernelError> {
        let (public_key, peers) = self.device.restore()?;
        let age = self.started.elapsed();
        let own = OwnHost { id: self.id, endpoint: self.device.endpoint(), is_behind_nat, keys };
        let plan = self.planner.plan(&own, hosts, &peers, age < stale_time, age);
        self.device.change_peers(plan.changes, &peers)?;
        if plan::is_relay(self.id, hosts) {
            self.device.enable_forwarding()?;
        }
        Ok(Tunnel {
            public_key,
            endpoint: self.device.endpoint(),
            keys: keys.fingerprints(),
            heard: if is_seed { plan::heard(hosts, &peers) } else { BTreeMap::new() },
            relay: plan.relay,
        })
    }
}
