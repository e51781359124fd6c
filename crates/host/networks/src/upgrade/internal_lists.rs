//! COMPAT(0.7.0): reports the ports that lose the protection of an internal network's `allowFrom`.

use std::collections::{BTreeMap, BTreeSet};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::runtime::Runtime;
use model::AllowList;
use system::message::quote;

use super::all_networks;
use crate::container_plan::{Container, OpenedPort, group_by_container, intersect};

/// The opened ports of each container, by its name.
type PortsByContainer = BTreeMap<String, Vec<OpenedPort>>;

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
    let mut by_network = BTreeMap::<Option<String>, PortsByContainer>::new();
    for attachments in group_by_container(&saved_results).into_values() {
        let Some(saved) = attachments.iter().find(|saved| networks.contains(&saved.id.network)) else { continue };
        let endpoint = Locator::default().try_locate(saved)?;
        if endpoint.link_state == LinkState::Marked
            && endpoint.netns == saved.netns
            && let Some(container) = Container::read_even_if_trivial(runtime, &attachments)?
        {
            let name = name_or_sandbox(saved);
            for port in container.find_opened_ports() {
                by_network.entry(port.network.clone()).or_default().entry(name.clone()).or_default().push(port);
            }
        }
    }
    for (network, containers) in &by_network {
        match network {
            Some(network) => messages.push(advise_update(network, containers, &saved_results)),
            None => messages.extend(containers.iter().map(|(name, ports)| advise_new_network(name, ports))),
        }
    }
    Ok(messages)
}

/// A network has one list, so all its containers get one command.
fn advise_update(network: &str, containers: &PortsByContainer, saved_results: &[SavedResult]) -> String {
    let mut lines = Vec::from_iter(containers.iter().map(|(name, ports)| describe(name, ports)));
    let publishers =
        saved_results.iter().filter(|saved| saved.id.network == network && !saved.port_mappings().is_empty());
    let others = Vec::from_iter(publishers.map(name_or_sandbox).filter(|name| !containers.contains_key(name)));
    if !others.is_empty() {
        lines.push(format!("The following command also restricts the ports of {}.", others.join(", ")));
    }
    let ports = Vec::from_iter(containers.values().flatten());
    if ports.iter().any(|port| port.former_list != ports[0].former_list) {
        lines.push(
            "These ports had different lists, and the command admits only the clients that are in all of them. To keep \
             the others, give each container a network of its own."
                .to_owned(),
        );
    }
    let option = format_option(ports.into_iter());
    lines.push(format!("To close them for all containers of {network}:\n  cnm network update {network} -o {option}"));
    lines.join("\n")
}

/// podman's own driver has no lists, so the container needs a network of cnm that is not internal.
fn advise_new_network(name: &str, ports: &[OpenedPort]) -> String {
    format!(
        "{}\nTo close them until the container is created again:\n  podman network create -d cnm-bridge -o allowTo=none \
         -o {} {name}-clients && podman network connect {name}-clients {name}",
        describe(name, ports),
        format_option(ports.iter())
    )
}

fn describe(name: &str, ports: &[OpenedPort]) -> String {
    let ports = BTreeSet::from_iter(ports.iter().map(|port| (port.number, port.protocol)));
    let ports = Vec::from_iter(ports.iter().map(|(number, protocol)| format!("{number}/{protocol}")));
    format!("these ports of {name} are open to other clients: {}.", ports.join(", "))
}

/// Returns the option that admits only the clients that all `ports` have admitted.
fn format_option<'a>(ports: impl Iterator<Item = &'a OpenedPort>) -> String {
    let list = ports.map(|port| port.former_list.clone()).reduce(intersect).unwrap_or(AllowList(Vec::new()));
    let entries = if list.0.is_empty() { "none".to_owned() } else { list.to_strings().join(",") };
    quote(&format!("allowFrom={entries}")).to_string()
}
