//! The agent's main loop: tells the other hosts about this host's containers, and writes theirs to the kernel.

mod ports;
mod requests;
mod silent_hosts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use model::{FIREWALL_LAYOUT, Mac};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::cluster::{Changes, Cluster, Problem, ticks};
use crate::config::Config;
use crate::encryption::Encryption;
use crate::ingress::{self, Ingress};
use crate::kernel::{OverlayTables, Update, watch_overlays};
use crate::metrics;
use crate::names;
use crate::networks::{LocalNetwork, RemoteEndpoint, Vni};
use crate::notifications::{Notifications, Received};
use crate::own_address;
use crate::paths::Paths;
use crate::signals::{Asked, Signals};
use crate::socket::{PendingRequest, Request, Response, Server};
use crate::state::StateFolder;
use crate::status::Status;

/// How long the kernel keeps what an earlier agent process wrote about a host that this process has not heard yet. The host
/// may still run, and only be unable to reach a seed.
pub(crate) const STALE_TIME: Duration = Duration::from_secs(60);
/// How often the kernel's tables are checked without a notification of a change.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// How often the WireGuard device and its peers are compared with the cluster.
const TUNNEL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the agent looks for silent hosts, and for changes of the firewall.
const SILENCE_INTERVAL: Duration = Duration::from_millis(100);
/// How long `cnm overlay` tells that the address of this host has changed.
const ADDRESS_NOTICE: Duration = Duration::from_secs(600);
/// How many connections must have another source address than that of the agent, until it uses another one.
const MAX_UPLINK_ATTEMPTS: usize = 32;
/// Pause between two attempts to find the address of this host.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the agent until SIGTERM. The entries in the kernel stay, so the containers remain connected.
///
/// It reads the configuration in `path`, and listens on `socket` for the plugin and `cnm overlay`. `state` is the folder for what must
/// survive a restart. If the address of this host changes, everything except the socket starts again.
///
/// # Errors
/// When the configuration is not valid, another agent runs on this host, or the agent may not change the network.
pub async fn run(path: &Path, socket: &Path, state: &Path, mut signals: Signals) -> anyhow::Result<()> {
    let mut config = Config::read(path)?;
    let mut server = Server::open(socket)?;
    if let Some(address) = config.metrics {
        metrics::serve(address, server.client()).await?;
    }
    let names = names::watch_files();
    let mut earlier_address = None;
    let mut is_behind_nat = false;
    let mut waiting = Vec::new();
    loop {
        let address = match wait_for_address(&config, &mut server, &mut signals).await {
            Ok(address) => address,
            Err(Asked::End) => return Ok(()),
            Err(Asked::Reload) => {
                config = read_again(path).unwrap_or(config);
                continue;
            }
        };
        let host = (address, is_behind_nat);
        let mut agent = Agent::start(path, &config, host, state, &mut server, names.clone()).await?;
        agent.earlier_address = earlier_address;
        agent.waiting = waiting;
        match agent.run(&mut signals).await? {
            Ended::Terminated => return Ok(()),
            Ended::BehindNat => is_behind_nat = true,
            Ended::AddressChanged => {
                earlier_address = Some((address.ip(), Instant::now()));
                is_behind_nat = false;
            }
        }
        (config, waiting) = (agent.config, agent.waiting);
    }
}

/// Waits until this host has an address by which the others can reach it. Until then, `cnm overlay` says what is missing.
async fn wait_for_address(config: &Config, server: &mut Server, signals: &mut Signals) -> Result<SocketAddr, Asked> {
    let mut reported = String::new();
    loop {
        let found = tokio::select! {
            found = own_address::find(config) => found,
            asked = signals.next() => return Err(asked),
        };
        let msg = match found {
            Ok(address) => return Ok(SocketAddr::new(address, config.port)),
            Err(error) => format!("{error:#}"),
        };
        if msg != reported {
            warn!("{msg}; waiting for it");
        }
        let pause = tokio::time::sleep(ADDRESS_INTERVAL);
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                request = server.next() => respond_without_network(request, &msg),
                asked = signals.next() => return Err(asked),
            }
        }
        reported = msg;
    }
}

/// Responds while this host has no address. Without a response, ADD uses what the agent has saved.
fn respond_without_network(pending: PendingRequest, msg: &str) {
    if pending.request == (Request::Status {}) {
        let details = "the agent waits for it, and needs no restart".into();
        let problems = vec![Problem { vni: None, host: None, msg: msg.to_owned(), details }];
        pending.respond(Response::Status(Status { firewall_layout: FIREWALL_LAYOUT, problems, ..Status::default() }));
    }
}

/// Reads the configuration file again. Returns `None` if it is not valid.
fn read_again(path: &Path) -> Option<Config> {
    match Config::read(path) {
        Ok(config) => {
            info!("the configuration was read again");
            Some(config)
        }
        Err(error) => {
            warn!("the old configuration is still used: {error:#}");
            None
        }
    }
}

/// Why an agent has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ended {
    /// By SIGTERM.
    Terminated,
    /// The other hosts reach this one by another address now.
    AddressChanged,
    /// The other hosts reach this one only through its tunnels.
    BehindNat,
}

