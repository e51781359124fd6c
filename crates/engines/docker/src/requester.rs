//! Finds out for which container Docker requests an address, so that the container gets its earlier address back.
//!
//! Since Docker 29, the IPAM call `RequestAddress` includes the container's name. With earlier versions, cnm's driver
//! finds the container by elimination:
//!
//! 1. The *candidates* are the network's stopped and recently disconnected containers.
//! 2. The driver inspects all candidates at once, as `docker inspect` does.
//! 3. dockerd locks a container while connecting it to a network, and an inspection waits for that lock. So each
//!    candidate whose inspection returns is ruled out.
//!
//! If several candidates remain, or if Docker's API is unavailable, the driver guesses. The guess uses the holders that
//! `host-local` remembers. Of the containers that may be making the request, the driver picks the one that has released
//! its address most recently.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use engine_client::docker::api;
use host_local::{Holder, Identity, RequestKind};
use ipnet::IpNet;
use serde_json::Value;

use crate::messages::AddressRequest;

/// The option of `RequestAddress` with the container's name, since Docker 29.
const ENDPOINT_NAME: &str = "com.docker.network.endpoint.name";
/// The timeout for listing a network's containers through Docker's API. If it expires, the driver guesses which
/// container is requesting an address.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for the `docker inspect` calls with which the driver finds the container that requests an address.
///
/// The driver waits this long only while several inspections are pending. For the last pending inspection, it waits
/// only for [`CONFIRMATION_TIME`].
const INSPECT_TIMEOUT: Duration = Duration::from_millis(250);
/// How long the driver waits for the last pending `docker inspect`, after the other containers have been ruled out.
const CONFIRMATION_TIME: Duration = Duration::from_millis(30);
/// How many of a network's stopped containers, newest first, are inspected to find the container that is starting.
const MAX_STOPPED: usize = 32;
/// How many of the containers that have most recently left the network are inspected, in addition to the stopped
/// containers. After `docker network disconnect`, a container keeps running, so it is not among the stopped ones.
const MAX_DISCONNECTED: usize = 8;

/// What the driver knows about the container for which Docker requests an address.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// Docker has passed the container's name.
    Named(Identity),
    /// Docker asks for a specific (static) address. The driver need not look for the container's earlier address, so it
    /// does not identify the container.
    Static,
    /// The containers that the driver could not rule out.
    ///
    /// The requesting container is not always among them. For example, the driver does not consider a running container
    /// that joins the network for the first time.
    OneOf(Vec<Identity>),
    /// The driver knows nothing about the container, because Docker's API is unavailable. Usually dockerd is still
    /// starting.
    Unknown,
}

/// Finds out as much as possible about the container for which Docker requests an address.
pub(crate) fn identify(network: &NetworkConfig, request: &AddressRequest) -> Result<Requester, Error> {
    if let Some(name) = request.options.get(ENDPOINT_NAME).and_then(Value::as_str) {
        // The container's id is unknown, so it stays empty.
        return Ok(Requester::Named(Identity::new("", name)));
    }
    if request.address.is_some() {
        return Ok(Requester::Static);
    }
    // Do not query the API of a starting dockerd: it responds only after it has restarted its containers.
    if system::docker_start::is_docker_starting() {
        return Ok(Requester::Unknown);
    }

    match find_candidates(network, &earlier_holders_in(&network.name, request.subnet)?) {
        Ok(candidates) => Ok(Requester::OneOf(candidates)),
        Err(error) => {
            eprintln!(
                "cannot identify the starting container, so it may not get its previous IP address back: {error}"
            );
            Ok(Requester::Unknown)
        }
    }
}

