//! The agent's main loop: reacts to netlink notifications, gossip, requests, signals and timers, and keeps the kernel
//! in sync with the cluster.
//!
//! Each event yields a `Work` value, which `perform` then carries out.

mod requests;
mod tunnels;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use agent_protocol::{AdmitRequest, HostSubnets, Request};
use anyhow::Context;
use system::log;
use tokio::time::Instant;

use super::dataplane::{Dataplane, UpdateScope};
use super::encryption::Encryption;
use super::liveness::{Liveness, PingResult};
use super::process::Process;
use super::signals::Signal;
use super::state::StateDirectory;
use crate::api::socket::PendingRequest;
use crate::clock::ticks;
use crate::cluster::{Changes, Cluster, PendingEdits};
use crate::networks::{EndpointChanges, Vni};
use crate::notifications::{Notifications, Received};
use crate::probe::paths::Paths;
use crate::probe::port_test;
use crate::probe::sockets::ProbeSockets;
use crate::problem::Problem;

/// How often the kernel's FDB and neighbour entries are checked and repaired, even if no change was reported.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// How often the agent updates the WireGuard peers and the round-trip times to other hosts.
const TUNNEL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the agent looks for missing heartbeats, and for changes of the firewall.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the agent checks whether this host's containers listen on their ingress ports.
const PORT_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long `cnm overlay` reports that the address of this host has changed.
const ADDRESS_NOTICE: Duration = Duration::from_secs(600);

/// How long after `cnm cluster join` this host may take to learn that it was removed, and still join again.
const JOIN_TIME: Duration = Duration::from_secs(20);

/// How long this host may take to apply another host's edit of an allow-list, before that is reported.
const APPLY_TIME: Duration = Duration::from_secs(10);

/// Why the main loop has ended.
pub(super) enum Exit {
    /// The agent has received SIGTERM.
    Terminated,
    /// The IP address at which the other hosts reach this host has changed.
    AddressChanged,
    /// This host has turned out to be behind NAT, so other hosts cannot reach it directly.
    BehindNat,
    /// The user has let this removed host join the cluster again.
    Rejoin,
}

/// What the main loop must do after an event.
enum Work {
    Nothing,
    /// Advertise the published ports of this host's containers.
    LocalPorts,
    /// Advertise the changes of this host's containers to the cluster, after a netlink notification or after a change
    /// of the containers' DNS names.
    LocalEndpoints(Received),
    /// Update the FDB entries, neighbour entries and DNS names for the containers that have changed on other hosts.
    RemoteEndpoints(EndpointChanges),
    /// Read all containers of this host again. Update the FDB entries, neighbour entries and DNS names for all
    /// containers of other hosts.
    Everything,
    Exit(Exit),
}

/// The state of the main loop. It is created anew whenever the host's address changes.
pub(super) struct Agent<'a> {
    process: &'a mut Process,
    state: &'a mut StateDirectory,
    cluster: Cluster,
    dataplane: Dataplane,
    notifications: Notifications,
    encryption: Encryption,
    probe_sockets: Arc<dyn ProbeSockets>,
    liveness: Liveness,
    paths: Paths,
    /// The overlay settings that the plugin `vxlan-overlay` has sent in its latest STATUS or CHECK. The agent needs
    /// them to reserve this host's address ranges during `cnm network create`, so that the first container's ADD need
    /// not wait for the reservation.
    ///
    /// `cnm network create` first calls the plugin's STATUS, which fills this field. The command then sends
    /// [`Request::Define`], and the agent reserves the ranges.
    ///
    /// The field is reset to `None` by a request that leaves nothing to reserve in advance:
    ///
    /// - A request from ADD, because ADD reserves the ranges itself.
    /// - A request for a network whose configuration fixes the ranges, as `--ip-range` does.
    last_status_request: Option<AdmitRequest>,
    /// The current problems that have been logged, so that each is logged only once.
    logged_problems: BTreeSet<Problem>,
    /// The pending edits of allow-lists when they were last announced on this host, and the time of that.
    pending_lists: Option<(PendingEdits, Instant)>,
    /// Whether a container or a host has changed since the services were last counted.
    are_services_outdated: bool,
}

