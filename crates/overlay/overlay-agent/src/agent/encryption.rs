//! Manages the WireGuard device that carries the packets of encrypted overlay networks between the cluster's hosts.
//!
//! If this host cannot use WireGuard, the agent refuses to connect containers to encrypted networks.

use std::net::{IpAddr, SocketAddr};

use agent_protocol::AdmitRequest;
use system::log;

use crate::cluster::Cluster;
use crate::config::Config;
use crate::host::{HostId, OwnAddresses, wireguard_address};
use crate::problem::{Problem, network_problem};
use crate::wireguard::Tunnels;

/// This host's WireGuard tunnels, or the reason why it has none.
pub(crate) struct Encryption {
    tunnels: Result<Tunnels, String>,
    /// This host's underlay address and WireGuard address.
    pub(crate) addresses: OwnAddresses,
    /// Why the last update of the WireGuard peers has failed.
    pub(crate) error: Option<String>,
}

impl Encryption {
    /// Opens the WireGuard device. If that fails, the reason is stored, and [`Self::find_problem`] reports it for each
    /// encrypted network. `underlay` is this host's address with the agent's UDP port.
    pub(crate) fn open(config: &Config, id: HostId, underlay: SocketAddr, is_behind_nat: bool) -> Self {
        let tunnels = if config.preshared_keys.is_empty() {
            Err("overlay-agent has no key, because its configuration has `insecure = true`".into())
        } else {
            Tunnels::open(id, underlay.ip(), config.port).map_err(|error| error.to_string())
        };
        if let Err(reason) = &tunnels {
            log::info(format!("networks cannot be encrypted: {reason}"));
        }

        let tunnel: Option<IpAddr> = tunnels.as_ref().ok().map(|_| wireguard_address(id).into());
        Self { tunnels, addresses: OwnAddresses { underlay, tunnel, is_behind_nat }, error: None }
    }

    /// Creates the state of a host without a WireGuard device.
    #[cfg(test)]
    pub(crate) fn without_device(addresses: OwnAddresses) -> Self {
        Self { tunnels: Err("the kernel has no WireGuard".into()), addresses, error: None }
    }

    /// Makes the WireGuard peers match the cluster's hosts. Also advertises to the other hosts how they reach this host
    /// through WireGuard: its public key and its UDP endpoint.
    pub(crate) fn update(&mut self, cluster: &mut Cluster, config: &Config) {
        let Ok(tunnels) = &mut self.tunnels else { return };
        let hosts = cluster.tunnel_hosts();
        let is_behind_nat = self.addresses.is_behind_nat;
        match tunnels.update(&hosts, &config.preshared_keys, is_behind_nat, cluster.members().is_seed()) {
            Ok(tunnel) => {
                self.error = None;
                cluster.set_tunnel(tunnel);
            }
            Err(error) => {
                self.error = Some(format!("cannot update the WireGuard connections of encrypted networks: {error}"))
            }
        }
    }

    /// Checks whether a container's request to join a network must be refused, because the network is encrypted and
    /// this host cannot use WireGuard. If so, returns the `Problem` to report. `host` is this host's name.
    pub(crate) fn find_problem(&self, request: &AdmitRequest, host: &str) -> Option<Problem> {
        if !request.definition.encrypted {
            return None;
        }

        let reason = self.tunnels.as_ref().err()?;
        let what = format!("this host cannot encrypt the network: {reason}");
        let advice = "encryption needs the kernel module `wireguard` and a `key` in the agent's configuration; correct \
                      the cause, then run: systemctl restart overlay-agent";
        Some(network_problem(request.vni, &request.definition.name, host, &what, advice))
    }
}
