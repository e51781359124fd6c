//! Fetches a container's id, DNS names and published ports from Docker's API, and passes them to the CNI plugins.
//!
//! Docker sends the request `Join` to cnm's network driver to connect a container. But Docker reports these details
//! only after the container has started, so the driver connects the container without them. The driver adds the details
//! after it has responded to `Join` (`update_after_join`). If that update is missed, commands like `cnm repair` do it
//! later (`catch_up`).
//!
//! The details are stored in the saved result. Until the details are stored, its `capabilities` contain the key
//! `STARTING_UNTIL`, which marks the container as still starting.

use std::time::Duration;

use cni_protocol::Error;
use cni_runtime::cache::{STARTING_UNTIL, SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::Locator;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::join_errors;
use cni_runtime::port_mapping::{PORT_MAPPINGS, PortMapping};
use cni_runtime::repair::{RepairMode, repair};
use cni_runtime::runtime::{Runtime, lock_network};
use cni_runtime::sandbox::{Sandbox, lock};
use engine_client::container::{ContainerInfo, PortBinding, PortBindings};
use engine_client::docker::api;
use engine_client::network::NetworkInfo;
use engine_client::owner::DOCKERS_PORTS;
use ipnet::IpNet;
use model::errno::EEXIST;
use model::{Address, Change, Kernel as _, LinkName, LockMode, Netns};
use networks::engines::{docker_names, multi_engine};
use networks::readiness;
use serde_json::json;

use crate::clean_up::{disconnect_forgotten, find_saved_result, is_docker_endpoint};
use crate::messages::EndpointRequest;
use crate::{before_28, endpoint, hand_over};

/// Fetches a container's names and ports from Docker after `Join`, and passes them to the plugins. Containers on other
/// hosts can then resolve the names. If the network has the option `ingress`, all hosts also publish the ports.
///
/// # Errors
/// If Docker does not answer, or a name or port cannot be added.
pub(crate) fn update_after_join(runtime: &Runtime, request: &EndpointRequest) -> Result<(), Error> {
    let Some(saved) = find_saved_result(runtime, &request.id)? else { return Ok(()) };
    let moved = before_28::move_dns_sockets(runtime, &saved);
    hand_over::wait_for_interface(runtime, &saved);

    let is_selected = |saved: &SavedResult| saved.id.container == request.id;
    update_attachments(runtime, &endpoint::read_network(runtime, request)?, is_selected, api::LONG_TIMEOUT).and(moved)
}

/// Which containers [`catch_up`] updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Containers {
    /// Only containers whose names and ports have not been fetched from Docker yet.
    New,
    /// All containers. This also detects `docker rename`, which Docker does not report to the driver.
    All,
}

/// Updates the saved results with the containers' names and ports from Docker's API. Commands like `cnm status` and
/// `cnm repair` call this first.
///
/// Errors are only printed, because dockerd may be stopped while its containers run.
pub fn catch_up(runtime: &Runtime, containers: Containers) {
    let is_selected =
        |saved: &SavedResult| containers == Containers::All || saved.capabilities.contains_key(STARTING_UNTIL);
    // Most hosts have no Docker network, and need not read the other networks.
    if networks::store::docker::read_all().is_empty() {
        return;
    }
    let networks = multi_engine::descriptions(runtime).unwrap_or_default();
    for network in networks.iter().filter(|network| network.metadata.origin == Origin::Docker) {
        if let Err(error) = update_attachments(runtime, network, is_selected, api::TIMEOUT) {
            eprintln!("warning: network {}: {error}", network.name);
        }
    }
}

/// Fetches the containers' names and ports from Docker's API, for each attachment of `network` that `is_selected`
/// accepts, and passes them to the plugins.
///
/// If any attachment is selected, this also disconnects the network's stale endpoints, which Docker has already
/// deleted.
fn update_attachments(
    runtime: &Runtime,
    network: &NetworkConfig,
    is_selected: impl Fn(&SavedResult) -> bool,
    timeout: Duration,
) -> Result<(), Error> {
    let saved_results = runtime.saved_results()?;
    // Skip the attachments that `cnm connect` has created: Docker's API does not know them.
    let selected = attached_to(&saved_results, &network.name)
        .filter(|saved| is_selected(saved) && is_docker_endpoint(network, saved));
    let selected: Vec<&SavedResult> = selected.collect();
    if selected.is_empty() {
        return Ok(());
    }

    let Some(info) = api::network(&network.metadata.id, timeout)? else { return Ok(()) };
    // Disconnect stale endpoints first, because they may hold the ports that a new container publishes.
    let disconnected = disconnect_forgotten(runtime, network, &saved_results, &info);
    selected.into_iter().try_for_each(|saved| update_attachment(runtime, saved, &info, timeout)).and(disconnected)
}

fn update_attachment(
    runtime: &Runtime,
    listed: &SavedResult,
    network: &NetworkInfo,
    timeout: Duration,
) -> Result<(), Error> {
    let Some(name) = network.container_name(&listed.id.container) else { return Ok(()) };
    let Some(container) = api::container(name, timeout)? else { return Ok(()) };
    match apply_container_info(runtime, listed, &container) {
        // Ignore the error if the container has already exited, because its interface may be gone.
        Err(_) if !api::container(name, timeout)?.is_some_and(|container| container.state.running) => Ok(()),
        applied => applied,
    }
}