impl<'a> Agent<'a> {
    /// Joins the cluster with the given `address`, and subscribes to the kernel's notifications. If `is_behind_nat` is
    /// true, the agent advertises this host's WireGuard address instead.
    pub(super) async fn start(
        process: &'a mut Process,
        state: &'a mut StateDirectory,
        address: SocketAddr,
        is_behind_nat: bool,
    ) -> anyhow::Result<Self> {
        let machine = &process.machine;
        let saved = state.persistent_state();
        let encryption = machine.open_encryption(&process.config, saved.id, address, is_behind_nat);
        let cluster = machine.start_cluster(&process.config, encryption.addresses, saved).await?;
        let probe_sockets = machine.probe_sockets();
        tokio::spawn(port_test::serve(probe_sockets.clone(), cluster.members().socket.port_tests()));
        Ok(Self {
            cluster,
            dataplane: machine.open_dataplane(process.drained_path.clone(), state.path_of("servers.json"))?,
            notifications: machine.watch_overlays().context("cannot receive notifications from the kernel")?,
            process,
            state,
            encryption,
            probe_sockets,
            liveness: Liveness::default(),
            paths: Paths::default(),
            last_status_request: None,
            logged_problems: BTreeSet::new(),
            pending_lists: None,
            are_services_outdated: true,
        })
    }

    /// Runs until SIGTERM, or until this host must advertise another address.
    pub(super) async fn run(mut self) -> anyhow::Result<Exit> {
        let mut repair = ticks(REPAIR_INTERVAL);
        let mut tunnels = ticks(TUNNEL_INTERVAL);
        let mut poll = ticks(POLL_INTERVAL);
        let mut port_probes = ticks(PORT_PROBE_INTERVAL);
        loop {
            let work = tokio::select! {
                received = self.notifications.changed() => {
                    Work::LocalEndpoints(received.context("cannot receive notifications from the kernel")?)
                }
                () = self.process.names_changed.notified() => Work::LocalEndpoints(self.notifications.take()),
                changed = self.dataplane.ingress.changed() => {
                    changed.context("cannot watch for changes of published ports")?;
                    Work::LocalPorts
                }
                changes = self.cluster.changed() => match changes {
                    Changes::Endpoints(changes) => Work::RemoteEndpoints(changes),
                    Changes::All => Work::Everything,
                },
                _ = repair.tick() => self.on_repair_tick()?,
                _ = tunnels.tick() => self.on_tunnel_tick()?,
                _ = poll.tick() => self.on_poll_tick().await,
                _ = port_probes.tick() => if self.dataplane.ingress.probe() { Work::LocalPorts } else { Work::Nothing },
                Some(result) = self.liveness.next() => self.on_ping_result(&result),
                true = self.paths.changed() => self.on_path_measured(),
                request = self.process.server.next() => self.on_request(request).await,
                Some(Ok((request, results))) = self.process.examinations.join_next() => {
                    self.respond_after_probes(request, results);
                    Work::Nothing
                }
                signal = self.process.signals.next() => self.on_signal(signal),
            };

            if let Some(exit) = self.perform(work).await? {
                self.save_state();
                return Ok(exit);
            }
        }
    }

    /// Does the periodic repair: saves the agent's state, and requests a full update. If a VXLAN device's source
    /// address has disappeared from this host, also gives the device another address.
    fn on_repair_tick(&mut self) -> anyhow::Result<Work> {
        self.save_state();
        self.remember_underlay();
        self.update_tunnel_addresses()?;
        Ok(Work::Everything)
    }

    /// Updates the tunnels, the services and the round-trip times to other hosts. If a round-trip time has changed,
    /// returns `Work::Everything`, which rewrites the DNS server's files with the new time.
    fn on_tunnel_tick(&mut self) -> anyhow::Result<Work> {
        self.encryption.update(&mut self.cluster, &self.process.config);
        // Save a newly seen host at once, so that the agent still knows it after a crash. `cnm network rm` needs all
        // known hosts: it lists the unreachable ones, because the network may still exist on them.
        if self.cluster.members().known.hosts.len() > self.state.saved.hosts.len() {
            self.save_state();
        }
        if self.process.underlay.as_ref().is_none_or(|proven| proven.underlay.address.addr() != self.own_ip()) {
            self.remember_underlay();
        }
        if self.has_stray_tunnel() {
            self.update_tunnel_addresses()?;
        }

        self.process.host_log.update(self.cluster.members());
        self.update_services();

        let has_changed = self.dataplane.round_trips.update(self.paths.round_trips());
        Ok(if has_changed { Work::Everything } else { Work::Nothing })
    }

