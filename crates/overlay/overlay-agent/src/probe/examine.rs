//! Probes the other hosts when a client such as `cnm overlay` asks for the agent's status, and adds the results to the
//! status report.
//!
//! Every host is pinged. The client can also ask for port tests. The paths with a known fault are then pinged, too,
//! because a user who has just corrected a fault must not be told that it is still there.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use agent_protocol::VXLAN_PORT;
use agent_protocol::status::{Status, TestedPort};
use tokio::task::JoinSet;

use super::fault::{Fault, needed_path_mtu};
use super::paths::{Path, Paths, RecoveryPing};
use super::ping::{self, Pinger};
use super::port_test::{self, Outcome, PortTarget};
use super::sockets::ProbeSockets;
use crate::cluster::Members;
use crate::networks::{LinkSettings, LocalNetworks, Vni};
use crate::problem::{Problem, host_problem};
use crate::transport::GossipSocket;

const PING_TIMEOUT: Duration = Duration::from_millis(500);

/// The UDP ports to test, on which other hosts receive VXLAN. Each port is listed with the networks that use it.
type Targets = BTreeMap<PortTarget, Vec<(Vni, LinkSettings)>>;

/// The pings and VXLAN port tests to run before the agent answers a client's request for its status.
pub(crate) struct Plan {
    /// This agent's gossip socket. Before a port test, a message through this socket asks the other host's agent to
    /// listen for the test packets.
    gossip: GossipSocket,
    hosts: Vec<IpAddr>,
    targets: Targets,
    recovery_pings: Vec<RecoveryPing>,
}

/// The results of running a [`Plan`]: the round-trip times of the pings, and the outcomes of the VXLAN port tests.
pub(crate) struct Results {
    round_trips: BTreeMap<IpAddr, Duration>,
    targets: Targets,
    /// The result of each port test, in the order of `targets`.
    ports: Vec<Outcome>,
    /// The paths whose fault has ended.
    recovered: Vec<Path>,
}

impl Plan {
    /// Plans a ping of each host.
    pub(crate) fn new(members: &Members) -> Self {
        let hosts = members.others().map(|host| host.address).chain(members.hosts_down().map(|host| host.address));
        Self::for_addresses(members, hosts.map(|agent| agent.ip()).collect())
    }

    /// Plans a ping of each of `hosts`.
    pub(crate) fn for_addresses(members: &Members, hosts: Vec<IpAddr>) -> Self {
        Self { gossip: members.socket.clone(), hosts, targets: Targets::new(), recovery_pings: Vec::new() }
    }

    /// Plans a test of each UDP port on which another host receives VXLAN for one of the `local` networks. Skips hosts
    /// whose agent is unreachable or outdated.
    pub(crate) fn add_port_tests(&mut self, members: &Members, local: &LocalNetworks) {
        let running = members.others().filter(|host| !members.is_unreachable(host.address));
        for host in running.filter(|host| !host.is_outdated()) {
            let count = self.targets.len();
            for (vni, network) in local {
                if let Some(announcement) = host.networks.get(vni) {
                    let address = SocketAddr::new(announcement.vtep, network.definition.port);
                    let target = PortTarget { address, agent: host.address };
                    self.targets.entry(target).or_default().push((*vni, network.definition.clone()));
                }
            }
            if self.targets.len() == count {
                // The hosts have no network in common yet, so test the default port.
                let address = SocketAddr::new(host.address.ip(), VXLAN_PORT);
                self.targets.insert(PortTarget { address, agent: host.address }, Vec::new());
            }
        }
    }

    /// Plans a ping over each path that has a fault.
    pub(crate) fn add_recovery_pings(&mut self, paths: &Paths) {
        self.recovery_pings = paths.recovery_pings();
    }

