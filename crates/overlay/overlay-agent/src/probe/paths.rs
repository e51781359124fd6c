//! Measures the paths to the other hosts of each overlay: whether packets arrive, how fast, and how large they may be.
//!
//! This finds two kinds of fault that the agents' heartbeats do not reveal:
//!
//! - A router on the way drops or fragments large packets. Small packets still arrive, so the fault looks like a
//!   problem of the application.
//! - No VXLAN packets arrive, because the host's tunnel address is wrong or a firewall drops them.
//!
//! Checking a working path takes one ping to the other host's gateway. That ping travels inside the overlay, so it
//! needs only the VXLAN port, and no ICMP on the underlay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;
use model::Vxlan;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::fault::{Fault, needed_path_mtu};
use super::ping::{self, Pinger};
use super::sockets::{Destination, ProbeSockets};
use crate::cluster::{Cluster, Members};
use crate::kernel::OverlayTables;
use crate::networks::{LocalNetworks, Vni};
use crate::problem::Problem;

/// How often a path is measured. The time is random, so that the pings to hundreds of hosts are not sent at once.
const INTERVAL: Range<Duration> = Duration::from_secs(12)..Duration::from_secs(18);
/// The pause after a measurement that got no answer. It is short, because the host may have joined only a moment ago.
const FAILURE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the MTU is measured again, because the routes can change.
const MTU_INTERVAL: Duration = Duration::from_secs(600);
/// How often the MTU is measured again if it was too small for the network.
const SMALL_MTU_INTERVAL: Duration = Duration::from_secs(60);
/// How many measurements run at once. Each measurement has a raw socket, and the kernel searches all raw sockets for
/// each reply.
const MAX_RUNNING: usize = 64;
/// The round-trip time that is assumed for a path that has never answered. It is typical of a satellite link.
const UNKNOWN_ROUND_TRIP: Duration = Duration::from_millis(600);
/// A round trip that takes longer than this may have been delayed by a busy CPU. The ping is then repeated up to twice,
/// and the shortest time is used.
const SHORT_ROUND_TRIP: Duration = Duration::from_millis(1);
/// How many round-trip times of a path are kept.
const SAMPLES: usize = 4;

/// The path to another host in an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Path {
    /// The address of the other host's agent.
    agent: SocketAddr,
    vni: Vni,
    /// The other host's tunnel address.
    vtep: IpAddr,
    /// The path MTU that the overlay needs, in bytes.
    needed_mtu: usize,
    /// The other host's address in the overlay. `None` if the hosts cannot ping each other there.
    gateway: Option<Destination>,
}

/// A single ping that is answered only if a path's fault has ended.
pub(super) struct RecoveryPing {
    pub(super) path: Path,
    pub(super) destination: Destination,
    pub(super) size: usize,
}

/// What a measurement of a path includes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    RoundTrip,
    RoundTripAndMtu,
}

/// The result of measuring a path once.
#[derive(Debug, Clone, Copy, Default)]
struct Measurement {
    fault: Option<Fault>,
    round_trip: Option<Duration>,
    /// Whether the MTU was measured.
    has_mtu: bool,
}

/// The latest measurements of the path to another host, and when the next ones are due.
#[derive(Default)]
struct PathState {
    host: String,
    /// Whether the other host's heartbeats arrive. If they do not, the path is not measured.
    is_alive: bool,
    fault: Option<Fault>,
    /// Whether the previous measurement had the same fault.
    is_repeated: bool,
    round_trips: VecDeque<Duration>,
    /// When the next ping is due. `None` means at once.
    ping_due: Option<Instant>,
    /// When the next MTU measurement is due. `None` means together with the next ping.
    mtu_due: Option<Instant>,
}

/// Measures the paths to the other hosts.
#[derive(Default)]
pub(crate) struct Paths {
    paths: BTreeMap<Path, PathState>,
    running: JoinSet<(Path, Measurement)>,
    /// The paths of the `running` measurements.
    started: BTreeSet<Path>,
}

impl Paths {
    /// Updates the list of paths to match the cluster's hosts. Unchanged paths keep their measurements.
    pub(crate) fn update(&mut self, local: &LocalNetworks, cluster: &Cluster, kernel: &OverlayTables) {
        let mut previous = std::mem::take(&mut self.paths);
        let members = cluster.members();
        for (&vni, network) in local {
            let own_gateways: BTreeSet<IpAddr> = network.gateways().collect();
            for host in members.others() {
                let Some(announcement) = host.networks.get(&vni) else { continue };
                // Choose the address to ping. Prefer the other host's gateway. Set `gateway` to `None`, and ping the
                // tunnel address instead, in any of these cases:
                // - This host has no FDB entries for the other host.
                // - This host has no gateway address of the same IP family.
                // - Both hosts use the same gateway address.
                let has_fdb =
                    cluster.remote().get(&vni).is_some_and(|remote| remote.vteps.contains(&announcement.vtep));
                let gateway = announcement.gateways.first().copied().filter(|gateway| {
                    let has_family = own_gateways.iter().any(|address| address.is_ipv4() == gateway.is_ipv4());
                    has_fdb && has_family && !own_gateways.contains(gateway)
                });
                let gateway = gateway.zip(kernel.bridge(vni));
                let gateway = gateway.map(|(address, bridge)| Destination { address, bridge: Some(bridge) });

                let needed_mtu = needed_path_mtu(&network.definition, announcement.vtep);
                let path = Path { agent: host.address, vni, vtep: announcement.vtep, needed_mtu, gateway };
                let state = previous.remove(&path).unwrap_or_default();
                let is_alive = members.is_alive(host);
                self.paths.insert(path, PathState { host: host.announcement.name.clone(), is_alive, ..state });
            }
        }
    }