/// The agent of this host, as long as the host has one address.
struct Agent<'a> {
    path: PathBuf,
    config: Config,
    cluster: Cluster,
    kernel: OverlayTables,
    notifications: Notifications,
    /// Notified when names of this host's containers have changed.
    names: Arc<Notify>,
    server: &'a mut Server,
    state: StateFolder,
    encryption: Encryption,
    /// The address that this host had before, and when it changed.
    earlier_address: Option<(IpAddr, Instant)>,
    /// The requests that wait for other hosts, and since when.
    waiting: Vec<(PendingRequest, Instant)>,
    /// This host's networks, as the cluster knows them.
    local: BTreeMap<Vni, LocalNetwork>,
    /// The changes that failed since all was last compared, one sentence each.
    failed: BTreeSet<String>,
    paths: Paths,
    ingress: Ingress,
    /// Whether the ports of overlays are not written yet, because not all hosts have answered after the start.
    ingress_outdated: bool,
    /// The problems that are in the log.
    logged: BTreeSet<Problem>,
    /// The running pings of hosts whose agents are silent. Each returns the host, and whether it has answered.
    pings: JoinSet<(SocketAddr, bool)>,
    /// The hosts to which `pings` are sent.
    pinged: BTreeSet<SocketAddr>,
}

impl<'a> Agent<'a> {
    async fn start(
        path: &Path,
        config: &Config,
        (outside, is_behind_nat): (SocketAddr, bool),
        state: &Path,
        server: &'a mut Server,
        names: Arc<Notify>,
    ) -> anyhow::Result<Self> {
        let (state, memory) = StateFolder::open(state)?;
        let encryption = Encryption::open(config, memory.id, outside, is_behind_nat);
        Ok(Self {
            path: path.to_owned(),
            config: config.clone(),
            cluster: Cluster::start(config, encryption.addresses, memory).await?,
            kernel: OverlayTables::open(STALE_TIME)?,
            notifications: watch_overlays().context("receive notifications of the kernel")?,
            names,
            server,
            state,
            encryption,
            earlier_address: None,
            waiting: Vec::new(),
            local: BTreeMap::new(),
            failed: BTreeSet::new(),
            paths: Paths::default(),
            ingress: Ingress::open()?,
            ingress_outdated: false,
            logged: BTreeSet::new(),
            pings: JoinSet::new(),
            pinged: BTreeSet::new(),
        })
    }

    /// Runs until SIGTERM, or until this host has another address.
    async fn run(&mut self, signals: &mut Signals) -> anyhow::Result<Ended> {
        let (mut repair, mut silence) = (ticks(REPAIR_INTERVAL), ticks(SILENCE_INTERVAL));
        let mut connect = ticks(TUNNEL_INTERVAL);
        loop {
            // What the kernel has told, if only containers of this host may have changed.
            let mut received = None;
            tokio::select! {
                changed = self.notifications.changed() => {
                    received = Some(changed.context("receive notifications of the kernel")?);
                }
                () = self.names.notified() => received = Some(self.notifications.take()),
                changed = self.ingress.changed() => {
                    changed.context("receive changes of published ports")?;
                    self.update_ports().await?;
                    continue;
                }
                () = self.cluster.changed() => if let Changes::Endpoints(earlier) = self.cluster.take_changes() {
                    self.update_endpoints(&earlier)?;
                    continue;
                },
                _ = repair.tick() => {
                    self.save_hosts();
                    self.kernel.replace_lost_tunnel_addresses(self.cluster.address().ip())?;
                }
                _ = connect.tick() => {
                    self.encryption.update(&mut self.cluster, &self.config);
                    continue;
                }
                _ = silence.tick() => {
                    if self.cluster.needs_tunnel_address() {
                        info!("this host is behind NAT: the others reach it through WireGuard");
                        return Ok(Ended::BehindNat);
                    }
                    self.ping_silent_hosts();
                    self.failed.extend(self.kernel.restore_senders());
                    if self.ingress_outdated {
                        self.update_ingress();
                    }
                    self.respond_to_waiting().await;
                    continue;
                }
                Some(Ok((host, answered))) = self.pings.join_next() => if !self.handle_ping_result(host, answered) {
                    continue;
                },
                true = self.paths.measured() => {
                    self.log_problems();
                    continue;
                }
                request = self.server.next() => {
                    self.respond(request, Instant::now()).await;
                    continue;
                }
                asked = signals.next() => match asked {
                    Asked::Reload => self.reload(),
                    Asked::End => {
                        self.save_hosts();
                        return Ok(Ended::Terminated);
                    }
                },
            }
            if let Some(address) = self.find_new_address() {
                info!("the address of this host has changed from {} to {address}", self.cluster.address().ip());
                self.save_hosts();
                return Ok(Ended::AddressChanged);
            }
            self.update(received.as_ref()).await?;
        }
    }

