//! Lists the problems that `overlay-agent` reports, and the unreachable hosts, for `cnm status` and `cnm trace`.

use agent_protocol::Vni;
use agent_protocol::status::{Host, Status, ignores_allow_lists};
use cni_runtime::configuration::NetworkConfig;
use model::{Problem, Severity};

use networks::cluster::definitions;

/// Which of the cluster's problems are reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// All problems.
    WholeHost,
    /// Only the problems that can affect the networks that are examined.
    OnlyNetworks,
}

/// Returns the VNI and the name of each overlay among `networks`.
pub(crate) fn list_overlays(networks: &[NetworkConfig]) -> Vec<(Vni, &String)> {
    networks.iter().filter_map(|network| Some((definitions::definition(network)?.vni, &network.name))).collect()
}

/// Returns the problems and unreachable hosts in the agent's `status`. Each problem is labelled with the overlay in
/// `networks` that it concerns, if any.
pub(crate) fn list_problems(status: &Status, networks: &[NetworkConfig], coverage: Coverage) -> Vec<Problem> {
    let overlays = list_overlays(networks);
    let mut problems = Vec::new();
    for problem in &status.problems {
        let network = overlays.iter().find(|(vni, _)| Some(*vni) == problem.vni).map(|(_, name)| (*name).clone());
        // A problem without a VNI is not specific to one overlay, so it is never skipped.
        if coverage == Coverage::WholeHost || problem.vni.is_none() || network.is_some() {
            problems.push(Problem { network, ..problem.clone() });
        }
    }

    let restricted = Vec::from_iter(networks.iter().filter(|network| network.has_allow_lists()).cloned());
    for host in status.hosts.iter().filter(|host| ignores_allow_lists(host.version.as_deref())) {
        for (_, name) in list_overlays(&restricted).iter().filter(|(vni, _)| host.tunnel_addresses.contains_key(vni)) {
            let msg = format!("the version of cnm on {} ignores the allow-lists of {name}", host.name);
            let problem = Problem::error(msg, "upgrade cnm on that host, or remove the network there");
            problems.push(Problem { network: Some((*name).clone()), host: Some(host.name.clone()), ..problem });
        }
    }

    for host in status.hosts.iter().filter(|host| !host.alive) {
        let common_overlays =
            Vec::from_iter(overlays.iter().filter(|(vni, _)| host.tunnel_addresses.contains_key(vni)));
        let with_containers = common_overlays.iter().find(|(vni, _)| !host.idle_networks.contains(vni));
        if coverage == Coverage::WholeHost || !common_overlays.is_empty() {
            let network = with_containers.or(common_overlays.first()).map(|(_, name)| (*name).clone());
            let severity = if with_containers.is_some() { Severity::Error } else { Severity::Warning };
            problems.push(Problem { network, severity, ..unreachable_host_problem(host) });
        }
    }
    problems
}

/// Returns the problem to report for a host whose agent sends no heartbeats.
///
/// A host that does not answer pings either (`down`) is reported as down. For any other host, only the agent is
/// reported as unreachable.
fn unreachable_host_problem(Host { name, down, address, .. }: &Host) -> Problem {
    let problem = if *down {
        // The shell would split a host name that contains a space, so the advice has the host's address in that case.
        let argument = if name.contains(' ') { address.ip().to_string() } else { name.clone() };
        Problem::error(
            format!("{name} is down"),
            format!("start that host; if it is gone for good, run: cnm cluster rm {argument}"),
        )
    } else {
        let msg = format!("the agent of {name} is unreachable, so this host may miss container changes there");
        let port = address.port();
        Problem::error(
            msg,
            format!("run `cnm status` on that host; if its agent runs, open UDP port {port} between the hosts"),
        )
    };
    Problem { host: Some(name.clone()), ..problem }
}
