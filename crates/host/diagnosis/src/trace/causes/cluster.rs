//! Explains a failure across the hosts of an overlay by what `cnm status` finds, in the same words.

use std::net::IpAddr;

use agent_protocol::status::Host;
use model::Problem;
use packet_trace::{Cause, CauseKind, Departure, Fault, Report, Source, StepKind};

use super::Failure;
use crate::cluster::is_about;
use crate::probes::cluster_ports::ClosedPort;
use crate::probes::cluster_ports::needs::{Traffic, Urgency};
use crate::trace::connection::Connection;
use crate::trace::inventory::KnownContainer;
use crate::trace::inventory::cluster::{ClusterFacts, KnownOverlay};

/// The length of a probe without `--size`, at most.
const SMALL_PROBE: u16 = 128;

/// The path between this host and an address in an overlay.
struct Path<'a> {
    facts: &'a ClusterFacts,
    overlay: &'a KnownOverlay,
    host: Option<&'a Host>,
    /// The other end of the tunnel, if it is known.
    peer: Option<IpAddr>,
}

impl<'a> Path<'a> {
    fn to(facts: &'a ClusterFacts, address: IpAddr, peer: Option<IpAddr>) -> Option<Self> {
        let overlay = facts.overlay_with(address)?;
        let host = facts.host_with(address).or_else(|| facts.host_with(peer?));
        let peer = host.and_then(|host| host.tunnel_addresses.get(&overlay.vni)).copied().or(peer);
        Some(Self { facts, overlay, host, peer })
    }

    /// Returns the fault that stops every tunnelled packet of this `size`.
    fn find_fault(&self, size: u32) -> Option<Cause> {
        if let Some(port) = self.facts.own_ports.closed.iter().find(|port| self.is_stopped_by(port)) {
            return Some(to_cause(CauseKind::Firewall, port.to_problem()));
        }
        let host = self.host?;
        if host.down {
            return Some(to_cause(CauseKind::Link, find_contact_problem(self.facts, host)?));
        }

        let ports = Vec::from_iter(host.ports.iter().filter(|port| port.address.port() == self.overlay.port));
        let kind = if ports.is_empty() {
            return None;
        } else if ports.iter().all(|port| !port.open) {
            CauseKind::Firewall
        } else if ports.iter().all(|port| port.path_mtu.is_some_and(|mtu| mtu < size)) {
            CauseKind::Mtu
        } else {
            return None;
        };
        // A problem of the whole host, such as NAT, also makes its ports look closed.
        let is_cause =
            |problem: &&Problem| problem.vni.map_or(kind == CauseKind::Firewall, |vni| vni == self.overlay.vni);
        let problem = problems_of(self.facts, host).filter(is_cause).min_by_key(|problem| problem.vni)?;
        Some(Cause { fault: Some(Fault::BetweenHosts), ..to_cause(kind, problem.clone()) })
    }

    /// Returns the overlay's problems with the other host.
    fn problems(&self) -> impl Iterator<Item = &'a Problem> {
        let of_host = self.host.into_iter().flat_map(|host| problems_of(self.facts, host));
        of_host.filter(|problem| problem.vni == Some(self.overlay.vni))
    }

    /// Returns why this host may lack the forwarding entries for the address.
    fn find_reason_for_missing_entry(&self) -> Option<Problem> {
        match self.host {
            Some(host) => find_reason_for_ignoring(self.facts, &host.name, &self.overlay.name),
            None => find_missing_host_in(self.facts, self.overlay),
        }
    }

    fn is_stopped_by(&self, port: &ClosedPort) -> bool {
        let need = port.refusal.need;
        match (need.traffic, self.peer, self.host) {
            (Traffic::Vxlan, ..) if need.port != self.overlay.port => false,
            (Traffic::Vxlan, Some(peer), _) => port.stops(Traffic::Vxlan, peer),
            // Without an agent, ARP itself needs the tunnel, so the server's host is unknown.
            (Traffic::Vxlan, None, _) => {
                !self.overlay.uses_agent && (need.urgency == Urgency::Now || need.peer.is_none())
            }
            (Traffic::WireGuard, Some(peer), Some(host)) => {
                peer != host.address.ip() && port.stops(Traffic::WireGuard, host.address.ip())
            }
            _ => false,
        }
    }
}

fn to_cause(kind: CauseKind, problem: Problem) -> Cause {
    Cause::new(kind, problem.msg).with_advice(problem.details)
}

