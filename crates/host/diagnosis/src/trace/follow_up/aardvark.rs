//! Examines podman's DNS server for a container that is in networks of both podman's own driver and cnm's. cnm's
//! resolver takes all of that container's queries, and so hides that the other server is silent.

use std::net::IpAddr;
use std::time::Duration;

use engine_client::podman::internals::AARDVARK_DOMAIN;
use packet_trace::{Answer, Cause, Namespace, ask};
use system::message::quote;

use crate::trace::inventory::{Engine, KnownContainer};
use crate::trace::prober::Prober;

/// How long to wait for a response. It is longer than the resolver waits for aardvark-dns.
const WAIT: Duration = Duration::from_secs(3);

/// Explains that cnm's resolver, which the client reaches at `server` in its `namespace`, gets no response from
/// aardvark-dns. `None` if it does, or if the client has no such mix of networks.
pub(super) fn explain_silence(
    prober: &Prober<'_>,
    client: &KnownContainer,
    namespace: &Namespace,
    server: IpAddr,
) -> Option<Cause> {
    if client.engine != Engine::Podman || client.saved_results.is_empty() {
        return None;
    }
    let network = client.networks().find(|network| network.engine_driver == "bridge" && network.has_dns)?;
    // No container has this name, so the resolver passes it to aardvark-dns, which never forwards it.
    let name = format!("cnm-trace.invalid.{AARDVARK_DOMAIN}");
    if ask(namespace, server, &name, WAIT) != Answer::ServerFailure {
        return None;
    }

    let address = *client.addresses.iter().find(|address| network.subnet_with(**address).is_some())?;
    let subnet = network.subnet_with(address)?;
    let gateway = prober.inventory.host.address_for(address)?;
    let subject = format!("podman's DNS server {gateway} (aardvark-dns) of the network {}", network.name);
    if ask(prober.host, gateway, &name, WAIT).is_final() {
        let cause = prober.name_failure(format!("{subject} answers the host, but not the container"));
        return Some(cause.with_advice(format!("let the host's firewall accept port 53 from {subnet} to {gateway}")));
    }
    let cause = prober.name_failure(format!("{subject} does not respond"));
    Some(cause.with_advice(format!("podman network reload {}", quote(&client.name))))
}
