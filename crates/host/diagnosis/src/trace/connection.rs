//! The connection that the user asks about, and its client.

use std::net::{IpAddr, SocketAddr};

use model::Family;
use packet_trace::{Cause, CauseKind, Forwarder, Protocol, Source};
use system::message::quote;

use super::inventory::{Inventory, KnownContainer, PublishedPort};
use super::target::{Target, format_target};

/// The command line of `cnm trace`.
#[derive(Debug, Clone)]
pub struct TraceOptions {
    /// The client: `host`, an address or a container.
    pub from: String,
    /// The server.
    pub to: Target,
    /// The address family that the user has chosen with `-4` or `-6`. Without either option, IPv4 is preferred if the
    /// client and the server can use both families.
    pub family: Option<Family>,
    /// The host's interface at which a packet from another machine arrives.
    pub interface: Option<String>,
    /// The host at whose ingress port the client has connected.
    pub forwarder: Option<Forwarder>,
    /// The length of a UDP or ICMP test packet in bytes, including its IP header.
    pub size: Option<u16>,
    /// Whether the report lists each firewall rule that matches.
    pub lists_rules: bool,
}

impl TraceOptions {
    /// Returns the `cnm trace` command with the same client, port and protocol, for the name or address `server`.
    pub(super) fn command_for(&self, server: &str) -> String {
        let suffix = if self.to.protocol == Protocol::Udp { "/udp" } else { "" };
        format!("cnm trace {} {}", quote(&self.from), quote(&(format_target(server, self.to.port) + suffix)))
    }
}

/// A traced connection, with all that is known about this host.
pub(super) struct Connection<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) options: &'a TraceOptions,
    /// Where the probes begin.
    pub(super) source: Source,
    /// The client, if it is a container of this host. It may use the host's network namespace.
    pub(super) client: Option<&'a KnownContainer>,
}

impl<'a> Connection<'a> {
    /// Returns the client if it is a container with a network namespace other than the host's.
    pub(super) fn isolated_client(&self) -> Option<&'a KnownContainer> {
        self.client.filter(|client| client.has_netns())
    }

    /// Whether a container has the client's network namespace.
    pub(super) fn is_client(&self, container: &KnownContainer) -> bool {
        self.client.is_some_and(|client| client.inode == container.inode)
    }

    pub(super) fn is_host_address(&self, address: IpAddr) -> bool {
        self.inventory.host.has_address(address)
    }

    /// Returns the running container that should get the packets for a port of the host.
    pub(super) fn find_publisher(&self, destination: SocketAddr) -> Option<&'a KnownContainer> {
        self.find_published_port(destination).map(|(container, _)| container)
    }

    /// Like [`Self::find_publisher`], with the container's published port.
    pub(super) fn find_published_port(&self, destination: SocketAddr) -> Option<(&'a KnownContainer, PublishedPort)> {
        if !self.is_host_address(destination.ip()) {
            return None;
        }
        self.inventory.netns_owners().find_map(|container| {
            let mut ports = container.ports_from(destination.port(), self.options.to.protocol);
            Some((container, ports.find(|published| published.is_at(destination.ip()))?))
        })
    }

    /// Returns the host's address in a container's network. Prefers IPv4.
    pub(super) fn gateway_of(&self, container: &KnownContainer) -> Option<IpAddr> {
        let addresses = container.addresses.iter().filter_map(|address| self.inventory.host.address_for(*address));
        addresses.min_by_key(IpAddr::is_ipv6)
    }

    /// Returns the cause that the client cannot resolve the server's name, for this `reason`.
    pub(super) fn name_failure(&self, reason: impl AsRef<str>) -> Cause {
        let client = self.client.map_or("the host", |client| &client.name);
        Cause::new(CauseKind::Name, format!("{client} cannot resolve {}: {}", self.options.to.name, reason.as_ref()))
    }
}