/// Updates a saved result with the container's names and ports, and lets the plugins apply any change.
///
/// `listed` was read without a lock and may be outdated, so this function reads it again.
fn apply_container_info(runtime: &Runtime, listed: &SavedResult, container: &ContainerInfo) -> Result<(), Error> {
    // Keep Docker's request `DeleteEndpoint` from disconnecting the container during this update. Its handler takes the
    // same two locks. Lock the network as well as the network namespace, because the namespace cannot be locked if it
    // has already been deleted.
    let _locks = (lock_network(&listed.id.network, LockMode::Shared)?, lock(&listed.netns)?);
    // The container may have been disconnected while this process waited for the locks.
    let Some(mut before) = find_saved_result(runtime, &listed.id.container)? else { return Ok(()) };
    let handed_over = hand_over::finish(runtime, &mut before);
    let mut saved = before.clone();
    copy_container_info(&mut saved, container);

    let remembered = docker_names::save_holder(&saved, container);
    if saved == before {
        return handed_over.and(remembered);
    }

    // Save the first health before the names and ports, so that a starting container never counts as a ready replica.
    // The watcher takes over when the saved result is written.
    let is_first_update = before.capabilities.contains_key(STARTING_UNTIL);
    let health_saved = if is_first_update && readiness::is_health_followed() {
        readiness::set_health(runtime, &saved, container.state.health())
    } else {
        Ok(())
    };

    // A repair calls the plugins with the updated saved result, so they add the missing names and ports.
    let repaired = repair(runtime, &Locator::default(), &saved, RepairMode::Everything)
        .and_then(|report| join_errors(&report.errors));
    let repaired = repaired.and(add_link_local_addresses(&saved, container));
    // Write the saved result only after the plugins have run, because saving removes the key `STARTING_UNTIL` from the
    // file. That key shows `cnm check` that this update is unfinished. `cnm check` waits for an unfinished update, or
    // repeats the update if this process has been killed.
    runtime.cache.write(&saved).and(handed_over).and(repaired).and(health_saved).and(remembered)
}

/// Adds the addresses from `docker run --link-local-ip` to the container's interface. Docker adds them, too, but an
/// interface loses its IPv6 addresses if the driver must bring it down to rename it.
fn add_link_local_addresses(saved: &SavedResult, container: &ContainerInfo) -> Result<(), Error> {
    let endpoints = container.network_settings.networks.values().filter(|endpoint| endpoint.id == saved.id.container);
    let changes = endpoints.flat_map(|endpoint| &endpoint.requested.link_local).map(|address| {
        // The link-local subnets are 169.254.0.0/16 and fe80::/64.
        let net = IpNet::new_assert(*address, if address.is_ipv4() { 16 } else { 64 });
        let address = if address.is_ipv6() { Address::without_dad(net) } else { Address::with_dad(net) };
        Change::AddAddress(LinkName::Name(saved.id.ifname.clone()), address)
    });
    let changes: Vec<Change> = changes.collect();
    if changes.is_empty() {
        return Ok(());
    }

    let results = Sandbox::at(&saved.netns).open()?.apply(Netns::Sandbox, &changes);
    // Ignore EEXIST: Docker or an earlier update may have added the address.
    let error = results.into_iter().filter_map(Result::err).find(|error| error.errno != EEXIST);
    error.map_or(Ok(()), |error| Err(error.into()))
}

/// Copies a container's id, names and ports from Docker's API response into the saved result's `CNI_ARGS` and
/// capabilities.
pub(crate) fn copy_container_info(saved: &mut SavedResult, container: &ContainerInfo) {
    docker_names::copy_names(saved, container);
    let (cluster_ports, local_ports): (Vec<_>, Vec<_>) =
        to_port_mappings(&container.network_settings.ports).into_iter().partition(works_on_all_hosts);

    let capabilities = &mut saved.capabilities;
    capabilities.remove(STARTING_UNTIL);
    capabilities.insert(PORT_MAPPINGS.into(), json!(cluster_ports));
    // `local_ports` are the ports that cnm's routing mesh cannot publish, such as UDP ports. Docker publishes them
    // itself, on this host only.
    capabilities.insert(DOCKERS_PORTS.into(), json!(local_ports));
}

/// Whether the option `ingress` can publish a port on all hosts: the port must be TCP, and not bound to one address.
///
/// UDP does not work, because the container would send its replies by its default route. That route leads to
/// `docker_gwbridge` instead of back into the overlay.
fn works_on_all_hosts(mapping: &PortMapping) -> bool {
    mapping.protocol == "tcp" && matches!(mapping.host_ip.as_deref(), None | Some("0.0.0.0"))
}

/// Converts the published ports, like `{"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}`, to entries of
/// `portMappings`.
fn to_port_mappings(published: &PortBindings) -> Vec<PortMapping> {
    let mut mappings = Vec::new();
    for (port, bindings) in published {
        let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        for PortBinding { host_ip: address, host_port } in bindings {
            let is_published_at =
                |address: &str| bindings.iter().any(|other| other.host_ip == address && other.host_port == *host_port);
            let (Ok(container_port), Ok(host_port)) = (number.parse::<u16>(), host_port.parse::<u16>()) else {
                continue;
            };
            // If the user has published a port without a host address, Docker lists two bindings: `0.0.0.0` and `::`.
            // Merge such a pair into one mapping without `hostIP`.
            let host_ip = match address.as_str() {
                "::" if is_published_at("0.0.0.0") => continue,
                "0.0.0.0" if is_published_at("::") => None,
                _ => Some(address.clone()),
            };
            mappings.push(PortMapping { host_port, container_port, protocol: protocol.to_owned(), host_ip });
        }
    }
    mappings
}
