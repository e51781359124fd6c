//! The connection that the user asks about, and its client.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use model::Family;
use packet_trace::{Namespace, Report, Request, Source, Translator};
use system::message::quote;

use super::inventory::{Inventory, KnownContainer, PublishedPort};
use super::target::Target;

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
    /// The length of a UDP or ICMP test packet in bytes, including its IP header.
    pub size: Option<u16>,
    /// Whether the report lists each firewall rule that matches.
    pub lists_rules: bool,
}

/// A traced connection, with all that is known about this host.
pub(super) struct Connection<'a> {
    pub(super) runtime: &'a Runtime,
    pub(super) host: &'a Namespace,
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

    pub(super) fn is_host_address(&self, address: IpAddr) -> bool {
        is_host_address(self.host, address)
    }

    /// Returns the running container that should get the packets for a port of the host.
    pub(super) fn find_publisher(&self, destination: SocketAddr) -> Option<&'a KnownContainer> {
        if !self.is_host_address(destination.ip()) {
            return None;
        }
        let is_match = |published: &PublishedPort| {
            (published.host_port, published.protocol) == (destination.port(), self.options.to.protocol)
                && published.is_at(destination.ip())
        };
        self.inventory.netns_owners().find(|container| container.ports.iter().any(is_match))
    }

    /// Returns the host's address in a container's network. Prefers IPv4.
    pub(super) fn gateway_of(&self, container: &KnownContainer) -> Option<IpAddr> {
        let addresses = container.addresses.iter().filter_map(|address| self.host.address_for(*address));
        addresses.min_by_key(IpAddr::is_ipv6)
    }

    /// Traces the user's probe from `source` to `destination`.
    pub(super) fn probe(&self, source: &Source, destination: SocketAddr) -> Result<Report, Error> {
        self.probe_with(source, destination, Translator::Host)
    }

    /// Like [`Self::probe`], for a destination that `translator` may redirect.
    pub(super) fn probe_with(
        &self,
        source: &Source,
        destination: SocketAddr,
        translator: Translator,
    ) -> Result<Report, Error> {
        let mut containers = Vec::new();
        for owner in self.inventory.netns_owners() {
            // If several containers share the namespace, use the name that the user has typed.
            let is_meant = |container: &&KnownContainer| {
                container.inode == owner.inode
                    && (container.is_called(&self.options.to.name) || container.is_called(&self.options.from))
            };
            containers.push(self.inventory.containers.iter().find(is_meant).unwrap_or(owner).to_traced());
        }
        let lists_rules = self.options.lists_rules;
        let protocol = self.options.to.protocol;
        let size = self.options.size.unwrap_or_default();
        let request = Request {
            source: source.clone(),
            destination,
            translator,
            protocol,
            size,
            lists_rules,
            containers: &containers,
        };
        packet_trace::trace(self.host, &request)
    }

    /// Returns the beginning of a `cnm trace` command with the same client.
    pub(super) fn command_prefix(&self) -> String {
        format!("cnm trace {}", quote(&self.options.from))
    }
}

pub(super) fn is_host_address(host: &Namespace, address: IpAddr) -> bool {
    host.link_with(address).is_some() || linux::is_own_address(address).unwrap_or(false)
}
