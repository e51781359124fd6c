//! The part of `cnm status` that tests whether another machine could reach the published ports.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_choice::has_foreign_link;
use cni_runtime::port_mapping::PortMapping;
use linux::Linux;
use model::{Family, Kernel, Netns, ingress_addresses};
use netfilter::{HostFirewall, Redirection};
use networks::default_drop::forwarded_ports;
use packet_trace::{Cause, CauseKind, Observation, Protocol};

use super::outside_addresses::find_lan_address;
use super::routed::{examine_output, examine_unknown_target};
use super::{Coverage, ProbedConnection, Prober, inconclusive};

/// The maximum number of ports to probe. It is small, because each probe uses up part of a firewall's rate limit, like
/// a real connection.
const MAX_PORTS: usize = 20;

impl Prober<'_> {
    pub(super) fn probe_ports(&mut self, networks: &[NetworkConfig], coverage: Coverage) -> Result<(), Error> {
        let mut network_by_address = HashMap::new();
        for NetworkConfig { name, .. } in networks {
            let addresses = self.attachments.of(name).flat_map(SavedResult::ips);
            network_by_address.extend(addresses.map(|address| (address, name.as_str())));
        }
        let network_of = |port: &Redirection| network_by_address.get(&port.target.ip()).copied();

        let mut ports = forwarded_ports(&mut HostFirewall::new(linux::is_own_address))?;
        ports.retain(|port| coverage == Coverage::WholeHost || network_of(port).is_some());
        ports.sort_by_key(|port| (port.port, port.protocol, port.target));
        // Only the first `MAX_PORTS` ports are probed, and they should cover as many networks and containers as
        // possible. So sort the ports into three groups: one port per network, then one port per remaining container,
        // then all other ports.
        let mut seen_networks = HashSet::new();
        let mut seen_containers = HashSet::new();
        ports.sort_by_cached_key(|port| {
            (!seen_networks.insert(network_of(port)), !seen_containers.insert(port.target.ip()))
        });

        for port in ports.iter().take(MAX_PORTS) {
            let Some(connection) = self.probe_port(port, network_of(port))? else { continue };
            if let Some(cause) = connection.cause.as_ref().filter(|cause| is_rate_limit(cause)) {
                let text = format!("the remaining published ports, because a probe hit a rate limit of {}", cause.text);
                self.results.not_probed.push(text);
                break;
            }
            self.results.ports.push(connection);
        }

        let skipped = ports.len() - self.results.ports.len();
        if skipped > 0 {
            let text =
                format!("{skipped} of {} published ports; to test one, use `cnm trace CLIENT host:PORT`", ports.len());
            self.results.not_probed.push(text);
        }

        // A container may have a rule for the same port in each of its networks, but all probes take the same way.
        let mut seen = HashSet::new();
        self.results.ports.retain(|ProbedConnection { network, from, to, protocol, cause, .. }| {
            let cause = cause.as_ref().map(|cause| cause.text.clone());
            seen.insert((network.clone(), *from, *to, protocol.clone(), cause))
        });
        self.results.ports.sort_by_key(|connection| (connection.to.port(), connection.to));
        Ok(())
    }

    /// Probes a published port. Returns `None` if the port cannot be probed: its protocol is SCTP, or the host has no
    /// route to the outside in the port's IP family. `network` is the network of the port's rule.
    fn probe_port(&mut self, port: &Redirection, network: Option<&str>) -> Result<Option<ProbedConnection>, Error> {
        let protocol = match port.protocol {
            model::Protocol::Tcp => Protocol::Tcp,
            model::Protocol::Udp => Protocol::Udp,
            model::Protocol::Sctp => return Ok(None),
        };
        let mut outside_addresses = self.outside_addresses[&Family::of(port.target.ip())].clone();
        let Some(uplink_address) = outside_addresses.first().and_then(|first| self.host.address_for(*first)) else {
            return Ok(None);
        };
        let published = SocketAddr::new(port.host.unwrap_or(uplink_address), port.port);
        // The port may be published on an interface other than the one that leads to the internet, for example on a
        // private LAN. The firewall may then admit only clients from that LAN, so also try a source address in it.
        if self.host.link_with(published.ip()) != self.host.link_with(uplink_address) {
            outside_addresses.extend(find_lan_address(self.host, published.ip()));
        }

        // The port is reachable if the probe from any of the addresses passes. Otherwise report the first failure.
        let mut first_failure = None;
        for outside_address in outside_addresses {
            let observation = self.sender.start()?.probe_inbound(protocol, outside_address, published);
            let reached = observation.as_ref().ok().and_then(|observation| self.find_other_network(port, observation));
            let cause = match observation {
                Ok(observation) => self.find_cause(port, observation),
                Err(error) => Some(inconclusive(error)),
            };
            let connection = ProbedConnection::new(reached.or(network), outside_address, published, protocol, cause);
            if connection.cause.is_none() {
                return Ok(Some(connection));
            }
            first_failure.get_or_insert(connection.with_remedy(None));
        }
        Ok(first_failure)
    }

    /// Returns the network that the probe has reached, if it went to another address of the port's container. For
    /// example, a port in an internal network is reached through the container's other network.
    fn find_other_network(&self, port: &Redirection, observation: &Observation) -> Option<&str> {
        let Observation::Passed { destination, .. } = observation else { return None };
        if destination.ip() == port.target.ip() {
            return None;
        }
        let is_same_container = |reached: &&SavedResult| {
            self.attachments_with(port.target.ip()).any(|saved| saved.id.container == reached.id.container)
        };
        self.attachments_with(destination.ip()).find(is_same_container).map(|reached| reached.id.network.as_str())
    }

    fn attachments_with(&self, address: IpAddr) -> impl Iterator<Item = &SavedResult> {
        self.attachments.all().iter().filter(move |saved| saved.ips().any(|ip| ip == address))
    }

    /// Returns a cause if a port is published at an address that the host lacks.
    fn explain_missing_address(&self, port: &Redirection) -> Option<Cause> {
        let address = port.host.filter(|address| self.host.link_with(*address).is_none())?;
        let text = format!(
            "the port is published at {address}, which is not an address of this host; add that address, or publish \
             the port at another one"
        );
        Some(Cause::new(CauseKind::Firewall, text))
    }

    /// Returns the reason why the probe for a published port has failed. Returns `None` if the probe has succeeded,
    /// which means that the host would deliver it to a container.
    fn find_cause(&self, port: &Redirection, observation: Observation) -> Option<Cause> {
        let (destination, nat_rule_text, output) = match observation {
            Observation::Passed { destination, redirection, output, .. } => (destination, redirection, output),
            Observation::Lost(cause) => return Some(self.explain_missing_address(port).unwrap_or(cause)),
        };
        let address = destination.ip();
        // The routing mesh sends the packets for a container on another host to an address in the reserved range
        // `ingress_addresses`, instead of the container's own address.
        if ingress_addresses(Family::of(address)).contains(&address) {
            return None;
        }
        // The probe may go to any container that publishes the port, not only to `port.target`: an overlay with
        // `ingress` load-balances a published port over several containers.
        let is_wanted =
            |mapping: &PortMapping| (mapping.host_port, mapping.container_port) == (port.port, destination.port());
        let mut servers = Vec::from_iter(self.attachments_with(address));
        // The container may also be in a network of another driver, whose rule has come first.
        let locator = self.attachments.locator();
        let has_address = |server: &SavedResult| {
            let addresses = Linux::read_netns(&locator.path(server), |kernel| kernel.all_addresses(Netns::Sandbox));
            addresses.is_ok_and(|addresses| addresses.into_iter().flatten().any(|(_, own)| own.addr() == address))
        };
        let mut publishers = self.attachments.all().iter().filter(|saved| saved.port_mappings().iter().any(is_wanted));
        if servers.is_empty() && (destination == port.target || publishers.any(has_address)) {
            return examine_unknown_target(self.host, address, output);
        }
        servers.retain(|server| destination == port.target || server.port_mappings().iter().any(is_wanted));
        // A container that has ended without DEL may have had the same address as a running one.
        let causes = servers.iter().map(|server| examine_output(self.host, server, output));
        if let Some(cause) = causes.min_by_key(Option::is_some) {
            return cause;
        }
        if let Some(cause) = self.explain_missing_address(port) {
            return Some(cause);
        }

        let is_foreign = self.attachments_with(port.target.ip()).any(|saved| has_foreign_link(locator, saved));
        let remedy = if is_foreign { "restart it" } else { "run `cnm repair`" };
        let text = nat_rule_text.unwrap_or(format!("no rule redirects the port to the container; {remedy}"));
        Some(Cause::new(CauseKind::Firewall, text))
    }
}

/// Whether the rule that has dropped a probe has a rate limit. Then the earlier probes may have caused the drop.
fn is_rate_limit(cause: &Cause) -> bool {
    let is_in_rule = |syntax: &&str| cause.rule.as_ref().is_some_and(|rule| rule.text_with_caller.contains(syntax));
    ["limit rate", "-m limit", "-m hashlimit", "-m recent"].iter().any(is_in_rule)
}
