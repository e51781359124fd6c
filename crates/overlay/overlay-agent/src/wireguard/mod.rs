//! Encrypts the traffic of containers between hosts with WireGuard.
//!
//! [`Tunnels`] creates the WireGuard device `cnmwg`, with one peer for each other host. The device has its own IP
//! address. Encrypted overlays use that address as their VXLAN tunnel address, so their packets pass through WireGuard.
//! The hosts learn each other's public keys by gossip, so the administrator only has to distribute the cluster's key.
//!
//! The device is never deleted, because the kernel would delete the VXLAN devices on it, too. The private key is stored
//! only in the device, and in no file.
//!
//! In this module, an endpoint is WireGuard's term: the IP address and UDP port at which a peer is reached.

mod device;
mod host;
mod key;
mod plan;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use model::KernelError;

use crate::clock::RESTART_GRACE_PERIOD;
use crate::host::{HostId, wireguard_address};
use device::Device;
pub(crate) use host::{Tunnel, TunnelHost};
pub(crate) use key::PresharedKeys;
use plan::{OwnHost, Planner, UnknownPeers};

/// The WireGuard device of this host, and its peers.
pub(crate) struct Tunnels {
    /// The id of this host.
    id: HostId,
    device: Device,
    planner: Planner,
    /// When the agent opened the device.
    started: Instant,
}

impl Tunnels {
    /// Opens the WireGuard device, and creates it if necessary. Then sends a keepalive to each existing peer that has
    /// one.
    ///
    /// `underlay` is this host's underlay address, and `port` the UDP port of the agent. The device uses `port + 1`.
    pub(crate) fn open(id: HostId, underlay: IpAddr, port: u16) -> Result<Self, KernelError> {
        let no_port =
            || KernelError::other("choose WireGuard's port", "no port follows 65535; lower the agent's `port`");
        let endpoint = SocketAddr::new(underlay, port.checked_add(1).ok_or_else(no_port)?);
        let mut device = Device::open(wireguard_address(id), endpoint)?;
        let (_, peers) = device.restore()?;
        device.send_keepalives(&peers)?;
        Ok(Self { id, device, planner: Planner::default(), started: Instant::now() })
    }

    /// Makes the peers of the WireGuard device match `hosts`. Also restores the device and its settings, in case
    /// another program has deleted them.
    ///
    /// Returns what the other hosts need to know to reach this host, such as its public key.
    ///
    /// On a seed (`is_seed`), the result also has the observed endpoints of the peers behind NAT.
    pub(crate) fn update(
        &mut self,
        hosts: &[TunnelHost],
        keys: &PresharedKeys,
        is_behind_nat: bool,
        is_seed: bool,
    ) -> Result<Tunnel, KernelError> {
        let (public_key, peers) = self.device.restore()?;
        let age = self.started.elapsed();
        let this = OwnHost { id: self.id, endpoint: self.device.endpoint, is_behind_nat, keys };
        // At first, keep the peers that the previous agent process has added, even if they are not in `hosts`.
        let unknown_peers = if age < RESTART_GRACE_PERIOD { UnknownPeers::Keep } else { UnknownPeers::Remove };
        let plan = self.planner.plan(&this, hosts, &peers, unknown_peers, age);
        self.device.change_peers(plan.changes, &peers)?;
        // Enable IPv6 forwarding if this host is a relay for hosts behind NAT that cannot reach each other directly.
        //
        // If Docker is starting, leave this to a later call. Docker sets the policy of the `FORWARD` chain to drop only
        // if Docker itself enables forwarding. If the agent were first, the policy would stay accept, and the host
        // would forward packets that Docker normally blocks.
        if plan::is_relay(self.id, hosts) && !system::docker_start::must_delay_ipv6_forwarding() {
            self.device.enable_forwarding()?;
        }

        Ok(Tunnel {
            public_key,
            endpoint: self.device.endpoint,
            keys: keys.fingerprints(),
            observed: if is_seed { plan::observed(hosts, &peers) } else { BTreeMap::new() },
            relay: plan.relay,
        })
    }
}
