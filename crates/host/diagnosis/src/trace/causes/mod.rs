//! Explains a failed connection by the user's networks, containers and published ports.
//!
//! The packet trace reports what the kernel has done: a rule has dropped the probe, or no socket has accepted it. Each
//! submodule compares one kind of such causes with the inventory. It restates a cause only if the facts that it names
//! were observed, and account for that loss.

mod allow_lists;
pub(super) mod cluster;
mod default_drop;
mod dns_servers;
mod host_ports;
mod isolation;
mod macvlan;
mod mtu;
pub(super) mod names;
pub(super) mod overlap;
mod ports;
mod proxy;
pub(super) mod readiness;
mod setup;
pub(super) mod virtual_address;

use std::net::SocketAddr;

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use packet_trace::{Cause, CauseKind, Report};

use super::connection::Connection;
use super::inventory::KnownContainer;
use super::remedy;

/// A probe that did not get through.
struct Failure<'a> {
    connection: &'a Connection<'a>,
    /// The address and port to which the client has sent the probe.
    destination: SocketAddr,
    report: &'a Report,
    cause: &'a Cause,
}

impl<'a> Failure<'a> {
    /// Returns the cause with a new text.
    fn restate(&self, text: impl Into<String>) -> Cause {
        self.cause.clone().restate(text)
    }

    /// Returns the container that the probe was for: the one that has received it, has its destination address, or
    /// publishes its port.
    fn server(&self) -> Option<&'a KnownContainer> {
        let inventory = self.connection.inventory;
        if let Some(netns) = self.report.delivery.as_ref().and_then(|delivery| delivery.netns.as_ref()) {
            return inventory.in_netns(netns);
        }
        let publisher = || self.connection.find_publisher(self.destination);
        inventory.with_address(self.destination.ip()).or_else(publisher)
    }
}

/// Completes the report of a probe to `destination`: follows a proxy, and restates the cause or adds hints.
pub(super) fn explain(connection: &Connection<'_>, destination: SocketAddr, report: &mut Report) -> Result<(), Error> {
    if let Some(cause) = explain_rootless_address(connection, destination) {
        *report = Report::without_probe(cause);
        return Ok(());
    }
    proxy::examine_receiver(connection, destination, report)?;
    if report.cause.is_none() {
        report.hints.extend(mtu::find_hint(connection, destination, report));
        report.hints.extend(proxy::find_http_proxy_hint(connection));
        return Ok(());
    }
    restate(connection, destination, report)
}

/// Replaces the cause of a report with the first explanation that applies.
fn restate(connection: &Connection<'_>, destination: SocketAddr, report: &mut Report) -> Result<(), Error> {
    let Some(cause) = &report.cause else { return Ok(()) };
    let failure = Failure { connection, destination, report, cause };
    let explanations = [
        allow_lists::explain,
        ports::explain,
        host_ports::explain,
        overlap::explain,
        macvlan::explain,
        isolation::explain,
        cluster::explain,
        mtu::explain,
        setup::explain,
        default_drop::explain,
    ];
    for explain in explanations {
        if let Some(cause) = explain(&failure)? {
            report.cause = Some(cause);
            break;
        }
    }
    Ok(())
}

/// Explains that only containers reach the addresses of rootless podman. A probe would succeed, because the trace runs
/// in podman's network namespace instead of the host's.
fn explain_rootless_address(connection: &Connection<'_>, destination: SocketAddr) -> Option<Cause> {
    let server = connection.inventory.with_address(destination.ip()).filter(|server| !server.uses_pasta)?;
    if !is_rootless_podman() || connection.isolated_client().is_some() {
        return None;
    }
    let published = server.ports.iter().find(|published| published.container_port == destination.port());
    let advice = published.map(|published| format!("connect to the host's port {}", published.host_port));
    let text = format!("{} is rootless, so only containers reach its own address", server.name);
    Some(Cause { advice, ..Cause::new(CauseKind::Routing, text) })
}

/// Explains that a container is cut off, if the container whose network it uses has been restarted.
pub(super) fn explain_lost_netns(container: &KnownContainer) -> Option<Cause> {
    if !container.has_lost_netns {
        return None;
    }
    let text =
        format!("{} has lost its network, because {} has been restarted", container.name, container.owner_name());
    Some(Cause { advice: remedy::engine_command(container, "restart"), ..Cause::new(CauseKind::Link, text) })
}

/// Formats a name or address with a port, as in the argument `TO`. The port 0 stands for a ping.
pub(super) fn format_target(name: &str, port: u16) -> String {
    match name.parse() {
        _ if port == 0 => name.to_owned(),
        Ok(address) => SocketAddr::new(address, port).to_string(),
        Err(_) => format!("{name}:{port}"),
    }
}

/// Says in which networks two containers are that have none in common.
fn describe_separation(client: &KnownContainer, server: &KnownContainer) -> String {
    format!(
        "{} is in {}, and {} is in {}",
        server.name,
        describe_networks(server),
        client.name,
        describe_networks(client)
    )
}

/// Lists a container's networks for a sentence: `the network shop`, or `the networks front, back`.
fn describe_networks(container: &KnownContainer) -> String {
    let names = Vec::from_iter(container.networks().map(|network| network.name.as_str()));
    match names.as_slice() {
        [] if container.uses_host_network => "the host's network".into(),
        [] if container.addresses.is_empty() => "no network".into(),
        [] => "a network that cnm does not know".into(),
        [name] => format!("the network {name}"),
        _ => format!("the networks {}", names.join(", ")),
    }
}
