//! Sets up an overlay network on a host that has no container in that overlay.
//!
//! Normally, the first container's ADD creates a network's links and rules. But a host needs some overlays even without
//! a local container, to reach the containers of other hosts. That is the case if the overlay has the option `ingress`
//! or `podNetwork`.
//!
//! To set up such an overlay, the host joins it: cnm calls ADD and then DEL for a temporary, empty network namespace.
//! For these overlays, DEL keeps the network's links and rules.

mod forwarding;

use std::io;
use std::path::Path;

use agent_protocol::EMPTY_SANDBOX_PREFIX;
use cni_protocol::{AttachmentId, Code, Command, Error, Version};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::Locator;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::{IfnameState, attach, detach, join_errors};
use cni_runtime::repair::{RepairMode, repair};
use cni_runtime::runtime::{ContainerVariables, Runtime, lock_network};
use linux::{Linux, named_netns};
use model::{LockMode, network_group};

use crate::engines::podman_copies::has_copy;
use crate::properties::DEFAULT_IFNAME;
use crate::store;

/// Whether a network is an overlay with `ingress`.
pub fn has_ingress(network: &NetworkConfig) -> bool {
    network.overlay().is_some_and(|overlay| overlay.has_ingress())
}

/// Whether a host needs a network's links and rules even without a local container.
pub fn exists_without_containers(network: &NetworkConfig) -> bool {
    network.overlay().is_some_and(|overlay| overlay.has_ingress() || overlay.is_pod_network())
}

/// Calls [`join`] for the overlays that this host needs even without a container. Skips an overlay if `is_selected`
/// returns false for it. Continues after a failure.
///
/// # Errors
/// If any network cannot be joined. The error combines the errors of all such networks.
pub fn join_all(runtime: &Runtime, is_selected: impl Fn(&NetworkConfig) -> bool) -> Result<(), Error> {
    let mut networks = networks(runtime)?;
    networks.retain(is_selected);
    let mut errors: Vec<Error> = Vec::new();
    for network in &networks {
        if let Err(error) = join(runtime, network) {
            // If one cause, such as a stopped agent, affects several networks, only the last error has the remedy.
            for earlier in errors.iter_mut().filter(|earlier| earlier.details == error.details) {
                earlier.details.clear();
            }
            errors.push(error.context(format!("network {}", network.name)));
        }
    }
    join_errors(&errors)
}

/// Returns the overlays to set up even without a local container.
///
/// An overlay that was created with podman is skipped if cnm has no copy of its configuration. cnm needs that copy to
/// notice when podman removes the network, because podman does not report the removal. Without the copy, the overlay's
/// links would never be deleted.
pub fn networks(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = store::networks(runtime)?;
    let is_removal_detectable =
        |network: &NetworkConfig| network.metadata.origin != Origin::Podman || has_copy(&network.name);
    networks.retain(|network| exists_without_containers(network) && is_removal_detectable(network));
    Ok(networks)
}

/// Sets up an overlay's links and firewall rules on this host, even if the host has no container in the overlay.
///
/// An overlay that has a container on this host needs no such setup. This function then only passes the overlay's
/// settings to `overlay-agent`, and only for overlays with `ingress`.
///
/// Does nothing if the overlay's configuration file is gone.
///
/// # Errors
/// If the sandbox cannot be connected; the sandbox is deleted in that case, too. The error is [`Code::TryAgain`] if the
/// network needs IPv6 forwarding while Docker is still starting.
pub fn join(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let _lock = lock_network(&network.name, LockMode::Exclusive)?;
    if !exists(&network.file)? {
        return Ok(());
    }

    remove_stale_sandbox(runtime, network)?;
    if !lifecycle::connected_endpoints(&mut Linux::open(None)?, Some(&network.name))?.is_empty() {
        inform_agent(runtime, network);
        return Ok(());
    }

    forwarding::check_docker_has_started(network)?;
    connect_empty_sandbox(runtime, &forwarding::without_ip_forward(runtime, network)?)?;
    forwarding::enable_ipv4_on_links(network)
}

fn connect_empty_sandbox(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let saved = empty_sandbox(network);
    let name = saved.id.container.clone();
    named_netns::create(&name).map_err(|error| sandbox_error("create", &error))?;
    let joined = attach(runtime, network, &saved, IfnameState::Free).and_then(|result| {
        let saved = SavedResult { result: Some(result), ..saved };
        // Run a repair, to restore any of cnm's accept rules that are missing from other firewalls, such as ufw. ADD
        // alone is not enough, because it does not look at other firewalls if cnm's own nftables table is complete.
        let errors = repair(runtime, &Locator::default(), &saved, RepairMode::HostOnly)
            .map_or_else(|error| vec![error], |report| report.errors);
        detach(runtime, &saved).and(join_errors(&errors))
    });
    joined.and(named_netns::remove(&name).map_err(|error| sandbox_error("delete", &error)))
}

/// Passes a network's settings to `overlay-agent`, if the network has the option `ingress`. The agent lacks these
/// settings if it was started after the network's containers.
fn inform_agent(runtime: &Runtime, network: &NetworkConfig) {
    if !has_ingress(network) {
        return;
    }
    let driver = network.main_plugin();
    let mut request = driver.request(network);
    // STATUS exists only since CNI 1.1.0.
    request["cniVersion"] = Version::V1_1_0.as_str().into();
    let runtime = &runtime.for_network(network);
    // STATUS is called only because it makes the plugin send the network's settings to the agent. Ignore the result,
    // which says whether the network is ready for a new container.
    let _ = runtime.call(Command::Status.as_str(), driver, &request, &ContainerVariables::default());
}

/// Removes the temporary sandbox that remains if a process is killed during [`join`]. The caller must hold the
/// network's lock.
pub(crate) fn remove_stale_sandbox(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let saved = empty_sandbox(network);
    if !exists(Path::new(&saved.netns))? {
        return Ok(());
    }
    detach(runtime, &saved)?;
    named_netns::remove(&saved.id.container).map_err(|error| sandbox_error("delete", &error))
}

/// Whether an attachment belongs to the temporary sandbox of [`join`], and not to a container.
pub(crate) fn is_empty_sandbox(saved: &SavedResult) -> bool {
    saved.id.container == empty_sandbox_name(&saved.id.network)
}

fn empty_sandbox_name(network: &str) -> String {
    // `network_group` serves here only as a short hash of the network's name.
    format!("{EMPTY_SANDBOX_PREFIX}{:08x}", network_group(network))
}

/// Returns a `SavedResult` for the temporary sandbox of [`join`].
fn empty_sandbox(network: &NetworkConfig) -> SavedResult {
    let name = empty_sandbox_name(&network.name);
    SavedResult {
        id: AttachmentId::new(&network.name, &name, DEFAULT_IFNAME),
        netns: named_netns::path(&name).to_string_lossy().into_owned(),
        config: network.bytes.clone(),
        ..SavedResult::default()
    }
}

fn exists(file: &Path) -> Result<bool, Error> {
    file.try_exists().map_err(|error| Error::io("look for", file, error))
}

fn sandbox_error(verb: &str, error: &io::Error) -> Error {
    Error::new(
        Code::InvalidNetns,
        format!("cannot {verb} the temporary network namespace /run/netns/cnm-ingress-*: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::network_after_loopback;

    #[test]
    fn an_overlay_after_loopback_has_ingress() {
        let network = network_after_loopback(r#"{"type": "vxlan-overlay", "vni": 7, "ingress": true}"#);
        assert!(has_ingress(&network));
    }
}
