//! Resolves the argument `FROM` of `cnm trace` to the client: this host, one of its containers, or another machine.

use std::net::IpAddr;

use cni_protocol::{Code, Error};
use engine_client::storage::engine_command;
use model::{Family, ingress_addresses};
use packet_trace::Source;

use super::causes::overlap;
use super::connection::TraceOptions;
use super::inventory::{Inventory, KnownContainer, State, pods};
use super::target::{HOST, check_unicast};

/// Returns where the probes begin, and the client's container if it has one.
pub(super) fn find<'a>(
    inventory: &'a Inventory,
    options: &TraceOptions,
) -> Result<(Source, Option<&'a KnownContainer>), Error> {
    let from = &options.from;
    let client = match from.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => find_by_address(inventory, options, address.to_canonical())?,
        Err(_) if from.eq_ignore_ascii_case(HOST) => (Source::Host(None), None),
        Err(_) => match inventory.find(from)? {
            Some(container) if container.state == State::Stopped => (Source::Host(None), Some(container)),
            Some(container) if container.uses_host_network => (Source::Host(None), Some(container)),
            Some(container) => (Source::Container(container.to_traced(), None), Some(container)),
            None => find_by_address(inventory, options, find_remote_address(inventory, options)?)?,
        },
    };
    if options.interface.is_some() && !matches!(client.0, Source::Elsewhere { .. }) {
        return Err(Error::config(format!(
            "--interface is only for packets from elsewhere (another machine), but {from} is on this host; leave the \
             option out"
        )));
    }
    Ok(client)
}

fn find_by_address<'a>(
    inventory: &'a Inventory,
    options: &TraceOptions,
    address: IpAddr,
) -> Result<(Source, Option<&'a KnownContainer>), Error> {
    let host = &inventory.host;
    if let Some(forwarder) = options.forwarder {
        let family = Family::of(address);
        if Family::of(forwarder.gateway) != family || !ingress_addresses(family).contains(&forwarder.ingress_address) {
            return Err(Error::config(format!("--via does not fit the client {address}"))
                .with_details("copy the command that the trace on the other host has printed"));
        }
        return Ok((Source::Elsewhere { address: check_unicast(address)?, interface: None }, None));
    }
    if host.has_address(address) {
        return Ok((Source::Host(Some(address)), None));
    }
    if let Some(container) = inventory.with_address(address) {
        return Ok((Source::Container(container.to_traced(), Some(address)), Some(container)));
    }

    let mut interface = options.interface.clone();
    // If a container network covers the machine's address, the host's route to it does not lead to the machine. Its
    // packets arrive through the route that the network hides.
    if interface.is_none()
        && let Some(overlap) = overlap::find_covering_network(inventory, address)
    {
        let default_route = host.default_route(Family::of(address));
        let index = overlap.hidden_route.map(|route| route.link).or(default_route.map(|route| route.links[0]));
        interface = index.and_then(|index| host.links.get(&index)).map(|link| link.name.clone());
    }
    Ok((Source::Elsewhere { address: check_unicast(address)?, interface }, None))
}

/// Returns the address of a client that is a container or pod of another host.
fn find_remote_address(inventory: &Inventory, options: &TraceOptions) -> Result<IpAddr, Error> {
    let from = &options.from;
    let addresses = if from.contains('/') {
        pods::find_pod(from)?
    } else if let Some(error) = &inventory.cluster.agent_error {
        return Err(error.clone());
    } else {
        inventory.cluster.addresses_of(from)
    };
    let family = options.family.or(options.to.name.parse().ok().map(Family::of)).unwrap_or(Family::V4);
    let preferred = addresses.into_iter().min_by_key(|address| Family::of(*address) != family);
    preferred.ok_or_else(|| unknown_error(inventory, from))
}

fn unknown_error(inventory: &Inventory, from: &str) -> Error {
    if !inventory.is_complete {
        return Error::new(Code::TryAgain, format!("cnm cannot find {from}, because an engine has not answered"))
            .with_details(
                "name the container by its address, or by /proc/PID/ns/net with the id of one of its processes",
            );
    }
    let Some(engine) = engine_command(from) else {
        return Error::new(Code::UnknownContainer, format!("there is no container {from} on this host")).with_details(
            "FROM is a container, a Compose service, the path of a network namespace, an IP address, or `host`; \
             for a container of rootless podman, run the command as its user",
        );
    };
    Error::new(Code::UnknownContainer, format!("{from} is a {engine} container, but {engine} has not described it"))
        .with_details(format!(
            "if it is running, name its network namespace instead: /proc/PID/ns/net, with the PID from \
             `{engine} inspect --format '{{{{.State.Pid}}}}' {from}`"
        ))
}