    /// The address by which the other hosts reach this one, if it is not that which the agent uses: a VPN has come up, or the DHCP
    /// server has assigned another one.
    fn find_new_address(&self) -> Option<IpAddr> {
        if self.config.address.is_some() {
            return None;
        }
        let seeds = self.cluster.seed_addresses();
        if seeds.is_empty() && !self.config.seeds.is_empty() {
            // Their names are not resolved yet.
            return None;
        }
        let current = self.cluster.address().ip();
        let address = || own_address::source_address(&seeds);
        // With several uplinks, the kernel chooses one for each connection. So the address has changed only if none has it.
        let is_used = (0..MAX_UPLINK_ATTEMPTS).any(|_| address().is_none_or(|address| address == current));
        if is_used { None } else { address() }
    }

    /// Tells the other hosts what is new on this one. Also writes their containers to the kernel, unless `received` says that only
    /// containers of this host have changed.
    async fn update(&mut self, received: Option<&Received>) -> anyhow::Result<()> {
        let local = match received {
            Some(received) => self.kernel.update_local(received, self.cluster.remote())?,
            None => None,
        };
        let mut networks = match local {
            Some(networks) => networks,
            None => self.update_all()?,
        };
        let named = names::add_local(&mut networks);
        self.failed.extend(named.err().map(|error| error.to_string()));
        let bridge = |vni| self.kernel.bridge(vni);
        let ported = self.ingress.add_local(&self.cluster.ingress_networks(), &mut networks, bridge);
        self.failed.extend(ported.err().map(|error| error.to_string()));
        if networks != self.local {
            self.local = networks;
            self.cluster.publish(&self.local).await?;
        }
        for vni in self.state.removed_networks() {
            if !self.local.contains_key(&vni) {
                self.cluster.release(vni);
            }
        }
        self.failed.extend(self.state.save_claims(&self.cluster).err().map(|error| format!("{error:#}")));
        self.update_ingress();
        self.respond_to_waiting().await;
        self.paths.update(&self.local, self.cluster.remote(), self.cluster.hosts(), |vni| self.kernel.bridge(vni));
        self.log_problems();
        Ok(())
    }

    /// Compares the kernel and the names with the containers of the other hosts. Returns the networks of this host.
    fn update_all(&mut self) -> anyhow::Result<BTreeMap<Vni, LocalNetwork>> {
        self.cluster.take_changes();
        self.kernel.add_complete_hosts(self.cluster.complete_hosts());
        let Update { networks, problems } = self.kernel.update(self.cluster.remote())?;
        self.failed = problems.into_iter().collect();
        let keeps = |vtep| self.kernel.keeps_stale_entries(vtep);
        let written = names::write_remote(&networks, self.cluster.remote(), keeps);
        self.failed.extend(written.err().map(|error| error.to_string()));
        Ok(networks)
    }

    /// Writes changed containers of other hosts, and their names. With thousands of containers, a full update takes a hundred times as
    /// long.
    fn update_endpoints(&mut self, earlier: &BTreeMap<(Vni, Mac), Option<RemoteEndpoint>>) -> anyhow::Result<()> {
        let mut problems = self.kernel.update_endpoints(earlier, self.cluster.remote())?;
        let named = names::change_remote(&self.local, earlier, self.cluster.remote());
        problems.extend(named.err().map(|error| error.to_string()));
        for problem in problems {
            warn!("{problem}; the agent tries it again within ten seconds");
        }
        if ingress::is_concerned(&self.cluster.ingress_networks(), earlier, self.cluster.remote()) {
            self.update_ingress();
        }
        Ok(())
    }

    fn save_hosts(&mut self) {
        if let Err(error) = self.state.save_hosts(self.cluster.memory()) {
            warn!("{error:#}; after a restart, the agent does not know which hosts are down");
        }
    }

    /// What an administrator should correct.
    fn problems(&self) -> Vec<Problem> {
        let failed = self.failed.iter().chain(&self.encryption.error).map(|msg| Problem {
            vni: None,
            host: None,
            msg: msg.clone(),
            details: "the agent tries it again every ten seconds".into(),
        });
        let mut problems = self.cluster.problems();
        problems.extend(self.paths.problems(&self.local));
        problems.extend(self.ingress.problems().iter().cloned());
        problems.extend(failed);
        if let Some((earlier, _)) = self.earlier_address.filter(|(_, time)| time.elapsed() < ADDRESS_NOTICE) {
            let now = self.cluster.address().ip();
            problems.push(Problem {
                vni: None,
                host: None,
                msg: format!("the address of this host has changed from {earlier} to {now}"),
                details: "the agent uses the new one; if `seeds` of any host has the old one, correct it. This notice disappears \
                          after ten minutes"
                    .into(),
            });
        }
        problems
    }

    /// Writes new problems to the log.
    fn log_problems(&mut self) {
        let problems: BTreeSet<Problem> = self.problems().into_iter().collect();
        for problem in problems.difference(&self.logged) {
            warn!("{}; {}", problem.msg, problem.details);
        }
        self.logged = problems;
    }

    /// Reads the configuration file again. If it is not valid, the agent keeps the old configuration.
    fn reload(&mut self) {
        if let Some(config) = read_again(&self.path) {
            self.cluster.reload(&config);
            self.config = config;
            self.encryption.update(&mut self.cluster, &self.config);
        }
    }
}
