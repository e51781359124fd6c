//! Explains a failed connection by the user's networks, containers and published ports.
//!
//! The packet trace reports what the kernel has done: a rule has dropped the probe, or no socket has accepted it. Each
//! submodule compares one kind of such causes with the inventory. It restates a cause only if the facts that it names
//! were observed, and account for that loss. The explanations are functions of recorded facts, and send nothing.

pub(super) mod allow_lists;
pub(super) mod cluster;
mod firewall;
mod host_ports;
pub(super) mod isolation;
mod limits;
pub(super) mod mtu;
pub(super) mod names;
pub(super) mod overlap;
pub(super) mod ports;
pub(super) mod readiness;
pub(super) mod remote_containers;
pub(super) mod resolved_names;
mod setup;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};

use packet_trace::{Cause, CauseKind, Report, Source};

use super::connection::Connection;
use super::inventory::KnownContainer;
use super::inventory::host::HostRoute;
use super::remedy::Correctable;
pub(super) use super::target::{connect_to, format_target};

/// A probe that did not get through.
#[derive(Clone, Copy)]
pub(super) struct Failure<'a> {
    pub(super) connection: &'a Connection<'a>,
    /// The address and port to which the client has sent the probe.
    pub(super) destination: SocketAddr,
    pub(super) report: &'a Report,
    pub(super) cause: &'a Cause,
    pub(super) facts: &'a LossFacts,
}

/// What is recorded after a probe was lost.
#[derive(Debug, Default)]
pub(super) struct LossFacts {
    /// The host's route to [`Failure::machine`].
    pub(super) route_to_machine: Option<HostRoute>,
    /// The container of another host to which an ingress port has sent the probe.
    pub(super) ingress_target: Option<SocketAddr>,
    /// What `cnm repair` would correct for the client and the server.
    pub(super) differences: Vec<Difference>,
    /// The remedy for a container whose packet an nftables table has dropped for lack of `allowedTables`.
    pub(super) table_remedy: Option<String>,
}

/// Something that cnm has set up for a container, and that is missing or changed.
#[derive(Debug, Clone)]
pub(super) struct Difference {
    /// The container's network namespace.
    pub(super) inode: Option<u64>,
    pub(super) text: String,
    pub(super) remedy: String,
}

impl<'a> Failure<'a> {
    /// Returns the cause with a new text.
    fn restate(&self, text: impl Into<String>) -> Cause {
        self.cause.clone().restate(text)
    }

    /// Returns the address that may belong to another machine: a remote client's, or else the destination.
    pub(super) fn machine(&self) -> IpAddr {
        match self.connection.source {
            Source::Elsewhere { address, .. } => address,
            _ => self.destination.ip(),
        }
    }

    /// Returns the container that the probe was for: the one that has received it, has its destination address, or
    /// publishes its port.
    pub(super) fn server(&self) -> Option<&'a KnownContainer> {
        let inventory = self.connection.inventory;
        if let Some(netns) = self.report.delivery.as_ref().and_then(|delivery| delivery.netns.as_ref()) {
            let receiver = inventory.containers.iter().find(|container| container.netns == *netns)?;
            return inventory.containers.iter().find(|owner| owner.inode == receiver.inode);
        }
        let publisher = || self.connection.find_publisher(self.destination);
        inventory.with_address(self.destination.ip()).or_else(publisher)
    }
}

/// Returns the first explanation that applies. An explanation comes before all those whose remedy would not help while
/// its cause lasts.
pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let explanations = [
        // A list's rule says exactly why it has refused the probe.
        allow_lists::explain,
        // What a driver cannot do is certain, and needs no guess.
        limits::explain,
        // The client has the wrong port or address, so opening the way to it is useless.
        ports::explain,
        host_ports::explain,
        overlap::explain,
        // The networks separate the two ends on purpose, which no firewall rule should undo.
        remote_containers::explain,
        isolation::explain,
        // The way is broken.
        cluster::explain,
        mtu::explain,
        // Restoring what was there comes before opening anything new.
        setup::explain,
        firewall::explain,
    ];
    explanations.iter().find_map(|explain| explain(failure))
}

/// Explains that only containers reach the addresses of rootless podman. A probe would succeed, because the trace runs
/// in podman's network namespace instead of the host's.
pub(super) fn explain_rootless_address(connection: &Connection<'_>, destination: SocketAddr) -> Option<Cause> {
    let server = connection.inventory.with_address(destination.ip()).filter(|server| !server.uses_pasta)?;
    if !connection.inventory.host.is_rootless || connection.isolated_client().is_some() {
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
    Some(Cause::new(CauseKind::Link, text).with_advice(Correctable::OutdatedStart(container)))
}

/// Says in which networks two containers are that have none in common.
fn describe_separation(client: &KnownContainer, server: &KnownContainer) -> String {
    format!("{}, and {}", describe_membership(server), describe_membership(client))
}

/// Says in which networks a container is: `web is in the network shop`.
pub(super) fn describe_membership(container: &KnownContainer) -> String {
    format!("{} is in {}", container.name, describe_networks(container))
}

/// Lists a container's networks for a sentence: `the network shop`, or `the networks front, back`.
pub(super) fn describe_networks(container: &KnownContainer) -> String {
    let names = Vec::from_iter(container.networks().map(|network| network.name.as_str()));
    match names.as_slice() {
        [] if container.uses_host_network => "the host's network".into(),
        [] if container.addresses.is_empty() => "no network".into(),
        [] => "a network that cnm does not know".into(),
        [name] => format!("the network {name}"),
        _ => format!("the networks {}", names.join(", ")),
    }
}
