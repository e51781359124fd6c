//! Adds the problems of the cluster to `cnm status`.

use agent_protocol::status::{Host, Status};
use cni_runtime::configuration::NetworkConfig;

use super::findings::Findings;
use crate::cluster::{Coverage, list_overlays, list_problems};
use crate::probes::cluster_ports;

/// Adds the ports that this host's firewall closes to the other hosts.
pub(super) fn examine_own_ports(findings: &mut Findings, status: Option<&Status>, networks: &[NetworkConfig]) {
    let ports = cluster_ports::probe(status, &[], networks);
    ports.closed.iter().for_each(|port| findings.add(port.to_problem()));
    findings.not_examined.extend(ports.not_examined);
    if ports.has_results {
        findings.record_check("this host's ports for other hosts", Ok(()));
    }
}

/// Adds the problems that `overlay-agent` reports in `status` to `findings`, and which paths it has tested.
pub(super) fn examine(findings: &mut Findings, status: &Status, networks: &[NetworkConfig], coverage: Coverage) {
    list_problems(status, networks, coverage).into_iter().for_each(|problem| findings.add(problem));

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