    /// Starts the measurements that are due, in the background. [`Paths::changed`] collects their results.
    pub(crate) fn measure_due(&mut self, sockets: &Arc<dyn ProbeSockets>) {
        let now = Instant::now();
        for (&path, state) in &self.paths {
            let is_due = state.is_alive && state.ping_due.is_none_or(|due| due <= now);
            if is_due && self.started.len() < MAX_RUNNING && self.started.insert(path) {
                let round_trip = state.round_trips.iter().copied().max().unwrap_or(UNKNOWN_ROUND_TRIP);
                let timeout = ping::extend_timeout(ping::TIMEOUT, round_trip);
                let is_mtu_due = state.mtu_due.is_none_or(|due| due <= now);
                let scope = if is_mtu_due { Scope::RoundTripAndMtu } else { Scope::RoundTrip };
                let sockets = sockets.clone();
                let measurement = async move { measure(&*sockets, path, timeout, scope).await };
                // The measurement fails without CAP_NET_RAW. Use an empty result then, which reports no fault.
                self.running.spawn(async move { (path, measurement.await.unwrap_or_default()) });
            }
        }
    }

    /// Waits until a path's fault has appeared, changed or disappeared, and returns `true`. Returns `false` when no
    /// measurement is running. Cancel safe.
    pub(crate) async fn changed(&mut self) -> bool {
        while let Some(Ok((path, measurement))) = self.running.join_next().await {
            self.started.remove(&path);
            let Some(state) = self.paths.get_mut(&path) else { continue };
            let before = state.confirmed_fault();
            state.add(measurement);
            if state.confirmed_fault() != before {
                return true;
            }
        }
        false
    }

    /// Returns a problem for each path that drops packets or has too small an MTU. Hosts without heartbeats are
    /// skipped, because they are reported as unreachable anyway.
    pub(crate) fn problems(&self, local: &LocalNetworks, members: &Members) -> Vec<Problem> {
        let paths = self.paths.iter().filter(|(path, _)| !members.is_unreachable(path.agent));
        let problems = paths.filter_map(|(path, state)| {
            let network = &local.get(&path.vni)?.definition;
            let fault = state.confirmed_fault()?.with_nat(network, members.seen_as(path.agent));
            Some(fault.problem(path.vni, network, &state.host, path.vtep))
        });
        problems.collect()
    }

    /// Returns a ping for each path whose fault is reported.
    pub(super) fn recovery_pings(&self) -> Vec<RecoveryPing> {
        let pings = self.paths.iter().filter_map(|(&path, state)| {
            let (destination, size) = match state.confirmed_fault()? {
                Fault::Mtu(_) => (path.vtep.into(), path.needed_mtu),
                Fault::Unreachable | Fault::VxlanIsDropped | Fault::BehindNat(_) => {
                    (path.gateway.unwrap_or(path.vtep.into()), ping::SMALLEST_SIZE)
                }
            };
            Some(RecoveryPing { path, destination, size })
        });
        pings.take(MAX_RUNNING).collect()
    }

    /// Forgets the fault of a path that has answered its [`RecoveryPing`], and makes a full measurement due.
    pub(super) fn clear_fault(&mut self, path: &Path) {
        if let Some(state) = self.paths.get_mut(path) {
            state.fault = None;
            state.ping_due = None;
            state.mtu_due = None;
        }
    }

    /// Returns the gateway addresses, in all overlays, of the host whose agent is at `agent`.
    pub(crate) fn gateways_of(&self, agent: SocketAddr) -> impl Iterator<Item = Destination> {
        self.paths.keys().filter(move |path| path.agent == agent).filter_map(|path| path.gateway)
    }