    fn update_services(&mut self) {
        if std::mem::take(&mut self.are_services_outdated) {
            self.process.services.update(self.cluster.members(), &self.dataplane.local);
        }
    }

    /// Saves the pending edits of allow-lists, and lets the watcher and systemd know of them through a file.
    fn announce_pending_lists(&mut self) {
        let pending = self.cluster.pending_list_edits();
        if self.pending_lists.as_ref().is_some_and(|(announced, _)| *announced == pending) {
            return;
        }
        self.state.save_cluster(&self.cluster);

        let path = &self.process.pending_lists_path;
        let written = if pending.is_empty() { system::file::remove(path).map(drop) } else { std::fs::write(path, "") };
        if let Err(error) = written {
            log::warn(format!("cannot update {}: {error}", path.display()));
        }
        self.pending_lists = Some((pending, Instant::now()));
    }

    /// Does the frequent checks.
    async fn on_poll_tick(&mut self) -> Work {
        if self.cluster.needs_wireguard_address() {
            log::info("this host is behind NAT: the others reach it through WireGuard");
            return Work::Exit(Exit::BehindNat);
        }

        let is_joining = self.process.join_requested.is_some_and(|time| time.elapsed() < JOIN_TIME);
        if is_joining && self.cluster.members().is_removed() {
            log::info("this host joins the cluster again");
            self.cluster.demote_claims();
            self.state.save_claims(&self.cluster);
            return Work::Exit(Exit::Rejoin);
        }

        self.announce_pending_lists();
        self.liveness.ping_late_hosts(self.cluster.members(), &self.paths, &self.probe_sockets);
        self.paths.measure_due(&self.probe_sockets);
        self.dataplane.restore_firewall(&self.cluster);
        self.respond_to_waiting().await;
        if self.claim_existing_ingress_networks() { Work::Everything } else { Work::Nothing }
    }

    /// Handles the result of pinging a host whose heartbeats are missing. If the host is down, forgets its containers.
    /// Established ingress connections to those containers are kept, because the host may return soon.
    fn on_ping_result(&mut self, result: &PingResult) -> Work {
        if !result.finds_host_down(self.cluster.members()) {
            return Work::Nothing;
        }
        self.dataplane.keep_connections(result.host, &self.cluster);
        self.cluster.forget(result.host);
        self.state.save_cluster(&self.cluster);
        Work::Everything
    }

    fn on_path_measured(&mut self) -> Work {
        self.log_problems();
        Work::Nothing
    }

    async fn on_request(&mut self, request: PendingRequest) -> Work {
        let changes_readiness =
            matches!(request.request, Request::Drain { .. } | Request::Undrain { .. } | Request::Health { .. });
        self.process.remember_ingress_request(&request.request);

        // The response to `Admit` names this host's gateway address, which is the current address of the overlay's
        // bridge. But this host may have lost that address's range to another host. It may then keep the address only
        // while the bridge exists.
        //
        // The last container's DEL may just have deleted the bridge, and the agent may not have seen the notification
        // yet. So queue the request, and read the kernel first. `update` then answers the request.
        if let Request::Admit(admit) = &request.request
            && self.has_gateway_outside_host_subnets(admit.vni)
        {
            self.process.waiting_requests.push((request, Instant::now()));
            return Work::Everything;
        }

        self.respond(request, Instant::now()).await;
        if changes_readiness { Work::LocalEndpoints(self.notifications.take()) } else { Work::Nothing }
    }

    /// Whether this host's gateway address in a network lies outside the ranges that this host has reserved. That
    /// happens if another host reserved the same range during a network partition, and has kept it.
    fn has_gateway_outside_host_subnets(&self, vni: Vni) -> bool {
        let Some(HostSubnets { subnets, gateways, .. }) = self.cluster.host_subnets(vni) else { return false };
        gateways.iter().any(|gateway| !subnets.iter().any(|subnet| subnet.contains(gateway)))
    }

