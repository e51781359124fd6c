//! Connects an agent to its simulated host.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use model::KernelError;
use tokio::sync::Notify;

use super::address;
use super::kernel::Kernel;
use super::names::Names;
use super::sockets::Sockets;
use crate::agent::dataplane::Dataplane;
use crate::agent::encryption::Encryption;
use crate::agent::machine::Machine;
use crate::clock::RESTART_GRACE_PERIOD;
use crate::cluster::{Cluster, PersistentState};
use crate::config::Config;
use crate::host::{HostId, OwnAddresses};
use crate::ingress::RoutingMesh;
use crate::kernel::OverlayTables;
use crate::networks::{IngressNetworks, LocalNetworks, RemoteNetwork, RemoteNetworks, Vni};
use crate::notifications::Notifications;
use crate::probe::sockets::ProbeSockets;
use crate::problem::Problem;
use crate::transport::lan::Lan;

/// A simulated host, as its agent sees it.
pub(super) struct SimulatedMachine {
    /// The index of this host in `kernels`.
    pub(super) host: usize,
    pub(super) lan: Lan,
    /// The kernels of all hosts, because pings and port tests need the receiver's state.
    pub(super) kernels: Arc<[Kernel]>,
    pub(super) names: Names,
}

#[async_trait(?Send)]
impl Machine for SimulatedMachine {
    async fn find_address(&self, _: &Config) -> anyhow::Result<IpAddr> {
        Ok(address(self.host))
    }

    fn find_changed_address(&self, _: &Config, _: IpAddr, _: &[SocketAddr]) -> Option<IpAddr> {
        None
    }

    fn has_address(&self, ip: IpAddr) -> bool {
        ip == address(self.host)
    }

    fn open_encryption(&self, _: &Config, _: HostId, underlay: SocketAddr, _: bool) -> Encryption {
        Encryption::unavailable(underlay)
    }

    async fn start_cluster(
        &self,
        config: &Config,
        own: OwnAddresses,
        state: PersistentState,
    ) -> anyhow::Result<Cluster> {
        Cluster::start_on(self.lan.interface(own.underlay), own, config, state).await
    }

    fn open_dataplane(&self, _: PathBuf) -> Result<Dataplane, KernelError> {
        let tables = OverlayTables::new(Box::new(self.kernels[self.host].clone()), RESTART_GRACE_PERIOD);
        Ok(Dataplane::new(tables, Box::new(self.names.clone()), Box::new(NoPorts)))
    }

    fn watch_overlays(&self) -> io::Result<Notifications> {
        Ok(self.kernels[self.host].watch())
    }

    fn watch_names(&self) -> Arc<Notify> {
        Arc::default()
    }

    fn probe_sockets(&self) -> Arc<dyn ProbeSockets> {
        Arc::new(Sockets { host: self.host, lan: self.lan.clone(), kernels: self.kernels.clone() })
    }
}

/// The routing mesh of a host whose containers publish no ports.
struct NoPorts;

#[async_trait(?Send)]
impl RoutingMesh for NoPorts {
    fn watch(&mut self) -> Result<(), KernelError> {
        Ok(())
    }

    async fn changed(&mut self) -> io::Result<()> {
        std::future::pending().await
    }

    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    fn probe(&mut self) -> bool {
        false
    }

    fn drain(&mut self, _: &[String], _: &LocalNetworks, _: &OverlayTables) -> Result<BTreeSet<String>, KernelError> {
        Ok(BTreeSet::new())
    }

    fn add_local(
        &mut self,
        _: &IngressNetworks,
        _: &mut LocalNetworks,
        _: &RemoteNetworks,
        _: &OverlayTables,
    ) -> Result<(), KernelError> {
        Ok(())
    }

    fn write(
        &mut self,
        _: &IngressNetworks,
        _: &LocalNetworks,
        _: &RemoteNetworks,
        _: &OverlayTables,
    ) -> Result<(), KernelError> {
        Ok(())
    }

    fn begin_outage(&mut self, _: Vni, _: IpAddr, _: &RemoteNetwork) {}
}
