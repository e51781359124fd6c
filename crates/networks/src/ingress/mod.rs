//! Sets up an overlay with `ingress` or `podNetwork` on a host that has no container in it. With `ingress`, every host
//! publishes the containers' ports. With `podNetwork`, the containers are Kubernetes pods.
//!
//! Normally, the first container's ADD creates a network's links and rules. But a host needs these overlays even
//! without a container, to reach the containers of other hosts. So the host "joins" the overlay: it calls ADD and then
//! DEL for a temporary, empty network namespace (a sandbox). For these overlays, DEL keeps the network's links and
//! rules.

mod forwarding;

use std::io;
use std::path::Path;

use cni::{Code, Command, Error, Version};
use libcni::cache::Attachment;
use libcni::configuration::NetworkConfig;
use libcni::endpoint::Locator;
use libcni::metadata::Origin;
use libcni::plugin_chain::{IfnameState, attach, detach, join_errors};
use libcni::repair::{RepairMode, repair};
use libcni::runtime::{ContainerVariables, Runtime, lock_network};
use linux::{Linux, named_netns};
use model::{LockMode, network_group};

use crate::engines::podman_copies::has_copy;
use crate::properties::DEFAULT_IFNAME;
use crate::store;

/// Whether a network is an overlay with `ingress`, whose published ports are reachable on every host.
pub fn has_ingress(network: &NetworkConfig) -> bool {
    network.overlay().is_some_and(|overlay| overlay.has_ingress())
}

/// Whether a host needs a network's links and rules even without a local container, to reach other hosts' containers.
pub fn exists_without_containers(network: &NetworkConfig) -> bool {
    network.overlay().is_some_and(|overlay| overlay.has_ingress() || overlay.is_pod_network())
}

/// Calls [`join`] to create the links and rules of each selected overlay with `ingress` or `podNetwork`. Continues
/// after a failure.
///
/// # Errors
/// If any network cannot be joined. The error combines the errors of all such networks.
pub fn join_all(runtime: &Runtime, is_selected: impl Fn(&NetworkConfig) -> bool) -> Result<(), Error> {
    let mut networks = networks(runtime)?;
    networks.retain(is_selected);
    let mut errors = Vec::new();
    for network in &networks {
        if let Err(error) = join(runtime, network) {
            errors.push(error.context(format!("network {}", network.name)));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(join_errors(&errors)) }
}

/// Returns the overlays to set up even without a local container: those that have `ingress` or `podNetwork`, and whose
/// removal cnm can detect.
///
/// podman does not report the removal of a network. cnm can detect the removal only if it has saved a copy of podman's
/// configuration. Without a copy, the overlay's links would stay forever.
pub(crate) fn networks(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = store::networks(runtime)?;
    let is_removal_detectable =
        |network: &NetworkConfig| network.metadata.origin != Origin::Podman || has_copy(&network.name);
    networks.retain(|network| exists_without_containers(network) && is_removal_detectable(network));
    Ok(networks)
}

/// Sets up an overlay with `ingress` or `podNetwork` on this host.
///
/// - If the overlay's configuration file is gone, does nothing.
/// - If the overlay has a local container, only passes any `ingress` settings to `overlay-agent`.
/// - Otherwise creates the missing links and rules, by connecting an empty sandbox and disconnecting it again.
///
/// # Errors
/// If the sandbox cannot be connected; it is then deleted. [`Code::TryAgain`] if the network needs IPv6 forwarding
/// while Docker is still starting.
pub fn join(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let _lock = lock_network(&network.name, LockMode::Exclusive)?;
    if !network.file.exists() {
        return Ok(());
    }

    remove_stale_sandbox(runtime, network)?;
    if !lifecycle::connected_endpoints(&mut Linux::open(None)?, Some(&network.name))?.is_empty() {
        inform_agent(runtime, network);
        return Ok(());
    }

    // IPv6 forwarding can be enabled only host-wide, so an overlay with IPv6 must wait while Docker is starting.
    forwarding::check_docker_has_started(network)?;
    // Docker may not have started yet, so enable IPv4 forwarding for each link instead of with `net.ipv4.ip_forward`.
    // If Docker finds that sysctl on when it starts, it does not set the policy of `FORWARD` to DROP.
    connect_empty_sandbox(runtime, &forwarding::without_ip_forward(runtime, network)?)?;
    forwarding::enable_ipv4_on_links(network)
}

/// Connects an empty sandbox to a network, and removes the sandbox again.
fn connect_empty_sandbox(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let attachment = empty_sandbox(network);
    let name = attachment.container_id.clone();
    named_netns::create(&name).map_err(|error| sandbox_error("create", &error))?;
    let joined = attach(runtime, network, &attachment, IfnameState::Free).and_then(|result| {
        let attachment = Attachment { result: Some(result), ..attachment };
        // Run a repair to restore cnm's accept rules in other programs' firewalls, such as ufw. ADD is not enough: it
        // skips those firewalls if no rule is missing from cnm's own nftables table.
        let errors = repair(runtime, &Locator::default(), &attachment, RepairMode::HostOnly)
            .map_or_else(|error| vec![error], |report| report.errors);
        detach(runtime, &attachment).and(if errors.is_empty() { Ok(()) } else { Err(join_errors(&errors)) })
    });
    joined.and(named_netns::remove(&name).map_err(|error| sandbox_error("delete", &error)))
}

/// Passes the settings of a network with `ingress` to `overlay-agent`. An agent that has started after the containers
/// lacks these settings. The plugin `vxlan-overlay` sends them as a side effect of STATUS.
fn inform_agent(runtime: &Runtime, network: &NetworkConfig) {
    if !has_ingress(network) {
        return;
    }
    let driver = network.main_plugin();
    let mut request = driver.request(network);
    // STATUS exists only since CNI 1.1.0.
    request["cniVersion"] = Version::V1_1_0.as_str().into();
    let runtime = &runtime.for_network(network);
    // Ignore the result of STATUS: it only says whether the network is ready for a new container.
    let _ = runtime.call(Command::Status.as_str(), driver, &request, &ContainerVariables::default());
}

/// Removes the temporary sandbox that remains if a process is killed during [`join`]. The caller must hold the
/// network's lock.
pub(crate) fn remove_stale_sandbox(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let attachment = empty_sandbox(network);
    if !Path::new(&attachment.netns).exists() {
        return Ok(());
    }
    detach(runtime, &attachment)?;
    named_netns::remove(&attachment.container_id).map_err(|error| sandbox_error("delete", &error))
}

/// Describes the temporary, empty sandbox whose ADD creates an overlay's links and rules on a host without containers.
fn empty_sandbox(network: &NetworkConfig) -> Attachment {
    // `network_group` serves as a short hash of the network's name.
    let name = format!("cnm-ingress-{:08x}", network_group(&network.name));
    Attachment {
        network: network.name.clone(),
        netns: named_netns::path(&name).to_string_lossy().into_owned(),
        container_id: name,
        ifname: DEFAULT_IFNAME.to_owned(),
        config: network.bytes.clone(),
        ..Attachment::default()
    }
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
