//! Recognises common mistakes of the user, and gives advice.

use std::path::Path;

use agent_protocol::{CONFIG_FILE, Request};
use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::Sandbox;
use engine_client::storage::engine_command;
use serde::de::IgnoredAny;
use system::message::quote;

use crate::cluster::agent;
use crate::connect::target::Selector;
use crate::store;

/// Adds advice to the `error` of a failed `cnm connect`, `cnm disconnect` or `cnm check`. `command` is the name of the
/// subcommand, and `selector` holds its arguments. The error keeps its code.
pub fn explain(runtime: &Runtime, selector: &Selector, command: &str, mut error: Error) -> Error {
    let Selector { network, sandbox, .. } = selector;
    let is_sandbox_known =
        is_known_sandbox(runtime, sandbox) || selector.id.as_deref().is_some_and(|id| is_known_sandbox(runtime, id));

    if let Err(lookup_error) = store::network(runtime, network)
        && !runtime.cache.has_attachment_to(network)
    {
        let lookup_error = Error::new(error.code, lookup_error.msg).with_details(lookup_error.details);
        // If the network has a configuration file that is invalid, the arguments are not at fault. Return
        // `lookup_error`, which says what is wrong with the file.
        if store::invalid_file_advice(runtime, network).is_some() {
            return lookup_error;
        }
        // If the second argument names both a network and a container, assume swapped arguments only if the first
        // argument names a container.
        let is_container_first = is_known_sandbox(runtime, network) || engine_command(network).is_some();
        let is_container_second = is_sandbox_known || engine_command(sandbox).is_some();
        if store::network(runtime, sandbox).is_ok() && (is_container_first || !is_container_second) {
            return lookup_error.with_details(format!(
                "the arguments seem to be swapped; the network comes first: `cnm {command} {} {}`",
                quote(sandbox),
                quote(network)
            ));
        }
        // If the container belongs to Docker or podman, suggest that engine's command. The user may mean one of the
        // engine's own networks, which cnm does not know.
        let is_namespace = Sandbox::from_argument(sandbox).is_ok_and(|sandbox| Path::new(&sandbox.path).exists());
        if !is_namespace && let Some(engine) = engine_command(sandbox) {
            let details = format!("{}. {}", lookup_error.details, engine_advice(engine, selector, command));
            return lookup_error.with_details(details);
        }
        return error;
    }

    let is_about_sandbox = matches!(error.code, Code::InvalidNetns | Code::UnknownContainer);
    // An argument with a slash is the path of a network namespace, so it cannot name a Docker or podman container.
    if is_sandbox_known || !is_about_sandbox || sandbox.contains('/') {
        return error;
    }
    if let Some(engine) = engine_command(sandbox) {
        return error.with_details(engine_advice(engine, selector, command));
    }
    if command != "check" {
        let arguments = format!("{command} {} {}", quote(network), quote(sandbox));
        error.details = format!(
            "if {sandbox} is a container of Docker or podman, use `docker network {arguments}` or \
             `podman network {arguments}`\n  otherwise, {}",
            error.details
        );
    }
    error
}

fn engine_advice(engine: &str, selector: &Selector, command: &str) -> String {
    let Selector { network, sandbox, .. } = selector;
    // Docker and podman have no `network check`. Suggest `network connect` instead, because cnm can check only a
    // connected container.
    let command = if command == "check" { "connect" } else { command };
    format!(
        "{sandbox} is a {engine} container: use `{engine} network {command} {} {}`; the network must be \
         listed in `{engine} network ls`",
        quote(network),
        quote(sandbox)
    )
}

/// Whether `argument` names an existing network namespace, or a container that has a saved result. The result is
/// also `true` if `argument` is ambiguous, such as an id prefix that matches several containers.
fn is_known_sandbox(runtime: &Runtime, argument: &str) -> bool {
    let Ok(sandbox) = Sandbox::from_argument(argument) else { return false };
    let saved_results = runtime.cache.read().unwrap_or_default().saved_results;
    Path::new(&sandbox.path).exists()
        || saved_results.iter().any(|saved| sandbox.is_at(&saved.netns))
        || !matches!(container::find(&saved_results, argument), Ok(None))
}

/// Returns the advice to set up a cluster, if `overlay-agent` is neither configured nor running on this host.
pub fn missing_cluster_advice() -> Option<&'static str> {
    if Path::new(CONFIG_FILE).exists() || agent::ask::<IgnoredAny>(&Request::Status {}).is_ok() {
        return None;
    }
    Some(agent_protocol::NO_CLUSTER_ADVICE)
}

/// Warns if a new network is an overlay that needs `overlay-agent`, but this host is not in a cluster.
pub fn warn_of_missing_cluster(runtime: &Runtime, network: &NetworkConfig) {
    if network.overlay().is_some_and(|overlay| overlay.uses_agent())
        && let Some(advice) = missing_cluster_advice()
    {
        runtime.warn(format!("the new overlay does not reach other hosts yet, because {advice}"));
    }
}
