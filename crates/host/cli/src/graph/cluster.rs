//! Builds the list of hosts that `cnm graph --svg` draws, from the status that the local `overlay-agent` reports.
//!
//! Each host is drawn with its containers in each network.

use agent_protocol::status::{self, Status};

use super::content::{Container, GraphHost, GraphNetwork, HostPath};
use crate::hosts::round_trip;
use crate::ingress_ports::protocol_name;
use crate::output::Length;

/// Returns this host with its `networks`, followed by the other hosts. [`Length::Short`] truncates long container
/// lists.
pub(crate) fn hosts(networks: &[GraphNetwork], status: &Status, length: Length) -> Vec<GraphHost> {
    let this_host = GraphHost {
        name: status.name.as_ref().map_or_else(|| "this host".into(), |name| format!("{name} (this host)")),
        details: status.address.iter().map(|address| address.ip().to_string()).collect(),
        networks: networks.to_vec(),
        ..GraphHost::default()
    };
    let other_hosts = status.hosts.iter().map(|host| describe_other_host(host, networks, status, length));
    [this_host].into_iter().chain(other_hosts).collect()
}

/// Describes another host of the cluster for the graph. `drawn` lists the networks that the graph shows; the host's
/// containers in other networks are left out.
fn describe_other_host(host: &status::Host, drawn: &[GraphNetwork], status: &Status, length: Length) -> GraphHost {
    let details = vec![host.address.ip().to_string(), round_trip(host)];
    let mut graph_host = GraphHost { name: host.name.clone(), details, ..GraphHost::default() };
    // A problem without a VNI concerns the whole host. A problem with a VNI concerns only that overlay, and is drawn as
    // a broken path to the host.
    let problems = || status.problems.iter().filter(|problem| problem.host.as_ref() == Some(&host.name));
    graph_host.problems.extend(problems().filter(|problem| problem.vni.is_none()).map(|problem| problem.msg.clone()));

    let mut path_problems = Vec::new();
    for overlay in status.networks.iter().filter(|network| host.tunnel_addresses.contains_key(&network.vni)) {
        let name = &overlay.definition.name;
        if drawn.iter().all(|network| network.name != *name) {
            continue;
        }

        let endpoints =
            overlay.endpoints.iter().filter(|entry| entry.host == host.name && !entry.endpoint.is_gateway());
        let mut network = GraphNetwork {
            name: name.clone(),
            containers: endpoints.map(describe_container).collect(),
            ..GraphNetwork::default()
        };
        network.arrange(length);
        graph_host.networks.push(network);

        let reported = problems().filter(|problem| problem.vni == Some(overlay.vni));
        path_problems.extend(reported.map(|problem| problem.msg.clone()));
        if host.down {
            path_problems.push(format!("cut off from network {name}: the host is down"));
        }
    }

    graph_host.path = if host.down || !path_problems.is_empty() {
        HostPath::Broken
    } else if host.alive {
        HostPath::Working
    } else {
        HostPath::Unknown
    };
    // If `down` is false, the host still answers pings: probably only its agent has stopped, and its containers may
    // still be reachable. If `down` is true, the local agent has deleted the FDB entries for the host's containers.
    if !host.alive && path_problems.is_empty() {
        graph_host.problems.push(if host.down { "down" } else { "its agent is unreachable" }.into());
    }
    graph_host.problems.extend(path_problems);
    graph_host
}

fn describe_container(entry: &status::EndpointStatus) -> Container {
    let endpoint = &entry.endpoint;
    let mut ports = Vec::new();
    for port in &endpoint.ports {
        let protocol = protocol_name(port.protocol);
        ports.push(format!("{}→{}/{protocol}", port.port, port.target.port()));
    }
    // A container with IPv4 and IPv6 has each port twice.
    ports.dedup();
    let addresses = endpoint.addresses.iter().map(ToString::to_string).collect();
    Container { name: endpoint.short_name().to_owned(), addresses, ports, ..Container::default() }
}
