//! What Docker tells of a container only after it has started: its id, names and published ports.

use cni::Error;
use model::LockMode;
use serde_json::{Value, json};

use super::endpoint::find_saved;
use super::{DOCKERS_PORTS, api, id, text};
use crate::cache::Attachment;
use crate::container::{ENGINE_ID, POD_NAME};
use crate::plugin_chain::{PluginChain, network_of};
use crate::runtime::{Runtime, lock_network};
use crate::sandbox::lock;

/// Adds the description of a container that `Join` has connected, so that containers on other hosts find it by its names. With
/// `ingress`, this also publishes its ports on all hosts.
///
/// # Errors
/// If Docker does not answer, or a name or port cannot be added.
pub(super) fn describe(runtime: &Runtime, request: &Value) -> Result<(), Error> {
    let (network, endpoint) = (id(request, "NetworkID")?, id(request, "EndpointID")?);
    let Some(container) = api::container(network, endpoint)? else { return Ok(()) };
    let Some(found) = find_saved(runtime, endpoint)? else { return Ok(()) };
    // `DeleteEndpoint` waits for it, also if the container's network namespace is deleted already.
    let _network_lock = lock_network(&found.network, LockMode::Shared)?;
    let _sandbox_lock = lock(&found.netns)?;
    // It may have been disconnected meanwhile.
    let Some(mut attachment) = runtime.cache.read_again(&found) else { return Ok(()) };
    add_description(&mut attachment, &container);
    runtime.cache.write(&attachment)?;
    let network = network_of(runtime, &attachment)?;
    PluginChain::new(runtime, &network, &attachment)?.repair().map(drop)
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
