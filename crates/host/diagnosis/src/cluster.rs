//! Finds what is wrong between this host and the cluster's other hosts, for `cnm cluster join`, `cnm status` and
//! `cnm trace`.

use std::net::IpAddr;

use agent_protocol::Vni;
use agent_protocol::status::{Host, Status};
use cni_runtime::configuration::NetworkConfig;
use model::{Problem, Severity};
use networks::cluster::definitions;
use packet_trace::Namespace;
use system::message::quote;

use crate::probes::Coverage;
use crate::probes::cluster_ports::{self, ClusterPorts};
use crate::probes::sender::Sender;

/// What is wrong in the cluster, as seen from this host. Each problem is labelled with its overlay, if it has one.
#[derive(Debug, Default)]
pub struct ClusterFindings {
    /// The ports that this host's own firewall closes.
    pub own_ports: ClusterPorts,
    /// What `overlay-agent` reports, and what its tests of the paths have shown.
    pub of_agent: Vec<Problem>,
    /// Warnings of closed paths that no container uses yet.
    pub of_idle_paths: Vec<Problem>,
    /// The other hosts that are unreachable, or that ignore allow-lists.
    pub of_hosts: Vec<Problem>,
}

/// Returns the VNI and the name of each overlay among `networks`.
pub(crate) fn list_overlays(networks: &[NetworkConfig]) -> Vec<(Vni, &String)> {
    networks.iter().filter_map(|network| Some((definitions::definition(network)?.vni, &network.name))).collect()
}

/// Examines the whole host. `status` is the agent's, and `seeds` are hosts that the agent may not have reached yet.
#[must_use]
pub fn examine(status: Option<&Status>, seeds: &[IpAddr], networks: &[NetworkConfig]) -> ClusterFindings {
    let own_ports = cluster_ports::probe(&mut Sender::new(&Namespace::host()), status, seeds, networks);
    examine_with(own_ports, status, networks, Coverage::WholeHost)
}

/// Like [`examine`], for a caller that has probed this host's ports.
pub(crate) fn examine_with(
    own_ports: ClusterPorts,
    status: Option<&Status>,
    networks: &[NetworkConfig],
    coverage: Coverage,
) -> ClusterFindings {
    let Some(status) = status else { return ClusterFindings { own_ports, ..ClusterFindings::default() } };
    ClusterFindings {
        own_ports,
        of_agent: list_reported_problems(status, networks, coverage),
        of_idle_paths: list_unused_closed_paths(status, networks, coverage),
        of_hosts: list_host_problems(status, networks, coverage),
    }
}

/// Whether a problem concerns this other host. The agent may append the host's address to its name.
pub(crate) fn is_about(problem: &Problem, host: &Host) -> bool {
    let address = host.address.ip();
    let names = [host.name.clone(), format!("{} ({address})", host.name), address.to_string()];
    problem.host.as_ref().is_some_and(|name| names.contains(name))
}

fn list_reported_problems(status: &Status, networks: &[NetworkConfig], coverage: Coverage) -> Vec<Problem> {
    let overlays = list_overlays(networks);
    let mut problems = Vec::new();
    for problem in &status.problems {
        let network = overlays.iter().find(|(vni, _)| Some(*vni) == problem.vni).map(|(_, name)| (*name).clone());
        // A problem without a VNI is not specific to one overlay, so it is never skipped.
        if coverage == Coverage::WholeHost || problem.vni.is_none() || network.is_some() {
            problems.push(Problem { network, ..problem.clone() });
        }
    }
    problems
}

/// Returns a warning for each closed VXLAN port that the agent has tested, but does not report. It reports only the
/// ports of overlays that both hosts use at present.
fn list_unused_closed_paths(status: &Status, networks: &[NetworkConfig], coverage: Coverage) -> Vec<Problem> {
    let is_joined = |vni: Vni| status.networks.iter().any(|network| network.vni == vni);
    let overlays = Vec::from_iter(networks.iter().filter_map(definitions::definition));
    let is_examined = |port: u16| {
        // A host without an overlay will probably need the default port.
        overlays.is_empty() && coverage == Coverage::WholeHost
            || overlays.iter().any(|overlay| overlay.port == port && !overlay.encrypted)
    };

    let mut warnings = Vec::new();
    for host in &status.hosts {
        let Some(port) = host.ports.iter().find(|port| !port.open).map(|port| port.address.port()) else { continue };
        let is_reported =
            status.problems.iter().any(|problem| is_about(problem, host) && problem.vni.is_none_or(is_joined));
        if is_examined(port) && !is_reported {
            let msg = format!("VXLAN packets do not pass between this host and {}", host.name);
            let advice = format!("open UDP port {port} in the firewalls of both hosts and between them");
            warnings.push(Problem { host: Some(host.name.clone()), ..Problem::warning(msg, advice) });
        }
    }
    warnings
}

fn list_host_problems(status: &Status, networks: &[NetworkConfig], coverage: Coverage) -> Vec<Problem> {
    let overlays = list_overlays(networks);
    let mut problems = Vec::new();

    for host in status.hosts.iter().filter(|host| !host.alive) {
        let common_overlays =
            Vec::from_iter(overlays.iter().filter(|(vni, _)| host.tunnel_addresses.contains_key(vni)));
        let with_containers = common_overlays.iter().find(|(vni, _)| !host.idle_networks.contains(vni));
        if coverage == Coverage::WholeHost || !common_overlays.is_empty() {
            let network = with_containers.or(common_overlays.first()).map(|(_, name)| (*name).clone());
            let severity = if with_containers.is_some() { Severity::Error } else { Severity::Warning };
            problems.push(Problem { network, severity, ..unreachable_host_problem(status, host) });
        }
    }
    problems
}

/// Returns the problem to report for a host whose agent sends no heartbeats.
///
/// A host that does not answer pings either (`down`) is reported as down. For any other host, only the agent is
/// reported as unreachable. Removing a host is advised only if the fault cannot be this host's, or a wrong key.
fn unreachable_host_problem(status: &Status, host: &Host) -> Problem {
    let Host { name, down, address, .. } = host;
    let msg = if *down {
        format!("{name} is down")
    } else {
        format!("the agent of {name} is unreachable, so this host may miss container changes there")
    };
    let advice = if !*down {
        format!("run `cnm status` on that host; if its agent runs, open UDP port {} between the hosts", address.port())
    } else if !status.hosts.iter().any(Host::has_contact) {
        "this host reaches no other host, so check its own network, VPN and cluster key first; then start that host"
            .to_owned()
    } else if status.problems.iter().any(|problem| is_about(problem, host)) {
        "run `cnm status` on that host".to_owned()
    } else {
        format!("start that host; if it is gone for good, run: cnm cluster rm {}", quote(name))
    };
    Problem { host: Some(name.clone()), ..Problem::error(msg, advice) }
}
