//! Sends probes to find out whether the host forwards a network's connections to the outside.
//!
//! A probe has a container's address as its source, and a made-up outside address as its destination. If all of a
//! network's probes are dropped, the network is reported as "cut off", unless it seems to be isolated on purpose.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_choice::has_foreign_link;
use model::Family;
use networks::default_drop::find_chain_that_closes_direct_access;
use networks::properties::{forwarding_device, masquerades_ipv4};
use packet_trace::{Entrance, Masquerading, Protocol};

use super::cut_off::{self, Loss};
use super::outside_addresses::INTERNET;
use super::routed::{RoutedAddress, find_way_out, routed_addresses};
use super::{ProbedConnection, Prober, Probes, inconclusive};

/// The destination port of the test packets. A firewall that limits outgoing connections most likely allows HTTPS.
const HTTPS_PORT: u16 = 443;
/// The maximum number of containers that are tested per network and address family. One container is not enough to
/// conclude that the network cannot reach the outside, because a firewall rule may block just that container.
const CONTAINERS_PER_NETWORK: usize = 3;

impl Prober<'_> {
    /// Tests for each address family whether a network's containers can reach the outside, and records the results.
    pub(super) fn probe_network(&mut self, network: &NetworkConfig) -> Result<(), Error> {
        let name = &network.name;
        let host = self.host;
        let attachments = self.attachments;
        let addresses = Vec::from_iter(attachments.of(name).flat_map(|saved| routed_addresses(host, saved)));

        // No probe tests the incoming connections to unpublished ports.
        if !addresses.is_empty()
            && let Some(warning) = find_chain_that_closes_direct_access(network)?
        {
            self.results.warnings.push((name.clone(), warning));
        }

        let probed_before = self.results.outbound.len();
        let mut leaves_elsewhere = false;
        for family in Family::BOTH {
            let outside_addresses = self.outside_addresses[&family].clone();
            let Some(&outside) = outside_addresses.first() else { continue };
            let of_family = addresses.iter().filter(|routed| Family::of(routed.gateway) == family);
            let clients = of_family.clone().filter_map(|routed| find_way_out(host, attachments, *routed, outside));
            let mut clients = clients.take(CONTAINERS_PER_NETWORK).peekable();
            leaves_elsewhere |= clients.peek().is_none() && of_family.count() > 0;
            self.probe_family(network, clients, &outside_addresses)?;
        }

        if self.results.outbound.len() > probed_before {
            return Ok(());
        }
        let Probes { not_probed, warnings, .. } = &mut *self.results;
        if leaves_elsewhere {
            not_probed.push(format!("network {name}: its containers leave by other interfaces or routers"));
        } else if forwarding_device(network).is_some() {
            let reason = if addresses.is_empty() { "it has no running container" } else { "the host has no uplink" };
            not_probed.push(format!("network {name}: {reason}"));
            // As a substitute for the probe, read the firewall's rules, and warn if they drop forwarded packets by
            // default.
            match cut_off::warn_of_default_drop(network) {
                Ok(warning) => warnings.extend(warning.map(|warning| (name.clone(), warning))),
                Err(error) => not_probed.push(format!("the firewall rules for network {name}: {error}")),
            }
        }
        Ok(())
    }

    /// Tests whether the containers `candidates` can reach the outside in one address family, and records one result.
    ///
    /// Stops at the first test packet that is not dropped, and records that packet's result. If all packets are
    /// dropped, records the first packet's result.
    fn probe_family<'a>(
        &mut self,
        network: &NetworkConfig,
        mut candidates: impl Iterator<Item = RoutedAddress<'a>>,
        outside_addresses: &[IpAddr],
    ) -> Result<(), Error> {
        let mut clients = Vec::new();
        let mut first_dropped = None;
        for &outside_address in outside_addresses {
            for index in 0..CONTAINERS_PER_NETWORK {
                // Finding a container's way out takes time, and the first probe usually passes.
                clients.extend(candidates.next());
                let Some(way_out) = clients.get(index) else { break };
                let connection = self.probe_container(network, way_out, outside_address)?;
                if !connection.is_closed() {
                    if way_out.is_added_by_engine && network.metadata.origin == Origin::Podman {
                        self.results.cut_off.extend(cut_off::explain_flushed_netavark(way_out.saved, &connection));
                    }
                    self.results.outbound.push(connection);
                    return Ok(());
                }
                first_dropped.get_or_insert(connection);
            }
        }

        if let Some(ProbedConnection { to, cause: Some(cause), .. }) = &first_dropped
            && !cause.is_intended()
            && let Some(way_out) = clients.first()
        {
            let is_foreign = clients.iter().all(|client| has_foreign_link(self.attachments.locator(), client.saved));
            let cut_off = cut_off::explain(&Loss { network, way_out, to: *to, cause, is_foreign })?;
            // `find_outside_addresses` returns the `INTERNET` addresses only if the host has a default route.
            let expects_internet = way_out.has_default_route && INTERNET.contains(&to.ip());
            let is_fault = expects_internet || cut_off.is_default_drop;
            if is_fault && is_foreign {
                self.results.warnings.push((cut_off.network, cut_off.error));
            } else if is_fault {
                self.results.cut_off.push(cut_off);
            }
        }
        self.results.outbound.extend(first_dropped);
        Ok(())
    }

    fn probe_container(
        &mut self,
        network: &NetworkConfig,
        way_out: &RoutedAddress<'_>,
        outside_address: IpAddr,
    ) -> Result<ProbedConnection, Error> {
        let RoutedAddress { address, mac, veth, gateway_link, .. } = *way_out;
        let port = (veth.master == gateway_link.index).then_some(veth);
        let entrance = Entrance { device: gateway_link, port, sender: mac };
        let source = address.addr();
        let server = SocketAddr::new(outside_address, HTTPS_PORT);
        let is_masqueraded = source.is_ipv4() && (way_out.is_added_by_engine || masquerades_ipv4(network));
        let nat = if is_masqueraded { Masquerading::Expected } else { Masquerading::Optional };

        let probed = self.sender.start()?.probe_outbound(entrance, source, server, nat);
        let cause = probed.unwrap_or_else(|error| Some(inconclusive(error)));
        let connection = ProbedConnection::new(Some(&network.name), source, server, Protocol::Tcp, cause);
        Ok(connection.with_remedy(Some(address.trunc())))
    }
}
