//! COMPAT(0.7.0): reports the ports that lose the protection of an internal network's `allowFrom`.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::runtime::Runtime;

use super::all_networks;
use crate::container_plan::{Container, group_by_container};

/// Returns a message for each internal network with `allowFrom`, followed by those for the running containers' ports.
pub fn describe_opened_ports(runtime: &Runtime) -> Result<Vec<String>, Error> {
    let mut networks = Vec::new();
    for network in all_networks(runtime)?.into_iter().filter(|network| network.driver_conf().is_internal()) {
        // No container starts with an invalid list.
        if runtime.allow_lists(&network).is_ok_and(|lists| lists.from.is_some()) {
            networks.push(network.name);
        }
    }
    let mut messages = Vec::from_iter(networks.iter().map(|network| {
        format!(
            "unlike in 0.7.0, allowFrom of the internal network {network} does not protect the ports of a container that \
             also has another network; this includes the containers that start later"
        )
    }));

    let saved_results = runtime.complete_saved_results()?;
    for attachments in BTreeMap::from_iter(group_by_container(&saved_results)).into_values() {
        let Some(saved) = attachments.iter().find(|saved| networks.contains(&saved.id.network)) else { continue };
        let endpoint = Locator::default().try_locate(saved)?;
        if endpoint.link_state == LinkState::Marked
            && endpoint.netns == saved.netns
            && let Some(container) = Container::read_always(runtime, &attachments)?
        {
            messages.extend(container.describe_opened_ports(&name_or_sandbox(saved)));
        }
    }
    Ok(messages)
}