/// Explains a probe that is lost on its way to or from another host.
pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, destination, report, cause, .. } = *failure;
    if cause.rule.as_ref().is_some_and(|rule| rule.host_packet.is_none()) && cause.advice.is_none() {
        let mut closed = connection.inventory.cluster.own_ports.closed.iter();
        let port =
            closed.find(|port| port.refusal.need.traffic == Traffic::Vxlan && port.refusal.cause.text == cause.text)?;
        return Some(cause.clone().with_advice(port.to_problem().details));
    }

    let target = failure.facts.ingress_target.or(report.redirection).unwrap_or(destination).ip();
    let address = if cause.is_for_reply { find_remote_sender(connection)? } else { target };
    let is_unresolved = matches!(cause.fault, Some(Fault::NoNeighbour(other)) if other == address)
        || cause.fault == Some(Fault::NoTunnelEntry);
    if !is_unresolved && cause.kind != CauseKind::Unknown || connection.inventory.with_address(address).is_some() {
        return None;
    }

    let facts = &*connection.inventory.cluster;
    let Some(path) = Path::to(facts, address, report.departure.and_then(|departure| departure.tunnel_peer)) else {
        let problem = find_contact_problem(facts, facts.host_with(address).filter(|host| host.down)?)?;
        return Some(add_problem(cause, problem));
    };
    let overhead = report.departure.map_or(0, |departure| departure.overhead);
    if let Some(fault) = path.find_fault(u32::from(connection.options.size.unwrap_or(SMALL_PROBE)) + overhead) {
        return Some(Cause { detail: Some(cause.text.clone()), ..fault });
    }

    let problem = match path.host {
        Some(host) if !is_unresolved => find_contact_problem(facts, host),
        _ => path.find_reason_for_missing_entry(),
    };
    if let Some(problem) = problem {
        return Some(add_problem(cause, problem));
    }
    if !is_unresolved || !facts.is_joined(path.overlay) || facts.container_at(address).is_some() {
        return None;
    }
    let name = &path.overlay.name;
    let cause = failure.restate(format!("{address} is in the network {name}, but no container has that address"));
    Some(cause.with_advice(super::overlap::UNPROVEN_OVERLAP))
}

/// Returns what would stop any probe to another host's container.
pub(crate) fn explain_path(facts: &ClusterFacts, address: IpAddr) -> Option<Cause> {
    Path::to(facts, address, None)?.find_fault(SMALL_PROBE.into())
}

/// Adds a problem that can account for a loss, but does not prove it.
fn add_problem(cause: &Cause, problem: Problem) -> Cause {
    Cause { text: format!("{}; {}", cause.text, problem.msg), ..cause.clone() }.with_advice(problem.details)
}

/// Returns the remote source address of a probe that simulates another machine.
fn find_remote_sender(connection: &Connection<'_>) -> Option<IpAddr> {
    let Source::Elsewhere { address, .. } = connection.source else { return None };
    Some(connection.options.forwarder.map_or(address, |forwarder| forwarder.gateway))
}

/// Completes the report of a successful probe that has only simulated a client on another machine.
pub(crate) fn examine_arrival(connection: &Connection<'_>, report: &mut Report) {
    let Some(address) = find_remote_sender(connection) else { return };
    let Some(path) = Path::to(&connection.inventory.cluster, address, None) else {
        report.caveats.push(describe_unseen_arrival(address));
        return;
    };
    report.cause = path.find_fault(connection.options.size.unwrap_or(SMALL_PROBE).into());
    // Without a forwarding entry for the sender, the probe was injected after the tunnel, so the return path is
    // untested.
    if report.cause.is_none()
        && connection.options.interface.is_none()
        && report.steps.iter().all(|step| step.kind != StepKind::Tunnel)
        && let Some(problem) = path.find_reason_for_missing_entry()
    {
        let cause = Cause::new(CauseKind::Neighbour, format!("this host does not know where {address} is"));
        report.cause = Some(add_problem(&cause, problem));
    }
    if report.cause.is_some() {
        return;
    }

    let Some(host) = path.host else {
        report.caveats.push(describe_unseen_arrival(address));
        return;
    };
    report.caveats.push(match find_contact_problem(path.facts, host) {
        Some(problem) => describe_problem(&problem),
        None => format!(
            "the probe has begun on this host, so this trace has seen neither {0} nor the way from there; if a trace \
             on {0} has ended at its uplink, the packets are lost between the hosts",
            host.name
        ),
    });
    report.caveats.extend(path.problems().map(describe_problem));
}

fn describe_unseen_arrival(client: IpAddr) -> String {
    format!(
        "the probe has begun on this host, so this trace has not seen routers and firewalls on the way from {client}; \
         to see whether its packets arrive, run: tcpdump -ni any host {client}"
    )
}

fn describe_problem(problem: &Problem) -> String {
    format!("{}; {}", problem.msg, problem.details)
}

