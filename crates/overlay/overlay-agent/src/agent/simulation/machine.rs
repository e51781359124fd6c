//! Connects an agent to its simulated host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use model::KernelError;
use tokio::sync::Notify;

use super::kernel::Kernel;
use super::mesh::Mesh;
use super::names::Names;
use super::sockets::Sockets;
use crate::agent::dataplane::Dataplane;
use crate::agent::encryption::Encryption;
use crate::agent::machine::Machine;
use crate::agent::underlay::Underlay;
use crate::clock::RESTART_GRACE_PERIOD;
use crate::cluster::{Cluster, PersistentState};
use crate::config::Config;
use crate::host::{HostId, OwnAddresses, wireguard_address};
use crate::kernel::OverlayTables;
use crate::notifications::Notifications;
use crate::probe::sockets::ProbeSockets;
use crate::transport::lan::Lan;

/// A simulated host, as its agent sees it.
pub(super) struct SimulatedMachine {
    /// The index of this host in `kernels`.
    pub(super) host: usize,
    pub(super) lan: Lan,
    /// The kernels of all hosts, because pings and port tests need the receiver's state.
    pub(super) kernels: Arc<[Kernel]>,
    pub(super) names: Names,
    pub(super) mesh: Mesh,
}

#[async_trait(?Send)]
impl Machine for SimulatedMachine {
    async fn find_address(&self, _: &Config) -> anyhow::Result<IpAddr> {
        Ok(self.kernels[self.host].state().address())
    }

    fn find_changed_address(&self, _: &Config, current: IpAddr, _: &[SocketAddr]) -> Option<IpAddr> {
        Some(self.kernels[self.host].state().address()).filter(|address| *address != current)
    }

    fn has_address(&self, ip: IpAddr) -> bool {
        self.kernels[self.host].state().has_address(None, ip)
    }

    fn underlay_of(&self, _: IpAddr) -> Option<Underlay> {
        None
    }

    fn source_towards(&self, _: IpAddr) -> Option<IpAddr> {
        Some(self.kernels[self.host].state().vtep())
    }

    fn open_encryption(&self, _: &Config, id: HostId, underlay: SocketAddr, is_behind_nat: bool) -> Encryption {
        let tunnel = self.kernels[self.host].state().router.map(|_| wireguard_address(id).into());
        Encryption::without_device(OwnAddresses { underlay, tunnel, is_behind_nat })
    }

    async fn start_cluster(
        &self,
        config: &Config,
        own: OwnAddresses,
        state: PersistentState,
    ) -> anyhow::Result<Cluster> {
        let source = self.kernels[self.host].state().router.unwrap_or(own.underlay);
        let tunnel = own.tunnel.map(|ip| SocketAddr::new(ip, own.underlay.port()));
        Cluster::start_on(self.lan.interface_with_tunnel(source, tunnel), own, config, state).await
    }

    fn open_dataplane(&self, _: PathBuf, _: PathBuf) -> Result<Dataplane, KernelError> {
        let tables = OverlayTables::new(Box::new(self.kernels[self.host].clone()), RESTART_GRACE_PERIOD);
        Ok(Dataplane::new(tables, Box::new(self.names.clone()), Box::new(self.mesh.clone())))
    }

    fn watch_overlays(&self) -> io::Result<Notifications> {
        Ok(self.kernels[self.host].watch())
    }

    fn watch_names(&self) -> Arc<Notify> {
        Arc::clone(&self.names.changed)
    }

    fn probe_sockets(&self) -> Arc<dyn ProbeSockets> {
        Arc::new(Sockets { host: self.host, lan: self.lan.clone(), kernels: self.kernels.clone() })
    }
}
