//! What the agent keeps when the address of its host changes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent_protocol::{Check, Request, Vni};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::machine::Machine;
use crate::config::Config;
use crate::kernel::TunnelAddresses;
use crate::metrics;
use crate::probe::examine;
use crate::signals::Signals;
use crate::socket::{PendingRequest, Server};

/// The configuration of the process, and its inputs that do not depend on an address.
pub(super) struct Process {
    pub(super) machine: Box<dyn Machine>,
    config_path: PathBuf,
    /// The file with the containers that `cnm drain` has taken out.
    pub(super) drained_path: PathBuf,
    pub(super) config: Config,
    pub(super) signals: Signals,
    pub(super) server: Server,
    /// The requests that wait for other hosts, and since when.
    pub(super) waiting: Vec<(PendingRequest, Instant)>,
    /// The requests about networks with `ingress`, until the agent knows its host and the others. If ADD has run before
    /// the agent's first start, only a CHECK or STATUS reports `ingress`.
    pub(super) ingress_checks: BTreeMap<Vni, Check>,
    /// The requests of the status that wait for their probes.
    pub(super) examinations: JoinSet<(PendingRequest, examine::Results)>,
    /// Notified when names of this host's containers have changed.
    pub(super) names_changed: Arc<Notify>,
    /// The address that this host had before, and when it changed.
    pub(super) previous_address: Option<(IpAddr, Instant)>,
    pub(super) tunnel_addresses: TunnelAddresses,
}

impl Process {
    /// Reads the configuration, and opens the socket and the port of the metrics.
    pub(super) async fn start(
        machine: Box<dyn Machine>,
        config_path: &Path,
        socket: &Path,
        signals: Signals,
    ) -> anyhow::Result<Self> {
        let config = Config::read(config_path)?;
        let server = Server::open(socket)?;
        if let Some(address) = config.metrics {
            metrics::serve(address, server.client()).await?;
        }

        // Requests wait in the socket from here on. An address may come much later, and must not delay the boot.
        system::notify::ready().unwrap_or_else(|error| warn!("cannot notify the service manager: {error}"));

        let config_path = config_path.to_owned();
        let names_changed = machine.watch_names();
        let drained_path = socket.with_extension("drained");
        Ok(Self {
            machine,
            config_path,
            drained_path,
            config,
            signals,
            server,
            waiting: Vec::new(),
            ingress_checks: BTreeMap::new(),
            examinations: JoinSet::new(),
            names_changed,
            previous_address: None,
            tunnel_addresses: TunnelAddresses::default(),
        })
    }

    /// Adds a request to [`Process::ingress_checks`], if it is one of those.
    pub(super) fn note_ingress(&mut self, request: &Request) {
        if let Request::Check(check) = request
            && check.ingress
        {
            self.ingress_checks.insert(check.vni, check.clone());
        }
    }

    /// Reads the configuration file again, and returns whether it is valid. If not, the old configuration stays.
    pub(super) fn reload(&mut self) -> bool {
        match Config::read(&self.config_path) {
            Ok(config) => {
                info!("the configuration was read again");
                self.config = config;
                true
            }
            Err(error) => {
                warn!("the old configuration is still used: {error:#}");
                false
            }
        }
    }
}