    /// Returns the longest recent round-trip time to any host. Zero if no time is known.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        self.paths.values().flat_map(|state| &state.round_trips).copied().max().unwrap_or_default()
    }

    /// Returns the longest recent round-trip time to the host whose agent is at `agent`. Zero if no time is known.
    pub(crate) fn longest_round_trip_to(&self, agent: SocketAddr) -> Duration {
        let paths = self.paths.iter().filter(|(path, _)| path.agent == agent);
        paths.flat_map(|(_, state)| &state.round_trips).copied().max().unwrap_or_default()
    }

    /// Returns the shortest recent round-trip time to each tunnel address.
    pub(crate) fn round_trips(&self) -> BTreeMap<IpAddr, Duration> {
        let times = self.paths.iter().flat_map(|(path, state)| state.round_trips.iter().map(|time| (path.vtep, *time)));
        times.into_grouping_map().min().into_iter().collect()
    }
}

impl PathState {
    /// Stores a measurement, and schedules the next measurement.
    fn add(&mut self, Measurement { fault, round_trip, has_mtu }: Measurement) {
        let now = Instant::now();
        let has_failed = matches!(fault, Some(Fault::Unreachable | Fault::VxlanIsDropped));
        self.ping_due = Some(now + if has_failed { FAILURE_INTERVAL } else { rand::random_range(INTERVAL) });
        if has_failed {
            self.mtu_due = None;
        } else if has_mtu {
            self.mtu_due = Some(now + if fault.is_some() { SMALL_MTU_INTERVAL } else { MTU_INTERVAL });
        }

        // Replace the stored fault, unless it may be an MTU fault and this measurement was only a small ping that found
        // no fault. A small ping says nothing about the MTU, so it must not clear an MTU fault.
        //
        // The stored fault can be an MTU fault only if `mtu_due` is set. `None` means that no MTU has been measured
        // since the path was created or last failed.
        if has_failed || has_mtu || self.mtu_due.is_none() {
            self.is_repeated = self.fault == fault;
            self.fault = fault;
        }

        self.round_trips.extend(round_trip);
        if self.round_trips.len() > SAMPLES {
            self.round_trips.pop_front();
        }
    }

    /// Returns the fault to report. An MTU that is too small is reported at once. Lost pings are reported only after
    /// two consecutive measurements have found the same fault.
    fn confirmed_fault(&self) -> Option<Fault> {
        self.fault.filter(|fault| self.is_repeated || matches!(fault, Fault::Mtu(_)))
    }
}

/// Measures a path by pings, inside the overlay if possible. `timeout` is per ping.
async fn measure(sockets: &dyn ProbeSockets, path: Path, timeout: Duration, scope: Scope) -> io::Result<Measurement> {
    let Path { agent, vtep, needed_mtu, gateway, .. } = path;
    let mut pinger = Pinger::open(sockets, gateway.unwrap_or(vtep.into()), timeout)?;
    let Some(mut round_trip) = pinger.echo(ping::SMALLEST_SIZE).await else {
        let fault = match gateway {
            // If a ping of the tunnel address is answered, the underlay works, and only VXLAN packets are dropped.
            Some(_) if Pinger::open(sockets, vtep.into(), timeout)?.echo(ping::SMALLEST_SIZE).await.is_some() => {
                Some(Fault::VxlanIsDropped)
            }
            // The ping to the other host's tunnel address got no answer. But that host's agent sends its heartbeats
            // from this very address, and they arrive. So the path works, and a firewall merely drops ICMP, which is
            // not a fault.
            None if vtep == agent.ip() => None,
            Some(_) | None => Some(Fault::Unreachable),
        };
        return Ok(Measurement { fault, ..Measurement::default() });
    };
    for _ in 0..2 {
        if round_trip > SHORT_ROUND_TRIP {
            round_trip = pinger.echo(ping::SMALLEST_SIZE).await.map_or(round_trip, |time| time.min(round_trip));
        }
    }

    let timeout = ping::extend_timeout(ping::TIMEOUT, round_trip);
    let mtu = if scope == Scope::RoundTripAndMtu { measure_mtu(sockets, path, timeout).await? } else { None };
    let fault = mtu.filter(|mtu| *mtu < needed_mtu).map(Fault::Mtu);
    Ok(Measurement { fault, round_trip: Some(round_trip), has_mtu: mtu.is_some() })
}

/// Measures the path MTU to a host's tunnel address. Returns `None` if the host does not answer.
async fn measure_mtu(sockets: &dyn ProbeSockets, path: Path, timeout: Duration) -> io::Result<Option<usize>> {
    let Path { vtep, needed_mtu, gateway, .. } = path;
    let underlay_mtu = Pinger::open(sockets, vtep.into(), timeout)?.path_mtu(needed_mtu).await;
    if underlay_mtu.is_some() {
        return Ok(underlay_mtu);
    }
    let Some(gateway) = gateway else { return Ok(None) };

    // Pings to the tunnel address get no answer, so measure inside the overlay instead. This finds a path that drops
    // large VXLAN packets. It misses a path that fragments them, because the pings then still arrive.
    let overhead = Vxlan::overhead(vtep) as usize;
    Ok(Pinger::open(sockets, gateway, timeout)?.path_mtu(needed_mtu - overhead).await.map(|mtu| mtu + overhead))
}
