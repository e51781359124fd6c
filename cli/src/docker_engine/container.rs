//! What Docker tells of a container only after it has started: its id, names and published ports.

use std::time::Duration;

use cni::Error;
use model::LockMode;
use serde_json::{Value, json};

use super::api::{self, Described};
use super::clean_up::{disconnect_forgotten, is_endpoint};
use super::{DOCKERS_PORTS, endpoint, id, text};
use crate::cache::{Attachment, STARTING_UNTIL, attached_to};
use crate::configuration::Network;
use crate::container::{ENGINE_ID, POD_NAME};
use crate::plugin_chain::{PluginChain, network_of};
use crate::runtime::{Runtime, lock_network};
use crate::sandbox::lock;

/// Adds the description of a container that `Join` has connected, so that containers on other hosts find it by its names. With
/// `ingress`, this also publishes its ports on all hosts.
///
/// # Errors
/// If Docker does not answer, or a name or port cannot be added.
pub(super) fn describe_joined(runtime: &Runtime, request: &Value) -> Result<(), Error> {
    let endpoint_id = id(request, "EndpointID")?;
    let is_selected = |attachment: &Attachment| attachment.container_id == endpoint_id;
    follow_docker(runtime, &endpoint::network(runtime, request)?, is_selected, api::LONG_TIME_LIMIT)
}

/// Which containers [`catch_up`] describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Containers {
    /// Those that have just started.
    New,
    /// All: Docker does not tell the driver when it renames one.
    All,
}

/// Describes the containers of Docker's networks, for commands that compare them with their description. Errors are only printed: Docker
/// may be stopped while its containers run.
pub(crate) fn catch_up(runtime: &Runtime, containers: Containers) {
    let is_selected = |one: &Attachment| containers == Containers::All || one.capabilities.contains_key(STARTING_UNTIL);
    for network in runtime.networks().unwrap_or_default().iter().filter(|one| one.metadata().created_by_docker) {
        if let Err(error) = follow_docker(runtime, network, is_selected, api::TIME_LIMIT) {
            eprintln!("warning: network {}: {error}", network.name);
        }
    }
}

/// Describes the selected containers of a network, and disconnects those that Docker has forgotten.
fn follow_docker(
    runtime: &Runtime,
    network: &Network,
    is_selected: impl Fn(&Attachment) -> bool,
    limit: Duration,
) -> Result<(), Error> {
    let attachments = runtime.attachments()?;
    let selected = attached_to(&attachments, &network.name).filter(|one| is_selected(one) && is_endpoint(network, one));
    let selected: Vec<&Attachment> = selected.collect();
    if selected.is_empty() {
        return Ok(());
    }
    let Some(described) = api::network(&network.metadata().id, limit)? else { return Ok(()) };
    // First, because a forgotten one may have the same ports.
    let disconnected = disconnect_forgotten(runtime, network, &attachments, &described);
    selected.into_iter().try_for_each(|attachment| describe(runtime, attachment, &described, limit)).and(disconnected)
}

fn describe(runtime: &Runtime, found: &Attachment, network: &Described, limit: Duration) -> Result<(), Error> {
    let Some(name) = network.container_name(&found.container_id) else { return Ok(()) };
    let Some(container) = api::container(name, limit)? else { return Ok(()) };
    let is_running = |container: Option<Value>| container.is_some_and(|one| one["State"]["Running"] == true);
    match apply_description(runtime, found, &container) {
        // The interface of a container that ends at once may be gone already.
        Err(_) if !is_running(api::container(name, limit)?) => Ok(()),
        applied => applied,
    }
}

/// Gives the plugins what is new in Docker's description of a container.
fn apply_description(runtime: &Runtime, found: &Attachment, container: &Value) -> Result<(), Error> {
    // `DeleteEndpoint` waits for it, also if the container's network namespace is deleted already.
    let _locks = (lock_network(&found.network, LockMode::Shared)?, lock(&found.netns)?);
    // It may have been disconnected meanwhile.
    let Some(before) = runtime.cache.read_again(found) else { return Ok(()) };
    let mut attachment = before.clone();
    add_description(&mut attachment, container);
    if attachment == before {
        return Ok(());
    }
    let repaired = PluginChain::new(runtime, &network_of(runtime, &attachment)?, &attachment)?.repair();
    // Afterwards, so that `cnm check` waits for the plugins, and does this again if the process is killed.
    runtime.cache.write(&attachment).and(repaired.map(drop))
}

/// Adds the id, names and ports to the settings for the plugins. `container` is the answer of Docker's API.
pub(super) fn add_description(attachment: &mut Attachment, container: &Value) {
    let name = container["Name"].as_str().unwrap_or_default().trim_start_matches('/');
    let id = container["Id"].as_str().unwrap_or_default();
    attachment.args = [("IgnoreUnknown", "1"), (POD_NAME, name), (ENGINE_ID, id)]
        .map(|(key, value)| (key.into(), value.into()))
        .into();
    let mut networks = container["NetworkSettings"]["Networks"].as_object().into_iter().flat_map(|all| all.values());
    let network = networks.find(|network| network["EndpointID"] == attachment.container_id.as_str());
    // Docker before version 25 has only the second one.
    let lists = ["DNSNames", "Aliases"].into_iter().filter_map(|key| network?[key].as_array());
    let names: Vec<&Value> = lists.flatten().collect();
    attachment.capabilities.remove(STARTING_UNTIL);
    let mut add = |key: &str, value: Value| drop(attachment.capabilities.insert(key.into(), value));
    add("aliases", json!({&attachment.network: names}));
    let (shared, others): (Vec<_>, Vec<_>) =
        ports(&container["NetworkSettings"]["Ports"]).into_iter().partition(works_on_all_hosts);
    add("portMappings", shared.into());
    add(DOCKERS_PORTS, others.into());
}

/// Whether all hosts can publish a port. A UDP server would answer by Docker's interface, which has the default route.
fn works_on_all_hosts(mapping: &Value) -> bool {
    mapping["protocol"] == "tcp" && matches!(mapping["hostIP"].as_str(), None | Some("0.0.0.0"))
}

/// Converts the published ports, like `{"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}`, to entries of `portMappings`.
fn ports(published: &Value) -> Vec<Value> {
    let mut mappings = Vec::new();
    for (port, bindings) in published.as_object().into_iter().flatten() {
        let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        let bindings = bindings.as_array().map_or(&[][..], Vec::as_slice);
        for binding in bindings {
            let (address, host_port) = (text(binding, "HostIp"), text(binding, "HostPort"));
            let is_at =
                |address: &str| bindings.iter().any(|one| one["HostIp"] == address && one["HostPort"] == host_port);
            let (Ok(container_port), Ok(host_port)) = (number.parse::<u16>(), host_port.parse::<u16>()) else {
                continue;
            };
            let mut mapping = json!({"hostPort": host_port, "containerPort": container_port, "protocol": protocol});
            // Docker lists a port without an address twice, for IPv4 and for IPv6.
            match address {
                "::" if is_at("0.0.0.0") => continue,
                "0.0.0.0" if is_at("::") => {}
                _ => mapping["hostIP"] = address.into(),
            }
            mappings.push(mapping);
        }
    }
    mappings
}
