//! The probes of `cnm status`, `cnm check` and `cnm upgrade`: one connection from each network to the outside, and one
//! from outside to each published port.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use cni::Error;
use libcni::cache::{Attachment, attached_to};
use libcni::configuration::NetworkConfig;
use libcni::container;
use libcni::runtime::is_rootless_podman;
use model::{Family, ingress_addresses};
use netfilter::{HostFirewall, Redirection};
use packet_trace::{Cause, CauseKind, HostProbe, HostProbes, Namespace, Observation, Protocol, Verdict};
use serde::Serialize;

use super::cut_off::{self, CutOff};
use super::routed::{RoutedAddress, examine_output, routed_addresses};
use super::stranger::{StrangerRole, doubt_bogon_filter, find_stranger};
use crate::default_drop::forwarded_ports;
use crate::properties::{forwarding_device, is_internal};

/// The port of outbound probes. A firewall that limits outgoing connections most likely allows HTTPS.
const OUTBOUND_PORT: u16 = 443;
/// How many containers of a network must fail before it counts as cut off. A rule may concern a single container.
const CONTAINERS_PER_NETWORK: usize = 3;
const MAX_PORTS: usize = 32;

/// Which published ports are probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ports {
    None,
    /// The ports of the given networks' containers on this host.
    OfNetworks,
    /// Also the ingress ports whose containers are on other hosts.
    All,
}

/// What the probes have shown.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Probes {
    /// One connection from each network and family to the outside.
    pub outbound: Vec<ProbedConnection>,
    /// One connection from outside to each published port in the sample.
    pub ports: Vec<ProbedConnection>,
    /// What could not be probed, with the reason.
    pub not_probed: Vec<String>,
    #[serde(skip)]
    pub(crate) cut_off: Vec<CutOff>,
    /// Each warning with the name of its network.
    #[serde(skip)]
    pub(crate) warnings: Vec<(String, Error)>,
}

/// The result of one probe.
#[derive(Debug, Clone, Serialize)]
pub struct ProbedConnection {
    /// The network of the container. `None` if the container is not known on this host.
    pub network: Option<String>,
    /// The client's address.
    pub from: IpAddr,
    /// The server's address and port.
    pub to: SocketAddr,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// `open`, `closed` or `unknown`.
    pub state: &'static str,
    /// Why the connection is not open.
    pub cause: Option<Cause>,
}

/// Probes the `networks` and their published ports. If the host cannot be traced, the result says why.
pub(crate) fn run(networks: &[NetworkConfig], attachments: &[Attachment], ports: Ports) -> Probes {
    let mut results = Probes::default();
    // The namespace of rootless podman has no uplink: a proxy carries its connections.
    if is_rootless_podman() {
        return results;
    }
    let probed = Namespace::host().and_then(|host| {
        let mut prober = Prober { host: &host, sender: None, attachments, results: &mut results };
        for network in networks.iter().filter(|network| !is_internal(network)) {
            prober.probe_network(network)?;
        }
        prober.probe_ports(networks, ports)
    });
    if let Err(error) = probed {
        results.not_probed.push(format!("connections through the firewall: {error}"));
    }
    results
}

struct Prober<'a> {
    host: &'a Namespace,
    /// Created for the first probe, so that a host without containers is not touched.
    sender: Option<HostProbes<'a>>,
    attachments: &'a [Attachment],
    results: &'a mut Probes,
}

