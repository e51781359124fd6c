//! Adds the findings about the cluster to `cnm status`, and sends all probes.

use agent_protocol::status::{Host, Status};
use cni_runtime::configuration::NetworkConfig;
use networks::store::attachments::Attachments;
use packet_trace::Namespace;

use super::findings::Findings;
use super::health;
use crate::cluster::{self, ClusterFindings, Coverage, list_overlays};
use crate::probes::sender::Sender;
use crate::probes::{self, ProbedPorts, Probes};

/// Adds the cluster's problems to `findings`, and returns the probes of the `networks`. Both need probes, which share
/// one temporary link. `status` is the agent's.
pub(super) fn examine_and_probe(
    findings: &mut Findings,
    status: Option<&Status>,
    networks: &[NetworkConfig],
    attachments: &Attachments,
    coverage: Coverage,
) -> Probes {
    let host = Namespace::host();
    let mut sender = Sender::new(&host);
    let ClusterFindings { own_ports, of_agent, of_idle_paths, of_hosts } =
        cluster::examine_with(&mut sender, status, &[], networks, coverage);

    own_ports.closed.iter().for_each(|port| findings.add(port.to_problem()));
    of_agent.into_iter().chain(of_idle_paths).chain(of_hosts).for_each(|problem| findings.add(problem));
    findings.not_examined.extend(own_ports.not_examined);
    if own_ports.has_results {
        findings.record_check("this host's ports for other hosts", Ok(()));
    }
    if let Some(status) = status {
        record_tested_paths(findings, status, networks);
    }

    health::examine_services(findings, networks, status);

    let ports = if coverage == Coverage::WholeHost { ProbedPorts::All } else { ProbedPorts::OfNetworks };
    probes::run(sender, networks, attachments, ports)
}

fn record_tested_paths(findings: &mut Findings, status: &Status, networks: &[NetworkConfig]) {
    // `host.ports` holds a host's test results, and is empty if the host was not tested.
    if status.hosts.iter().any(|host| !host.ports.is_empty()) {
        findings.record_check("the paths to other hosts", Ok(()));
    }
    let overlays = list_overlays(networks);
    let has_tunnel = |host: &Host| overlays.iter().any(|(vni, _)| host.tunnel_addresses.contains_key(vni));
    let untested = status.hosts.iter().filter(|host| host.alive && host.ports.is_empty() && has_tunnel(host));
    let untested = Vec::from_iter(untested.map(|host| host.name.as_str()));
    if !untested.is_empty() {
        findings.not_examined.push(format!("the VXLAN port and the path MTU towards {}", untested.join(", ")));
    }
}