impl Requester {
    /// Decides which container is requesting an address, by guessing if necessary. The chosen container gets its
    /// earlier address in `subnet` back.
    ///
    /// Returns the chosen container, or an empty `Identity` if none was chosen. Also returns the kind of the request:
    /// whether Docker has named a container, a static address, or neither. `host-local` saves the kind with the
    /// address.
    ///
    /// The caller must hold the network's lock, so that concurrent requests choose different containers.
    pub(crate) fn choose(self, network: &str, subnet: IpNet) -> Result<(Identity, RequestKind), Error> {
        match &self {
            Self::Named(identity) => return Ok((identity.clone(), RequestKind::Named)),
            Self::Static => return Ok((Identity::default(), RequestKind::Static)),
            Self::OneOf(candidates) if candidates.len() == 1 => {
                return Ok((candidates[0].clone(), RequestKind::Anonymous));
            }
            Self::OneOf(_) | Self::Unknown => {}
        }

        // `possible` lists the containers whose earlier address is still free.
        //
        // A wrong guess gives one container's address to another. To limit the harm, list only containers that got
        // their address through an `Anonymous` request, in which Docker names neither a container nor an address. This
        // protects static addresses, and the addresses of podman containers in the same network.
        let holders = earlier_holders_in(network, subnet)?;
        let guessable = holders.iter().filter(|holder| holder.request_kind == RequestKind::Anonymous);
        let mut possible: Vec<&Identity> = guessable.map(|holder| &holder.identity).collect();
        if let Self::OneOf(candidates) = &self {
            possible.retain(|holder| candidates.iter().any(|candidate| candidate.matches(holder)));
        } else {
            // Docker's API is unavailable, so dockerd is probably starting. During its start, dockerd starts only the
            // containers that have a restart policy.
            possible.retain(|holder| holder.has_restart_policy);
        }
        // Trust the guess only in one case: dockerd seems to be starting (`Unknown`), and at most one container with a
        // restart policy is waiting for its earlier address.
        let is_guess_trusted = self == Self::Unknown && possible.len() <= 1;

        // A wrong guess changes a container's IPv4 address, and also its MAC address, which is derived from the IPv4
        // address. If the container kept its IPv6 address, its neighbours would go on sending IPv6 packets to the old
        // MAC address in their caches. So if the guess is doubtful, make every container that it may affect get a new
        // IPv6 address.
        if !is_guess_trusted {
            host_local::forget_ipv6_holders(network, &possible)?;
        }
        Ok((possible.first().copied().cloned().unwrap_or_default(), RequestKind::Anonymous))
    }
}

/// Returns the holders of the released addresses in `subnet`. The most recently released address comes first.
fn earlier_holders_in(network: &str, subnet: IpNet) -> Result<Vec<Holder>, Error> {
    let mut holders = host_local::earlier_holders(network)?;
    holders.retain(|holder| subnet.contains(&holder.address));
    Ok(holders)
}

/// Returns the containers that Docker may be connecting to a network at this moment.
///
/// The purpose of the search is to give one of the `holders` its address back. So the search stops early if no
/// remaining candidate is listed in `holders`.
fn find_candidates(network: &NetworkConfig, holders: &[Holder]) -> Result<Vec<Identity>, Error> {
    let network_id = &network.metadata.id;
    let start = Instant::now();
    let stopped = api::stopped_containers([&network.name, network_id], MAX_STOPPED, LIST_TIMEOUT)?;
    let mut candidates: Vec<Identity> =
        stopped.iter().map(|container| Identity::new(&container.id, container.name())).collect();
    // Add the containers that have most recently released an address. They may be running, but disconnected.
    for Holder { identity, .. } in holders.iter().take(MAX_DISCONNECTED) {
        if !identity.id.is_empty() && candidates.iter().all(|candidate| candidate.id != identity.id) {
            candidates.push(identity.clone());
        }
    }
    // Docker is not asking for a specific address, so rule out the containers that last had a static address. For such
    // a container, Docker would ask for that address again.
    candidates.retain(|candidate| {
        let latest = holders.iter().find(|holder| candidate.matches(&holder.identity));
        latest.is_none_or(|holder| holder.request_kind != RequestKind::Static)
    });
    let has_reusable_address = |container: &Identity| holders.iter().any(|holder| holder.identity.matches(container));
    if !candidates.iter().any(has_reusable_address) {
        return Ok(candidates);
    }

    // On a busy host, every inspection is slow. So extend the timeout in proportion to the time that Docker took to
    // list the stopped containers.
    let unlocked_ids = inspect_all(&candidates, INSPECT_TIMEOUT + start.elapsed() * 5)?;
    while candidates.len() > 1
        && candidates.iter().any(has_reusable_address)
        && let Ok(id) = unlocked_ids.recv()
    {
        candidates.retain(|candidate| candidate.id != id);
    }

    // Rule out the containers that are already connected to this network. The inspections may not have ruled them out,
    // because dockerd keeps a starting container locked even after connecting it, until the container is running.
    let endpoints = api::network(network_id, LIST_TIMEOUT)?.unwrap_or_default().containers;
    candidates.retain(|candidate| endpoints.values().all(|endpoint| endpoint.name != candidate.name));
    // Wait for the pending inspections even if only one candidate is left, because the requesting container may not be
    // a candidate at all. For example, `docker network connect` can add a running container that has never been in this
    // network.
    while candidates.iter().any(has_reusable_address)
        && let Ok(id) = unlocked_ids.recv_timeout(CONFIRMATION_TIME)
    {
        candidates.retain(|candidate| candidate.id != id);
    }
    Ok(candidates)
}

/// Inspects containers in parallel. The returned channel gets the id of each container for which Docker responds, and
/// is closed after `timeout` at the latest.
fn inspect_all(containers: &[Identity], timeout: Duration) -> Result<mpsc::Receiver<String>, Error> {
    let (sender, receiver) = mpsc::channel();
    for container in containers {
        let id = container.id.clone();
        let sender = sender.clone();
        let spawned = thread::Builder::new().spawn(move || {
            if api::is_unlocked(&id, timeout) {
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
