//! Finds out for which container Docker requests an address, so that the container gets its earlier address back.
//!
//! Since version 29, `RequestAddress` has the container's name. Earlier versions name no container, but lock a
//! container while they connect it. So the driver inspects the possible containers, and rules out each container for
//! which Docker's API responds.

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
/// The timeout for listing containers. After it, the container gets an address without being identified.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the inspection of a container. The driver waits this long only if Docker starts several
/// containers at once.
const INSPECT_TIMEOUT: Duration = Duration::from_millis(250);
/// How many of a network's stopped containers are inspected, beginning with the newest.
const MAX_STOPPED: usize = 32;
/// How many of the containers that have left a network last are inspected. They may be running, after
/// `docker network disconnect`.
const MAX_DISCONNECTED: usize = 8;

/// Returns the container for which Docker requests an address. The identity is empty if the container has no earlier
/// address to get back, and is a guess if several containers are possible.
pub(crate) fn identify(network: &NetworkConfig, request: &AddressRequest) -> Result<(Identity, RequestKind), Error> {
    if let Some(name) = request.options.get(ENDPOINT_NAME).and_then(Value::as_str) {
        return Ok((Identity::new("", name), RequestKind::Named));
    }
    if request.address.is_some() {
        return Ok((Identity::default(), RequestKind::Named));
    }

    let mut holders = host_local::earlier_holders(&network.name)?;
    holders.retain(|holder| request.subnet.contains(&holder.address));
    // While dockerd starts, it restarts containers before its API responds.
    let candidates = if system::lock::is_docker_starting() {
        None
    } else {
        find_candidates(network, &holders).inspect_err(|error| eprintln!("{error}")).ok()
    };
    Ok((choose(candidates.as_deref(), &holders), RequestKind::Anonymous))
}

/// Chooses the container that gets an address. Among several `candidates`, or among all containers if the candidates
/// are unknown, chooses the container that has released its address last. `holders` has the latest release first.
fn choose(candidates: Option<&[Identity]>, holders: &[Holder]) -> Identity {
    // A guess must not give away a static address, or the address of another engine's container.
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

/// Returns the containers that Docker may be connecting to a network at this moment. Stops ruling containers out when
/// none of the rest is among `holders`, the containers whose earlier address is free.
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

    // A container that has its endpoint needs no address, although it stays locked until it runs.
    let endpoints = api::network(network_id, LIST_TIMEOUT)?.unwrap_or_default().containers;
    candidates.retain(|candidate| endpoints.values().all(|endpoint| endpoint.name != candidate.name));
    // Even the last candidate can be unlocked: `docker network connect` may be adding a running container.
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
                // Ignore the error: the receiver is dropped when one candidate is left.
                let _ = sender.send(id);
            }
        });
        spawned.map_err(|error| Error::internal(format!("cannot start a thread: {error}")))?;
    }
    Ok(receiver)
}