    fn on_signal(&mut self, signal: Signal) -> Work {
        if signal == Signal::Terminate {
            return Work::Exit(Exit::Terminated);
        }
        if self.process.reload() {
            self.cluster.reload(&self.process.config);
            self.encryption.update(&mut self.cluster, &self.process.config);
        }
        self.save_state();
        Work::Everything
    }

    fn save_state(&mut self) {
        self.state.save_cluster(&self.cluster);
        // Also write the state files that are missing, for example after a failed write.
        self.state.retry();
    }

    /// Does the work that an event needs. Returns `Some` if the main loop must end.
    async fn perform(&mut self, work: Work) -> anyhow::Result<Option<Exit>> {
        self.are_services_outdated |= !matches!(work, Work::Nothing);
        match work {
            Work::Nothing => {}
            Work::LocalPorts => self.dataplane.update_ports(&mut self.cluster).await?,
            Work::RemoteEndpoints(changes) => self.dataplane.write_changed(&changes, &self.cluster)?,
            Work::LocalEndpoints(received) => return self.update(UpdateScope::Notified(&received)).await,
            Work::Everything => return self.update(UpdateScope::Full).await,
            Work::Exit(exit) => return Ok(Some(exit)),
        }
        Ok(None)
    }

    /// Reads this host's networks, and updates everything that depends on them. Returns `Some` if the main loop must
    /// end.
    async fn update(&mut self, scope: UpdateScope<'_>) -> anyhow::Result<Option<Exit>> {
        let address = self.own_ip();
        let seeds = self.cluster.members().seed_addresses();
        if let Some(new_address) = self.process.machine.find_changed_address(&self.process.config, address, &seeds)
            && self.process.check_address(new_address).is_ok()
        {
            log::info(format!("the address of this host has changed from {address} to {new_address}"));
            return Ok(Some(Exit::AddressChanged));
        }

        self.dataplane.update(scope, &mut self.cluster).await?;

        // Release this host's address ranges in the networks that the user has removed. The agent recognises these
        // networks by their missing state files, which `cnm network rm` deletes. If a removed network still exists in
        // the kernel, keep its ranges.
        for vni in self.state.take_removed_networks() {
            if !self.dataplane.local.contains_key(&vni) {
                self.cluster.release(vni);
            }
        }
        self.state.save_claims(&self.cluster);

        self.dataplane.write_ingress(&self.cluster);
        self.respond_to_waiting().await;
        self.paths.update(&self.dataplane.local, &self.cluster, &self.dataplane.kernel);
        self.log_problems();
        Ok(None)
    }

    fn problems(&self) -> Vec<Problem> {
        // Every other problem would be a consequence of these.
        if let Some(problem) = self.cluster.removal_problem().or_else(|| self.lost_address_problem()) {
            return vec![problem];
        }

        let mut problems = self.cluster.problems();
        problems.extend(self.clear_text_problems());
        if let Some((pending, _)) = self.pending_lists.as_ref().filter(|(_, time)| time.elapsed() >= APPLY_TIME) {
            for network in pending.keys() {
                let msg =
                    format!("network {network}: this host has not applied another host's change of an allow-list");
                problems.push(Problem::error(msg, "run `cnm repair`"));
            }
        }
        problems.extend(self.paths.problems(&self.dataplane.local, self.cluster.members()));
        problems.extend(self.dataplane.ingress.problems());
        problems.extend(self.state.problem());
        problems.extend(self.tunnel_address_problems());

        for failure in self.dataplane.failures.iter().chain(&self.encryption.error) {
            problems.push(Problem::error(failure, "the agent tries again every ten seconds"));
        }
        if let Some((previous, _)) = self.process.previous_address.filter(|(_, time)| time.elapsed() < ADDRESS_NOTICE) {
            let address = self.own_ip();
            let advice = "the agent uses the new address; on each host, replace the old address under `seeds` in \
                          /etc/overlay-agent.toml. This notice disappears after ten minutes";
            let msg = format!("the address of this host has changed from {previous} to {address}");
            problems.push(Problem::warning(msg, advice));
        }
        problems
    }

    fn log_problems(&mut self) {
        let problems = BTreeSet::from_iter(self.problems());
        for problem in problems.difference(&self.logged_problems) {
            log::warn(format!("{}; {}", problem.msg, problem.details));
        }
        self.logged_problems = problems;
    }
}
