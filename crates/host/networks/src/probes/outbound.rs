//! Sends probes to find out whether the host forwards a network's connections to the outside.
//!
//! A probe has a container's address as its source, and a made-up outside address as its destination. If all of a
//! network's probes are dropped, the network is reported as "cut off", unless it seems to be isolated on purpose.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use model::Family;
use packet_trace::{Entrance, Protocol, Verdict};

use super::outside_addresses::{INTERNET, find_outside_addresses};
use super::{ProbedConnection, Prober, cut_off, inconclusive};
use crate::probes::routed::{RoutedAddress, routed_addresses};
use crate::properties::forwarding_device;

/// The destination port of the test packets. A firewall that limits outgoing connections most likely allows HTTPS.
const HTTPS_PORT: u16 = 443;
/// The maximum number of containers that are tested per network and address family. One container is not enough to
/// conclude that the network cannot reach the outside, because a firewall rule may block just that container.
const CONTAINERS_PER_NETWORK: usize = 3;

/// A container, and one of its addresses.
type Client<'a> = (&'a SavedResult, RoutedAddress<'a>);

impl Prober<'_> {
    /// Tests for each address family whether a network's containers can reach the outside, and records the results.
    pub(super) fn probe_network(&mut self, network: &NetworkConfig) -> Result<(), Error> {
        let name = &network.name;
        let mut clients = Vec::new();
        for saved in attached_to(self.saved_results, name) {
            clients.extend(routed_addresses(self.host, saved).into_iter().map(|routed| (saved, routed)));
        }

        let probed_before = self.results.outbound.len();
        for family in Family::BOTH {
            let of_family = clients.iter().filter(|(_, routed)| Family::of(routed.gateway) == family);
            self.probe_family(network, &Vec::from_iter(of_family.take(CONTAINERS_PER_NETWORK)))?;
        }

        // As a substitute for the probe, read the firewall's rules, and warn if they drop forwarded packets by default.
        if self.results.outbound.len() == probed_before && forwarding_device(network).is_some() {
            let reason = if clients.is_empty() { "it has no running container" } else { "the host has no uplink" };
            self.results.not_probed.push(format!("network {name}: {reason}"));
            match cut_off::warn_of_default_drop(network) {
                Ok(Some(warning)) => self.results.warnings.push((name.clone(), warning)),
                Ok(None) => {}
                Err(error) => self.results.not_probed.push(format!("the firewall rules for network {name}: {error}")),
            }
        }
        Ok(())
    }

    /// Tests whether the containers `clients` can reach the outside in one address family, and records one result.
    ///
    /// Stops at the first test packet that is not dropped, and records that packet's result. If all packets are
    /// dropped, records the first packet's result.
    fn probe_family(&mut self, network: &NetworkConfig, clients: &[&Client<'_>]) -> Result<(), Error> {
        let Some((_, first_client)) = clients.first() else { return Ok(()) };
        let mut first_dropped = None;
        for outside_address in find_outside_addresses(self.host, Family::of(first_client.gateway)) {
            for client in clients {
                let connection = self.probe_container(client, outside_address)?;
                if connection.cause.as_ref().is_none_or(|cause| cause.verdict() != Verdict::Dropped) {
                    self.results.outbound.push(connection);
                    return Ok(());
                }
                first_dropped.get_or_insert(connection);
            }
        }

        if let Some(ProbedConnection { from, to, cause: Some(cause), .. }) = &first_dropped {
            let cut_off = cut_off::explain(network, first_client.address.trunc(), cause, *from, *to)?;
            // `find_outside_addresses` returns the `INTERNET` addresses only if the host has a default route.
            let host_has_default_route = INTERNET.contains(&to.ip());
            let expects_internet = first_client.has_default_route && host_has_default_route;
            // All probes were dropped, but the network may be isolated on purpose, as by a Kubernetes NetworkPolicy.
            if (expects_internet || cut_off.is_default_drop) && !cause.is_network_policy {
                self.results.cut_off.push(cut_off);
            }
        }
        self.results.outbound.extend(first_dropped);
        Ok(())
    }

    fn probe_container(
        &mut self,
        (saved, routed): &Client<'_>,
        outside_address: IpAddr,
    ) -> Result<ProbedConnection, Error> {
        let entrance = Entrance {
            device: routed.gateway_link,
            port: (routed.veth.master == routed.gateway_link.index).then_some(routed.veth),
            sender: container::mac(saved).and_then(|mac| mac.parse().ok()),
        };
        let source = routed.address.addr();
        let server = SocketAddr::new(outside_address, HTTPS_PORT);
        let cause =
            self.sender()?.probe_outbound(entrance, source, server).unwrap_or_else(|error| Some(inconclusive(error)));
        Ok(ProbedConnection::new(Some(&saved.id.network), source, server, Protocol::Tcp, cause))
    }
}
