//! Explains why the host and a container of a macvlan or ipvlan network do not find each other.

use packet_trace::{Cause, Fault, Source};

use super::Failure;
use crate::trace::inventory::Engine;
use crate::trace::remedy;

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Some(Fault::NoNeighbour(_)) = failure.cause.fault else { return None };
    let Failure { connection, destination, .. } = *failure;
    let host = &connection.inventory.host;
    let client = connection.isolated_client();
    let (container, address) = match connection.inventory.with_address(destination.ip()) {
        _ if matches!(connection.source, Source::Elsewhere { .. }) => return None,
        // The packets of a container in another network pass the host, too.
        Some(server) if client.is_none_or(|client| client.networks_shared_with(server).next().is_none()) => {
            (server, destination.ip())
        }
        None if connection.is_host_address(destination.ip()) => (client?, failure.report.source?),
        _ => return None,
    };
    let network = &container.attachment_with(address)?.network;
    let name = &network.name;
    let driver = &network.driver;
    let cause = failure.restate(format!("the {driver} network {name} does not connect its containers with their host"));

    // The container's interface names its parent by the index that the parent has on the host.
    let parent = host.links.get(container.netns_facts().parents.get(&address)?)?;
    let route = host.routes.get(&address)?;
    if !driver.ends_with("vlan") || route.links != [parent.index] {
        return None;
    }
    let options = "-o hostAccess -o hostAddress=UNUSED_ADDRESS";
    Some(cause.with_advice(match (driver.as_str(), container.engine) {
        ("macvlan", Engine::Cnm) => remedy::with_network_option(network, options),
        ("macvlan", Engine::Podman) => remedy::with_network_option(network, &format!("-d cnm-macvlan {options}")),
        _ => format!("start {} in a bridge network, too, and connect through that one", container.owner_name()),
    }))
}