    /// Probes all hosts at once.
    pub(crate) async fn run(self, sockets: Arc<dyn ProbeSockets>) -> Results {
        let Self { gossip, hosts, targets, recovery_pings } = self;
        let mut pings = JoinSet::new();
        for host in hosts {
            // Skip the ping if the socket cannot be opened, as without CAP_NET_RAW.
            if let Ok(mut pinger) = Pinger::open(&*sockets, host.into(), PING_TIMEOUT) {
                pings.spawn(async move { Some((host, pinger.echo(ping::SMALLEST_SIZE).await?)) });
            }
        }

        let mut recoveries = JoinSet::new();
        for RecoveryPing { path, destination, size } in recovery_pings {
            if let Ok(mut pinger) = Pinger::open(&*sockets, destination, ping::TIMEOUT) {
                recoveries.spawn(async move { pinger.echo(size).await.map(|_| path) });
            }
        }

        let addresses: Vec<_> = targets.keys().copied().collect();
        let ports = port_test::test(&*sockets, &gossip, &addresses).await;
        let round_trips = pings.join_all().await.into_iter().flatten().collect();
        let recovered = recoveries.join_all().await.into_iter().flatten().collect();
        Results { round_trips, targets, ports, recovered }
    }
}

impl Results {
    /// Returns the hosts that have answered their ping.
    pub(crate) fn answering_hosts(&self) -> Vec<IpAddr> {
        self.round_trips.keys().copied().collect()
    }

    /// Removes the faults that have ended from `paths`.
    pub(crate) fn clear_ended_faults(&self, paths: &mut Paths) {
        self.recovered.iter().for_each(|path| paths.clear_fault(path));
    }

    /// Adds the round-trip times, the tested ports and any new problems to `status`.
    ///
    /// Call this right after [`Plan::run`] has finished. This function uses the latest heartbeats in `members` to
    /// decide whether another host's agent was running during its port test.
    pub(crate) fn add_to(self, status: &mut Status, members: &Members) {
        for host in &mut status.hosts {
            let measured = self.round_trips.get(&host.address.ip()).map(Duration::as_secs_f64);
            host.round_trip_seconds = measured.or(host.round_trip_seconds);
        }

        for ((PortTarget { agent, .. }, networks), outcome) in self.targets.into_iter().zip(self.ports) {
            let Some(host) = status.hosts.iter_mut().find(|host| host.alive && host.address == agent) else { continue };
            // An agent is also silent if it is stopped or gets no CPU time. So conclude from silence only if that agent
            // has recently sent heartbeats without a break.
            let tested = match outcome {
                Outcome::Tested(tested) if tested.open || members.is_steady(agent) => tested,
                Outcome::Unacknowledged if members.is_steady(agent) && !host.unacknowledged => {
                    host.unacknowledged = true;
                    status.problems.push(one_way_problem(&host.name, agent.port()));
                    continue;
                }
                _ => continue,
            };
            for (vni, definition) in &networks {
                let is_known =
                    |problem: &Problem| problem.vni == Some(*vni) && problem.host.as_ref() == Some(&host.name);
                if let Some(fault) = find_fault(definition, &tested)
                    && !status.problems.iter().any(is_known)
                {
                    let fault = fault.with_nat(definition, members.seen_as(agent));
                    status.problems.push(fault.problem(*vni, definition, &host.name, tested.address.ip()));
                }
            }
            host.round_trip_seconds = host.round_trip_seconds.or(tested.round_trip_seconds);
            host.ports.push(tested);
        }
    }
}

fn one_way_problem(host: &str, port: u16) -> Problem {
    let msg =
        format!("the agent of {host} runs, but does not answer this host's gossip, so both may miss container changes");
    let advice = format!("run `cnm status` on {host}; if it finds no rule, open UDP port {port} between the hosts");
    host_problem(host, msg, advice)
}

/// Returns the fault that a port test shows: the port is closed, or the path MTU is too small for `network`.
fn find_fault(network: &LinkSettings, tested: &TestedPort) -> Option<Fault> {
    if !tested.open {
        return Some(Fault::VxlanIsDropped);
    }
    let size = needed_path_mtu(network, tested.address.ip()).min(port_test::MAX_MTU.into());
    tested.path_mtu.map(|mtu| mtu as usize).filter(|mtu| *mtu < size).map(Fault::Mtu)
}