impl<'a> Prober<'a> {
    fn sender(&mut self) -> Result<&mut HostProbes<'a>, Error> {
        let sender = self.sender.take().map_or_else(|| HostProbes::start(self.host), Ok)?;
        Ok(self.sender.insert(sender))
    }

    fn probe_network(&mut self, network: &NetworkConfig) -> Result<(), Error> {
        let name = &network.name;
        let mut clients = Vec::new();
        for attachment in attached_to(self.attachments, name) {
            clients.extend(routed_addresses(self.host, attachment).into_iter().map(|routed| (attachment, routed)));
        }

        let probed_before = self.results.outbound.len();
        for family in Family::BOTH {
            let Some(stranger) = find_stranger(self.host, family) else { continue };
            let of_family = clients.iter().filter(|(_, routed)| Family::of(routed.gateway) == family);
            let mut last = None;
            for (attachment, routed) in of_family.take(CONTAINERS_PER_NETWORK) {
                let connection = self.probe_container(attachment, routed, stranger)?;
                let is_open = connection.cause.is_none();
                last = Some((connection, routed));
                if is_open {
                    break;
                }
            }

            let Some((connection, routed)) = last else { continue };
            // Without a default route, a container is not meant to reach the outside through this network.
            if let Some(cause) = &connection.cause
                && cause.verdict() == Verdict::Dropped
                && (routed.has_default_route || cause.is_in_forward_hook)
            {
                let command = format!("cnm trace {} SERVER:{OUTBOUND_PORT}", connection.from);
                self.results.cut_off.push(cut_off::explain(network, routed.address.trunc(), cause, &command)?);
            }
            self.results.outbound.push(connection);
        }

        if self.results.outbound.len() == probed_before && forwarding_device(network).is_some() {
            let reason = if clients.is_empty() { "it has no running container" } else { "the host has no uplink" };
            self.results.not_probed.push(format!("network {name}: {reason}"));
            self.results.warnings.extend(cut_off::warn_of_default_drop(network).map(|error| (name.clone(), error)));
        }
        Ok(())
    }

    fn probe_container(
        &mut self,
        attachment: &Attachment,
        routed: &RoutedAddress<'_>,
        stranger: IpAddr,
    ) -> Result<ProbedConnection, Error> {
        // Begin at the bridge port if possible, because rules can match it.
        let container_mac = container::mac(attachment).and_then(|mac| mac.parse().ok());
        let macs = if routed.veth.master == routed.device.index { container_mac.zip(routed.device.mac) } else { None };
        let link = if macs.is_some() { routed.veth } else { routed.device };

        let source = routed.address.addr();
        let destination = SocketAddr::new(stranger, OUTBOUND_PORT);
        let cause = match self.sender()?.probe_outbound(&HostProbe {
            protocol: Protocol::Tcp,
            source,
            destination,
            link,
            macs,
        })? {
            Observation::Passed { .. } => None,
            Observation::Lost(cause) => {
                let role = if cause.is_for_reply { StrangerRole::Source } else { StrangerRole::Destination };
                Some(doubt_bogon_filter(cause, role))
            }
        };
        Ok(ProbedConnection::new(Some(&attachment.network), source, destination, Protocol::Tcp, cause))
    }

    fn probe_ports(&mut self, networks: &[NetworkConfig], selection: Ports) -> Result<(), Error> {
        if selection == Ports::None {
            return Ok(());
        }
        let mut network_by_address = HashMap::new();
        for NetworkConfig { name, .. } in networks {
            let addresses = attached_to(self.attachments, name).flat_map(Attachment::ips);
            network_by_address.extend(addresses.map(|address| (address, name.as_str())));
        }
        let network_of = |port: &Redirection| network_by_address.get(&port.target.0).copied();

        let mut ports = forwarded_ports(&mut HostFirewall::new(linux::is_own_address))?;
        ports.retain(|port| selection == Ports::All || network_of(port).is_some());
        ports.sort_by_key(|port| (port.port, port.protocol, port.target));
        // The sample has one port of each network first, and then one port of each container.
        let mut seen_networks = HashSet::new();
        let mut seen_containers = HashSet::new();
        ports.sort_by_cached_key(|port| {
            (!seen_networks.insert(network_of(port)), !seen_containers.insert(port.target.0))
        });

        for port in ports.iter().take(MAX_PORTS) {
            let connection = self.probe_port(port, network_of(port))?;
            self.results.ports.extend(connection);
        }
        self.results.ports.sort_by_key(|connection| (connection.to.port(), connection.to));
        let skipped = ports.len() - self.results.ports.len();
        if skipped > 0 {
            let total = ports.len();
            self.results
                .not_probed
                .push(format!("{skipped} of {total} published ports; use `cnm trace CLIENT host:PORT`"));
        }
        Ok(())
    }

    /// Probes a published port. Returns `None` for SCTP, and if the host has no uplink for the port's family.
    fn probe_port(&mut self, port: &Redirection, network: Option<&str>) -> Result<Option<ProbedConnection>, Error> {
        let protocol = match port.protocol {
            model::Protocol::Tcp => Protocol::Tcp,
            model::Protocol::Udp => Protocol::Udp,
            model::Protocol::Sctp => return Ok(None),
        };
        let family = Family::of(port.target.0);
        let Some(stranger) = find_stranger(self.host, family) else { return Ok(None) };
        let Some(address) = port.host.or(self.host.source_towards(stranger)) else { return Ok(None) };
        let published = SocketAddr::new(address, port.port);

        // An ingress port may choose another container than `port` names.
        let attachments = self.attachments;
        let is_container = |address: IpAddr| {
            address == port.target.0
                || ingress_addresses(family).contains(&address)
                || attachments.iter().flat_map(Attachment::ips).any(|other| other == address)
        };
        let cause = match self.sender()?.probe_inbound(protocol, stranger, published)? {
            Observation::Passed { destination, output, .. } if is_container(destination.ip()) => {
                let server = attachments.iter().find(|one| one.ips().any(|address| address == destination.ip()));
                server.and_then(|server| examine_output(self.host, server, output))
            }
            Observation::Passed { redirection, .. } => Some(Cause::new(
                CauseKind::Firewall,
                redirection.unwrap_or("no rule redirects it to the container".into()),
            )),
            Observation::Lost(cause) => Some(doubt_bogon_filter(cause, StrangerRole::Source)),
        };
        Ok(Some(ProbedConnection::new(network, stranger, published, protocol, cause)))
    }
}

impl ProbedConnection {
    fn new(network: Option<&str>, from: IpAddr, to: SocketAddr, protocol: Protocol, cause: Option<Cause>) -> Self {
        let state = match cause.as_ref().map_or(Verdict::Reached, Cause::verdict) {
            Verdict::Reached => "open",
            Verdict::Dropped => "closed",
            Verdict::Unknown => "unknown",
        };
        Self { network: network.map(str::to_owned), from, to, protocol: protocol.to_string(), state, cause }
    }
}
