//! Compares the addresses that a name has resolved to with the containers that have the name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use packet_trace::{Cause, CauseKind, Report};
use system::message::short_list;

use super::names::{find_container, is_near};
use super::ports::MAX_LISTED;
use crate::trace::connection::Connection;

/// Checks that a container's name has resolved to that container. `source` says where the `addresses` were found.
pub(crate) fn check_addresses(connection: &Connection<'_>, source: &str, addresses: &[IpAddr], report: &mut Report) {
    let name = &connection.options.to.name;
    let inventory = connection.inventory;
    let Some(client) = connection.isolated_client() else { return };
    let Some(server) = find_container(connection, client).filter(|server| server.has_netns()) else { return };
    // The name may have replicas on this host, or on other hosts of an overlay.
    let is_replica = |address: &IpAddr| {
        address.is_loopback() && server.inode == client.inode
            || inventory.containers.iter().any(|other| other.is_called(name) && other.addresses.contains(address))
            || client.networks().any(|network| network.driver == "overlay" && network.subnet_with(*address).is_some())
    };
    if addresses.iter().any(is_replica) {
        return;
    }

    let text = format!("{source} resolves {name} to {}, which is not the container {}", addresses[0], server.name);
    // The user may mean the other machine, unless the container shares a network or Compose project with the client.
    let is_meant = is_near(client, server) && !name.contains('.');
    if is_meant
        && source == "/etc/hosts"
        && let Some(cause) = report.cause.take_if(|cause| cause.is_at_server() || cause.kind == CauseKind::Neighbour)
    {
        let advice = format!("create {} again without `--add-host` for {name}", client.name);
        report.cause = Some(Cause { kind: CauseKind::Name, ..cause.restate(text).with_advice(advice) });
    } else if is_meant && report.cause.is_none() {
        report.caveats.push(text);
    } else {
        report.hints.push(text);
    }
}

/// A container of Compose that has the server's name.
struct Candidate<'a> {
    name: &'a str,
    project: &'a str,
    /// Whether the client has got one of its addresses.
    is_resolved: bool,
}

/// Returns the project in a name like `PROJECT-SERVICE-1`. Other hosts do not advertise their containers' labels.
fn parse_project<'a>(container: &'a str, service: &str) -> Option<&'a str> {
    let (rest, number) = container.rsplit_once(['-', '_'])?;
    number.parse::<u32>().ok()?;
    rest.strip_suffix(service)?.strip_suffix(['-', '_'])
}

/// Warns if several Compose projects have the name in the client's networks, and its `addresses` lead to a project
/// other than the client's.
pub(crate) fn check_projects(connection: &Connection<'_>, addresses: &[IpAddr], report: &mut Report) {
    let Some(client) = connection.isolated_client() else { return };
    let name = &connection.options.to.name;
    let mut servers = Vec::new();
    for server in connection.inventory.netns_owners() {
        let Some(project) = server.project() else { continue };
        let is_resolved = server.addresses.iter().any(|address| addresses.contains(address));
        if is_resolved || server.is_called(name) && server.project() == client.project() {
            servers.push(Candidate { name: &server.name, project, is_resolved });
        }
    }
    if client.networks().any(|network| network.driver == "overlay") {
        let remote = connection.inventory.cluster.containers().into_iter().map(|server| server.endpoint);
        for server in remote.filter(|server| server.addresses.iter().any(|address| addresses.contains(address))) {
            let project = parse_project(server.short_name(), name.split('.').next().unwrap_or(name));
            servers.extend(project.map(|project| Candidate { name: server.short_name(), project, is_resolved: true }));
        }
    }
    if BTreeSet::from_iter(servers.iter().map(|server| server.project)).len() < 2 {
        return;
    }

    servers.sort_by_key(|server| Some(server.project) != client.project());
    let text = format!(
        "containers of different Compose projects have the name {name}, and it leads to {}; use a name that only one \
         project has, such as {}",
        short_list(servers.iter().filter(|server| server.is_resolved).map(|server| server.name), MAX_LISTED),
        servers[0].name
    );
    if report.cause.is_none() {
        report.caveats.push(text);
    } else {
        report.hints.push(text);
    }
}
