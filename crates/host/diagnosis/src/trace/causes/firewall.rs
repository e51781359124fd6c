//! Advises how the traced connection passes a firewall, with a rule that stays right when containers restart.

use ipnet::IpNet;
use netfilter::commands::Admitted;
use packet_trace::{Cause, DNS_PORT};

use super::Failure;
use crate::firewall_remedy::for_connection;
use crate::trace::inventory::{Engine, Inventory, KnownContainer};

pub(super) fn explain(failure: &Failure<'_>) -> Option<Cause> {
    let Failure { connection, cause, .. } = *failure;
    let Cause { rule: Some(rule), advice: None, is_for_reply: false, .. } = cause else { return None };
    if let Some(remedy) = &failure.facts.table_remedy {
        return Some(cause.clone().with_advice(remedy));
    }
    let Some(packets) = rule.connection.clone() else {
        return Some(Cause { advice: for_connection(rule, None), ..cause.clone() });
    };

    let client = find_changing_address(connection.inventory, packets.client);
    let server = find_changing_address(connection.inventory, packets.server);
    let widened = Admitted {
        client: client.map(|(_, subnet)| subnet).or(packets.client),
        server: server.map(|(_, subnet)| subnet).or(packets.server),
        ..packets.clone()
    };
    let remedy = for_connection(rule, Some(widened))?;
    let Some((container, subnet)) = client.or(server) else { return Some(cause.clone().with_advice(remedy)) };

    // All containers of a network need the DNS server at their gateway.
    let is_for_gateway = server.is_none() && packets.server.is_some_and(|address| subnet.contains(&address));
    let is_for_dns = is_for_gateway && *packets.ports.start() == DNS_PORT;
    let names_address = for_connection(rule, Some(packets))? != remedy;
    if is_for_dns || !names_address {
        return Some(cause.clone().with_advice(remedy));
    }
    let name = container.owner_name();
    let option = if subnet.addr().is_ipv6() { "--ip6" } else { "--ip" };
    Some(cause.clone().with_advice(format!(
        "the address of {name} can change at a restart, and a rule for it would then apply to another container; start \
         {name} with `{option}` in a bridge network of its own, and trace again; or, for all containers in {subnet}, run: \
         {remedy}"
    )))
}

/// Returns the container with this `address` and the address's subnet, if a restart can give the address to another
/// container. A pod's address is left out, because the remedy names all pods.
fn find_changing_address(inventory: &Inventory, address: Option<IpNet>) -> Option<(&KnownContainer, IpNet)> {
    let address = address?.addr();
    let container = inventory.with_address(address).filter(|container| container.engine != Engine::Kubernetes)?;
    let subnet = match container.attachment_with(address) {
        Some(attachment) if attachment.lasting_addresses.contains(&address) => return None,
        Some(attachment) => attachment.network.subnet_with(address),
        // Docker does not list a container's address in `docker_gwbridge`.
        None => inventory.host.addresses.iter().map(|(_, own)| own.trunc()).find(|subnet| subnet.contains(&address)),
    };
    Some((container, subnet?))
}
