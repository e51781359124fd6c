//! The trait `Machine`, through which the agent accesses the kernel and the network. The agent accesses its state files
//! and its Unix socket directly, without this trait.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use model::KernelError;
use resolver_client::Directory;
use tokio::sync::Notify;

use super::dataplane::Dataplane;
use super::encryption::Encryption;
use super::own_address;
use super::underlay::Underlay;
use crate::clock::RESTART_GRACE_PERIOD;
use crate::cluster::{Cluster, PersistentState};
use crate::config::Config;
use crate::host::{HostId, OwnAddresses};
use crate::ingress::Ingress;
use crate::kernel::{self, OverlayTables};
use crate::names;
use crate::notifications::Notifications;
use crate::probe::sockets::{KernelSockets, ProbeSockets};

/// The host on which an agent runs: the real host, or a simulated host in tests.
#[async_trait(?Send)]
pub(super) trait Machine {
    /// Finds the address at which the other hosts reach this host. See [`own_address::find`].
    async fn find_address(&self, config: &Config) -> anyhow::Result<IpAddr>;
    /// Returns this host's new address if it differs from `current`. See [`own_address::find_changed`].
    fn find_changed_address(&self, config: &Config, current: IpAddr, seeds: &[SocketAddr]) -> Option<IpAddr>;
    /// Whether `address` is assigned to this host.
    fn has_address(&self, address: IpAddr) -> bool;

    /// Returns the interface that has `address`. See [`Underlay::of_address`].
    fn underlay_of(&self, address: IpAddr) -> Option<Underlay>;

    /// Returns the source address of the route to `peer`.
    fn source_towards(&self, peer: IpAddr) -> Option<IpAddr>;
    /// Opens the WireGuard device. `underlay` is the agent's IP address and port outside of the WireGuard tunnels. See
    /// [`Encryption::open`].
    fn open_encryption(&self, config: &Config, id: HostId, underlay: SocketAddr, is_behind_nat: bool) -> Encryption;
    /// Opens the agent's UDP port, and starts the gossip. See [`Cluster::start`].
    async fn start_cluster(
        &self,
        config: &Config,
        addresses: OwnAddresses,
        state: PersistentState,
    ) -> anyhow::Result<Cluster>;
    /// Returns the [`Dataplane`].
    ///
    /// `drained_path` is the file that lists the drained containers, and `servers_path` lists the host's servers at
    /// ingress ports.
    fn open_dataplane(&self, drained_path: PathBuf, servers_path: PathBuf) -> Result<Dataplane, KernelError>;
    /// Subscribes to the netlink notifications that concern overlays. See [`kernel::watch_overlays`].
    fn watch_overlays(&self) -> io::Result<Notifications>;
    /// Watches the files with the DNS names of local containers. See [`names::watch_files`].
    fn watch_names(&self) -> Arc<Notify>;
    /// Returns the sockets that the agent uses to ping other hosts and to test whether their VXLAN port is reachable.
    fn probe_sockets(&self) -> Arc<dyn ProbeSockets>;
}

pub(super) struct RealMachine;

#[async_trait(?Send)]
impl Machine for RealMachine {
    async fn find_address(&self, config: &Config) -> anyhow::Result<IpAddr> {
        own_address::find(config).await
    }

    fn find_changed_address(&self, config: &Config, current: IpAddr, seeds: &[SocketAddr]) -> Option<IpAddr> {
        own_address::find_changed(config, current, seeds)
    }

    fn has_address(&self, address: IpAddr) -> bool {
        std::net::UdpSocket::bind((address, 0)).is_ok()
    }

    fn underlay_of(&self, address: IpAddr) -> Option<Underlay> {
        Underlay::of_address(address)
    }

    fn source_towards(&self, peer: IpAddr) -> Option<IpAddr> {
        linux::stable_source(peer).ok()
    }

    fn open_encryption(&self, config: &Config, id: HostId, underlay: SocketAddr, is_behind_nat: bool) -> Encryption {
        Encryption::open(config, id, underlay, is_behind_nat)
    }

    async fn start_cluster(
        &self,
        config: &Config,
        addresses: OwnAddresses,
        state: PersistentState,
    ) -> anyhow::Result<Cluster> {
        Cluster::start(config, addresses, state).await
    }

    fn open_dataplane(&self, drained_path: PathBuf, servers_path: PathBuf) -> Result<Dataplane, KernelError> {
        let kernel = OverlayTables::open(RESTART_GRACE_PERIOD)?;
        let ingress = Ingress::open(drained_path, servers_path)?;
        Ok(Dataplane::new(kernel, Box::new(Directory::unlocked()), Box::new(ingress)))
    }

    fn watch_overlays(&self) -> io::Result<Notifications> {
        kernel::watch_overlays()
    }

    fn watch_names(&self) -> Arc<Notify> {
        names::watch_files()
    }

    fn probe_sockets(&self) -> Arc<dyn ProbeSockets> {
        Arc::new(KernelSockets)
    }
}