/// Returns the overlay's problems with the host to which a probe has gone, unless the report has them already.
pub(crate) fn list_path_problems(connection: &Connection<'_>, report: &Report) -> Vec<String> {
    let Some(Departure { destination, tunnel_peer: Some(peer), .. }) = report.departure else { return Vec::new() };
    let facts = &*connection.inventory.cluster;
    let Some(path) = Path::to(facts, destination.ip(), Some(peer)) else { return Vec::new() };
    let is_new = |problem: &&Problem| {
        let leaves_open =
            |cause: &Cause| cause.kind == CauseKind::Unknown && cause.advice.as_ref() != Some(&problem.details);
        report.cause.as_ref().is_none_or(leaves_open)
    };
    path.problems().filter(is_new).map(describe_problem).collect()
}

fn problems_of<'a>(facts: &'a ClusterFacts, host: &'a Host) -> impl Iterator<Item = &'a Problem> {
    facts.problems.iter().filter(|problem| is_about(problem, host))
}

/// Returns why gossip with a host does not pass in both directions.
fn find_contact_problem(facts: &ClusterFacts, host: &Host) -> Option<Problem> {
    if host.has_contact() {
        return None;
    }
    let own_port = facts.own_ports.closed.iter().find(|port| port.stops(Traffic::Gossip, host.address.ip()));
    let of_host = problems_of(facts, host).filter(|problem| problem.vni.is_none());
    own_port.map(ClosedPort::to_problem).or_else(|| of_host.min_by_key(|problem| problem.is_warning()).cloned())
}

/// Returns why this host may not use what another `host` advertises in the overlay `network`.
pub(super) fn find_reason_for_ignoring(facts: &ClusterFacts, host: &str, network: &str) -> Option<Problem> {
    let host = facts.hosts().find(|known| known.name == host)?;
    let is_of_overlay = |problem: &&Problem| problem.vni.is_some() && problem.network.as_deref() == Some(network);
    find_contact_problem(facts, host).or_else(|| problems_of(facts, host).find(is_of_overlay).cloned())
}

/// Returns why this host may not know all containers of a client's networks.
pub(crate) fn find_missing_host(connection: &Connection<'_>, client: &KnownContainer) -> Option<Problem> {
    let facts = &*connection.inventory.cluster;
    let mut problems = Vec::new();
    for overlay in &facts.overlays {
        if client.is_in_overlay(&overlay.name) {
            problems.extend(find_missing_host_in(facts, overlay));
        } else if client.networks().any(|network| network.name == overlay.name) {
            // A local network of the same name hides the overlay.
            let hiding = facts.problems.iter().find(|problem| problem.network.as_ref() == Some(&overlay.name));
            problems.extend(hiding.cloned());
        }
    }
    problems.into_iter().min_by_key(Problem::is_warning)
}

/// Returns why this host may not know all containers of an overlay.
pub(super) fn find_missing_host_in(facts: &ClusterFacts, overlay: &KnownOverlay) -> Option<Problem> {
    if !overlay.uses_agent {
        return None;
    }
    let Some(status) = &facts.status else {
        let msg = "overlay-agent does not answer, so cnm cannot tell which containers the other hosts have";
        return Some(Problem::error(msg, "cnm status"));
    };

    let mut problems = Vec::new();
    if status.hosts.is_empty() {
        let needs = |port: &&ClosedPort| {
            let need = port.refusal.need;
            need.traffic == Traffic::Gossip && (need.peer.is_none() || need.urgency == Urgency::Now)
        };
        problems.extend(facts.own_ports.closed.iter().filter(needs).map(ClosedPort::to_problem));
    }
    let mut unknown_host_problems = Vec::from_iter(facts.problems.iter().filter(|problem| !problem.is_warning()));
    for host in &status.hosts {
        let is_member = host.tunnel_addresses.contains_key(&overlay.vni);
        // A host that is not down may have joined the overlay since the last contact.
        if is_member || !host.down {
            problems.extend(find_contact_problem(facts, host));
        }
        if !is_member {
            problems.extend(problems_of(facts, host).filter(|problem| problem.vni == Some(overlay.vni)).cloned());
        }
        unknown_host_problems.retain(|problem| problems_of(facts, host).all(|other| other != *problem));
    }
    unknown_host_problems.retain(|problem| match problem.vni {
        Some(vni) => vni == overlay.vni && (problem.host != status.name || !facts.is_joined(overlay)),
        None => problem.host.is_some() && problem.host != status.name,
    });
    problems.into_iter().chain(unknown_host_problems.into_iter().cloned()).min_by_key(Problem::is_warning)
}
