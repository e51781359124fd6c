//! Finds out for which container Docker requests an address, so that the container gets its earlier address back.
//!
//! Since Docker 29, `RequestAddress` has the container's name. With earlier versions, the driver finds the container by
//! elimination. dockerd locks a container while connecting it, and `docker inspect` blocks on that lock. So the driver
//! inspects the *candidates*, the network's stopped and recently disconnected containers, and rules out each candidate
//! whose inspection returns.
//!
//! A `Holder` is host-local's record of which container had an address last.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use cni::Error;
use host_local::{Holder, Identity, RequestKind};
use libcni::configuration::NetworkConfig;
use serde_json::Value;

use crate::api;
use crate::messages::AddressRequest;

/// The option of `RequestAddress` with the container's name, since Docker 29.
const ENDPOINT_NAME: &str = "com.docker.network.endpoint.name";
/// The timeout for listing a network's containers through Docker's API. If it expires, the driver guesses which
/// container is requesting an address.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `docker inspect` may take before the container counts as locked, which means that dockerd is connecting it.
/// The driver waits this long only if several containers are locked at once.
const INSPECT_TIMEOUT: Duration = Duration::from_millis(250);
/// How many of a network's stopped containers, newest first, are inspected to find the container that is starting.
const MAX_STOPPED: usize = 32;
/// How many recently disconnected containers are inspected to find the container that requests an address. The list of
/// stopped containers misses the ones that still run after `docker network disconnect`.
const MAX_DISCONNECTED: usize = 8;

/// Returns the id and name of the container for which Docker requests an address.
///
/// Docker before version 29 does not name the container. The result is then a guess if several containers start at
/// once, and may be empty if there is no earlier address to give back.
pub(crate) fn identify(network: &NetworkConfig, request: &AddressRequest) -> Result<(Identity, RequestKind), Error> {
    if let Some(name) = request.options.get(ENDPOINT_NAME).and_then(Value::as_str) {
        return Ok((Identity::new("", name), RequestKind::Named));
    }
    if request.address.is_some() {
        return Ok((Identity::default(), RequestKind::Named));
    }

    let mut holders = host_local::earlier_holders(&network.name)?;
    holders.retain(|holder| request.subnet.contains(&holder.address));
    // Do not query the API of a starting dockerd: it responds only after it has restarted its containers.
    let candidates = if system::docker_start::is_docker_starting() {
        None
    } else {
        find_candidates(network, &holders)
            .inspect_err(|error| {
                eprintln!("cannot identify the starting container, so its address may change: {error}");
            })
            .ok()
    };
    Ok((choose(candidates.as_deref(), &holders), RequestKind::Anonymous))
}

/// Chooses the container that Docker is most likely requesting an address for.
///
/// - With one candidate: that candidate.
/// - With several candidates: the candidate that released an address most recently.
/// - With `None` (Docker's API is unavailable): whichever container released an address most recently.
///
/// `holders` lists the free addresses with their last containers, most recently released first.
fn choose(candidates: Option<&[Identity]>, holders: &[Holder]) -> Identity {
    // A wrong guess gives one container's earlier address to another container. So consider only addresses that Docker
    // requested without naming a container (`Anonymous`). That excludes static addresses and podman's addresses.
    let mut guessable = holders.iter().filter(|holder| holder.request_kind == RequestKind::Anonymous);
    let identity = match candidates {
        Some([container]) => Some(container),
        Some(containers) => {
            guessable.find_map(|holder| containers.iter().find(|container| container.matches(&holder.identity)))
        }
        None => guessable.map(|holder| &holder.identity).find(|identity| !identity.id.is_empty()),
    };
    identity.cloned().unwrap_or_default()
}

/// Returns the containers that Docker may be connecting to a network at this moment.
///
/// `holders` lists the free addresses with their last containers. The search ends early if no remaining candidate is in
/// that list, because there is then no address to give back.
fn find_candidates(network: &NetworkConfig, holders: &[Holder]) -> Result<Vec<Identity>, Error> {
    let network_id = &network.metadata.id;
    let stopped = api::stopped_containers([&network.name, network_id], MAX_STOPPED, LIST_TIMEOUT)?;
    let mut candidates: Vec<Identity> =
        stopped.iter().map(|container| Identity::new(&container.id, container.name())).collect();
    for Holder { identity, .. } in holders.iter().take(MAX_DISCONNECTED) {
        if !identity.id.is_empty() && candidates.iter().all(|candidate| candidate.id != identity.id) {
            candidates.push(identity.clone());
        }
    }
    let has_free_address = |container: &Identity| holders.iter().any(|holder| holder.identity.matches(container));
    if !candidates.iter().any(has_free_address) {
        return Ok(candidates);
    }

    let unlocked_ids = inspect_all(&candidates)?;
    while candidates.len() > 1
        && candidates.iter().any(has_free_address)
        && let Ok(id) = unlocked_ids.recv()
    {
        candidates.retain(|candidate| candidate.id != id);
    }

    // Rule out the containers that already have an endpoint in this network, and so an address. The inspections do not
    // rule them out, because dockerd keeps a container locked until it runs.
    let endpoints = api::network(network_id, LIST_TIMEOUT)?.unwrap_or_default().containers;
    candidates.retain(|candidate| endpoints.values().all(|endpoint| endpoint.name != candidate.name));
    // Also rule out the candidates whose inspection has returned in the meantime. This may leave no candidate:
    // `docker network connect` can request an address for a running container that never was a candidate.
    for id in unlocked_ids.try_iter() {
        candidates.retain(|candidate| candidate.id != id);
    }
    Ok(candidates)
}

/// Inspects containers in parallel. The returned channel gets the id of each container for which Docker responds, and
/// is closed after [`INSPECT_TIMEOUT`] at the latest.
fn inspect_all(containers: &[Identity]) -> Result<mpsc::Receiver<String>, Error> {
    let (sender, receiver) = mpsc::channel();
    for container in containers {
        let id = container.id.clone();
        let sender = sender.clone();
        let spawned = thread::Builder::new().spawn(move || {
            if api::is_unlocked(&id, INSPECT_TIMEOUT) {
                // Ignore a send error: the caller drops the receiver as soon as it needs no more results.
                let _ = sender.send(id);
            }
        });
        spawned.map_err(|error| {
            Error::internal(format!("cannot start a thread: {error}"))
                .with_details("check the host's free memory and process limits, and start the container again")
        })?;
    }
    Ok(receiver)
}
