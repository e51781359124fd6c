//! Sets up an overlay network on a host that has no container in that overlay.
//!
//! Normally, the first container's ADD creates a network's links and rules. But some overlays are needed even on a host
//! without containers, to reach the containers of other hosts. These overlays have one of two options:
//!
//! - `ingress`: a container's published ports are reachable on every host, as in Docker's routing mesh.
//! - `podNetwork`: the overlay's containers are Kubernetes pods.
//!
//! To set up such an overlay, the host *joins* it: cnm calls ADD and then DEL for a temporary, empty network namespace
//! (a sandbox). For these overlays, DEL keeps the network's links and rules.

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

/// Calls [`join`] for the overlays that this host needs even without a container: those with the option `ingress` or
/// `podNetwork`. Skips an overlay if `is_selected` returns false for it. Continues after a failure.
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

/// Returns the overlays to set up even without a local container: those with the option `ingress` or `podNetwork`.
///
/// A podman overlay is included only if cnm has saved a copy of its configuration. podman does not report the removal
/// of a network, so without the copy, cnm would miss the removal, and the overlay's links would stay forever.
pub(crate) fn networks(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = store::networks(runtime)?;
    let is_removal_detectable =
        |network: &NetworkConfig| network.metadata.origin != Origin::Podman || has_copy(&network.name);
    networks.retain(|network| exists_without_containers(network) && is_removal_detectable(network));
    Ok(networks)
}

/// Sets up an overlay on this host, even if the host has no container in it. This is for overlays with the option
/// `ingress` or `podNetwork`.
///
/// - If the overlay's configuration file is gone, does nothing.
/// - If the overlay has a local container, creates nothing. With `ingress`, passes the overlay's settings to
///   `overlay-agent`.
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

    // Docker sets the policy of `FORWARD` to DROP only if host-wide forwarding is off when Docker starts. IPv6
    // forwarding can be enabled only host-wide, so an overlay with IPv6 must wait while Docker is starting.
    forwarding::check_docker_has_started(network)?;
    // Leave `net.ipv4.ip_forward` unchanged, and enable IPv4 forwarding on each link instead. Docker may start later,
    // and it sets the policy of `FORWARD` to DROP only if that sysctl is still off.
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
        // cnm's accept rules may be missing from another firewall, such as ufw. ADD does not always restore them: if
        // cnm's own nftables table is complete, ADD does not look at other firewalls. So run a repair, too.
        let errors = repair(runtime, &Locator::default(), &attachment, RepairMode::HostOnly)
            .map_or_else(|error| vec![error], |report| report.errors);
        detach(runtime, &attachment).and(if errors.is_empty() { Ok(()) } else { Err(join_errors(&errors)) })
    });
    joined.and(named_netns::remove(&name).map_err(|error| sandbox_error("delete", &error)))
}

/// Passes a network's settings to `overlay-agent`, if the network has the option `ingress`. The agent lacks these
/// settings if it was started after the network's containers.
///
/// This function calls STATUS of the plugin `vxlan-overlay`, because the plugin then sends the settings to the agent.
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
    // The sandbox's name needs a short hash of the network's name. The network's link group number is such a hash.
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
