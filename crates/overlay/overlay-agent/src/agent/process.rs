//! The state that the agent keeps for the whole life of its process.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent_protocol::{AdmitRequest, Request, Vni};
use system::log;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::machine::Machine;
use super::signals::Signals;
use super::underlay::ProvenUnderlay;
use crate::api::metrics;
use crate::api::socket::{PendingRequest, Server};
use crate::config::Config;
use crate::kernel::TunnelAddresses;
use crate::monitoring::{HostLog, Services};
use crate::probe::examine;

/// The state that survives when the agent restarts its main loop after a change of the host's address.
pub(super) struct Process {
    pub(super) machine: Box<dyn Machine>,
    config_path: PathBuf,
    /// The file that lists the containers for which `cnm drain` was run.
    pub(super) drained_path: PathBuf,
    pub(super) config: Config,
    pub(super) signals: Signals,
    pub(super) server: Server,
    /// The `Admit` requests whose response must wait for gossip from other hosts, each with its time of arrival.
    pub(super) waiting_requests: Vec<(PendingRequest, Instant)>,
    /// The overlay plugin's latest `Admit` request for each network with the option `ingress`.
    ///
    /// The agent finds the networks whose containers were connected before its first start through this map, because
    /// the kernel does not show which networks have `ingress`.
    pub(super) ingress_requests: BTreeMap<Vni, AdmitRequest>,
    /// The requests whose pings and port tests are still running.
    pub(super) examinations: JoinSet<(PendingRequest, examine::Results)>,
    /// Notified when names of this host's containers have changed.
    pub(super) names_changed: Arc<Notify>,
    /// The host's previous IP address, and the time of the change. `cnm overlay` warns about a recent change.
    pub(super) previous_address: Option<(IpAddr, Instant)>,
    /// The original source address of each VXLAN device whose source address the agent has changed.
    pub(super) tunnel_addresses: TunnelAddresses,
    /// The underlay on which the agent has last reached its cluster.
    pub(super) underlay: Option<ProvenUnderlay>,
    /// When the user has last run `cnm cluster join`.
    pub(super) join_requested: Option<Instant>,
    /// The file that exists while edits of allow-lists are pending ([`model::PENDING_LISTS_FILE`]).
    pub(super) pending_lists_path: PathBuf,
    pub(super) services: Services,
    pub(super) host_log: HostLog,
}

impl Process {
    pub(super) async fn start(
        machine: Box<dyn Machine>,
        config_path: &Path,
        socket: &Path,
        signals: Signals,
    ) -> anyhow::Result<Self> {
        let config = Config::read(config_path)?;
        let server = Server::open(socket)?;
        if let Some(address) = config.metrics {
            metrics::serve(address, server.client())?;
        }

        // Tell systemd that the agent is ready, because the socket already queues requests. The host may not have an IP
        // address yet, but waiting for one could delay the boot for a long time.
        system::notify::ready()
            .unwrap_or_else(|error| log::warn(format!("cannot notify the service manager: {error}")));

        Ok(Self {
            names_changed: machine.watch_names(),
            machine,
            config_path: config_path.to_owned(),
            drained_path: socket.with_extension("drained"),
            config,
            signals,
            server,
            waiting_requests: Vec::new(),
            ingress_requests: BTreeMap::new(),
            examinations: JoinSet::new(),
            previous_address: None,
            tunnel_addresses: TunnelAddresses::default(),
            underlay: None,
            join_requested: None,
            pending_lists_path: socket.with_extension("lists"),
            services: Services::default(),
            host_log: HostLog::default(),
        })
    }

    /// Returns `address` if the agent may use it. See [`ProvenUnderlay::check_replacement`].
    pub(super) fn check_address(&self, address: IpAddr) -> anyhow::Result<IpAddr> {
        if let Some(proven) = &self.underlay {
            proven.check_replacement(self.machine.underlay_of(address).as_ref(), &self.config)?;
        }
        Ok(address)
    }

    pub(super) fn remember_ingress_request(&mut self, request: &Request) {
        if let Request::Admit(request) = request
            && request.ingress
        {
            self.ingress_requests.insert(request.vni, request.clone());
        }
    }

    /// Reloads the configuration file. If the file is unusable, keeps the old configuration and returns `false`.
    pub(super) fn reload(&mut self) -> bool {
        match Config::read(&self.config_path) {
            Ok(config) => {
                log::info("the configuration was read again");
                self.config = config;
                true
            }
            Err(error) => {
                log::warn(format!(
                    "cannot reload the configuration, so the old configuration is still used: {error:#}"
                ));
                false
            }
        }
    }
}
