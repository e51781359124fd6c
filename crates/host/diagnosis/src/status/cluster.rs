//! Adds the findings about the cluster to `cnm status`, and sends all probes.

use agent_protocol::status::{Host, Status};
use cni_runtime::configuration::NetworkConfig;
use packet_trace::Namespace;

use super::findings::Findings;
use super::{Scope, health};
use crate::cluster::{self, ClusterFindings, list_overlays};
use crate::probes::sender::Sender;
use crate::probes::{self, Coverage, Probes, cluster_ports};

/// Adds the cluster's problems to `findings`, and returns the probes of the networks. Both need probes, which share
/// one temporary link. `status` is the agent's.
pub(super) fn examine_and_probe(findings: &mut Findings, status: Option<&Status>, scope: Scope<'_>) -> Probes {
    let Scope { networks, attachments, only_network, .. } = scope;
    let coverage = if only_network.is_some() { Coverage::OnlyNetworks } else { Coverage::WholeHost };
    let host = Namespace::host();
    let mut sender = Sender::new(&host);
    let own_ports = cluster_ports::probe(&mut sender, status, &[], networks);
    let ClusterFindings { own_ports, of_agent, of_idle_paths, of_hosts } =
        cluster::examine_with(own_ports, status, networks, coverage);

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

    probes::run(sender, networks, attachments, Some(coverage))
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
