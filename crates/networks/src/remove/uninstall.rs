//! Removes what cnm has created on a host, for `cnm uninstall`: networks, links, firewall tables and state.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use cni::Error;
use libcni::cache::Attachment;
use libcni::configuration::NetworkConfig;
use libcni::container;
use libcni::endpoint::{LinkState, Locator};
use libcni::metadata::Origin;
use libcni::plugin_chain::network_of;
use libcni::runtime::Runtime;
use linux::Linux;
use model::{Change, ENCRYPTED_UNDERLAY, Kernel, LinkName, Netns, OVERLAY_AGENT_SOCKET, RoutingRule};
use netfilter::HostFirewall;
use system::lock::LOCK_FILES;

use crate::cluster::membership;
use crate::cni_status::default_bridge;
use crate::engines::multi_engine;
use crate::remove::prune::{self, PruneOptions};
use crate::remove::{IfInUse, remove_network};
use crate::store;

/// The directories with state that cnm creates when it needs them, and shares with runtimes and other plugins.
pub const STATE_DIRECTORIES: [&str; 6] = [
    "/etc/netns",
    "/var/lib/cni/networks",
    "/var/lib/cni/results",
    "/run/cni/tuning",
    "/run/docker/plugins",
    "/run/netns",
];
/// The files and directories that only cnm uses, beside the locks and what [`membership::leave`] deletes.
const OWN_STATE: [&str; 7] = [
    "/var/lib/cnm",
    "/run/cnm-repaired",
    OVERLAY_AGENT_SOCKET,
    "/run/overlay-agent.lock",
    libcni::published_ports::APPLIED_VALUES,
    "/run/overlay-agent.drained",
    "/run/docker/plugins/cnm-overlay.sock",
];
/// How many containers an error names.
const MAX_NAMED_CONTAINERS: usize = 5;

/// What [`clear_host`] has done.
#[derive(Debug, Default)]
pub struct Cleared {
    /// The names of the removed networks.
    pub networks: Vec<String>,
    /// Whether the host was a member of a cluster.
    pub has_left_cluster: bool,
}

/// Checks that nothing needs cnm.
///
/// # Errors
/// If a container uses a plugin or a network of cnm, or podman or Docker has a network with a driver of cnm.
pub fn check_unused(runtime: &Runtime) -> Result<(), Error> {
    prune::wait_for_deleted_sandboxes(runtime)?;
    let mut attachments = runtime.attachments()?;
    let locator = Locator::default();
    let networks = store::networks(runtime)?;
    attachments.retain(|attachment| {
        let endpoint = locator.locate(attachment);
        let is_foreign = endpoint.link_state == LinkState::Foreign || attachment.is_loopback();
        endpoint.is_in_use && !(is_foreign && is_independent(runtime, &networks, attachment))
    });
    let mut connected: Vec<String> =
        attachments.iter().map(|saved| format!("{} in {}", container::describe(saved), saved.network)).collect();
    for endpoint in lifecycle::connected_endpoints(&mut Linux::open(None)?, None)? {
        if attachments.iter().all(|saved| saved.container_id != endpoint.container) {
            connected.push(format!("{} in {}", endpoint.container, endpoint.network));
        }
    }
    if !connected.is_empty() {
        let more = if connected.len() > MAX_NAMED_CONTAINERS { ", …" } else { "" };
        connected.truncate(MAX_NAMED_CONTAINERS);
        return Err(Error::config(format!("containers are connected: {}{more}", connected.join(", "))).with_details(
            "stop them, or disconnect all of a network with `cnm prune --all NETWORK`. After \
             `cnm uninstall --restore-plugins`, it is enough to restart them at any time",
        ));
    }

    for network in multi_engine::descriptions(runtime)? {
        let engine = match network.metadata.origin {
            Origin::Podman => "podman",
            Origin::Docker => "docker",
            Origin::Cnm | Origin::Other => continue,
        };
        let name = &network.name;
        let file = network.file.display();
        return Err(Error::config(format!("the network {name} of {engine} has a driver of cnm"))
            .with_details(format!("run `{engine} network rm {name}`; if {engine} is not installed, delete {file}")));
    }
    Ok(())
}

/// Whether a container that another project's driver has connected uses no plugin, port or network of cnm.
fn is_independent(runtime: &Runtime, networks: &[NetworkConfig], attachment: &Attachment) -> bool {
    let is_of_cnm = |network: &NetworkConfig| network.metadata.origin == Origin::Cnm || network.is_built_in();
    let has_own_plugin = |network: NetworkConfig| {
        let ipam = network.ipam().and_then(|ipam| ipam.name());
        network.plugins.iter().map(|plugin| plugin.name.as_str()).chain(ipam).any(|kind| runtime.is_own_plugin(kind))
    };
    let ports = HostFirewall::new(linux::is_own_address).has_ports_in_nftables(&attachment.owner());

    attachment.result.is_some()
        && !networks.iter().any(|network| network.name == attachment.network && is_of_cnm(network))
        && network_of(runtime, attachment).is_ok_and(|network| !has_own_plugin(network))
        && ports.is_ok_and(|has_ports| !has_ports)
}

/// What [`clear_host`] would do.
pub fn plan(runtime: &Runtime) -> Result<Cleared, Error> {
    let networks = store::networks(runtime)?.into_iter().filter(is_removed).map(|network| network.name).collect();
    Ok(Cleared { networks, has_left_cluster: membership::is_member() })
}

/// Whether `cnm network create` has written the file of a network.
fn is_removed(network: &NetworkConfig) -> bool {
    network.metadata.origin == Origin::Cnm && !network.is_built_in()
}

/// Removes the networks of `cnm network create`, leaves the cluster, and deletes the links, firewall tables and state
/// of cnm. Call [`check_unused`] first. Configurations that somebody else has written stay.
pub fn clear_host(runtime: &Runtime) -> Result<Cleared, Error> {
    let networks = remove_networks(runtime)?;
    let has_left_cluster = membership::is_member();
    if has_left_cluster && membership::leave_when_idle(runtime)?.is_none() {
        runtime.warn("overlay-agent did not run, so free this host's subnets on another one: cnm cluster rm HOST");
    }

    delete_tunnels(&mut Linux::open(None)?)?;
    lifecycle::delete_stale_rules(&mut Linux::open(None)?)?;
    if !HostFirewall::new(linux::is_own_address).delete_tables()? {
        runtime.warn("table inet cnm is kept, because its chain admin has your rules");
    }

    let resolver = dns::Directory::unlocked();
    OWN_STATE.iter().chain(&LOCK_FILES).map(Path::new).chain([resolver.path()]).try_for_each(delete_path)?;
    Ok(Cleared { networks, has_left_cluster })
}

/// Removes the networks of `cnm network create`, and returns their names. Of others, it deletes what the plugins of cnm
/// have created.
fn remove_networks(runtime: &Runtime) -> Result<Vec<String>, Error> {
    let mut removed = Vec::new();
    let mut has_built_in_bridge = false;
    for network in store::networks(runtime)? {
        has_built_in_bridge |= default_bridge::is_replaceable(&network);
        if is_removed(&network) {
            let _lock = runtime.lock_configurations()?;
            remove_network(runtime, &network, IfInUse::Refuse)?;
            removed.push(network.name);
        }
    }

    let mut host = Linux::open(None)?;
    let mut stale: BTreeSet<String> = lifecycle::networks_with_links(&mut host)?.into_iter().collect();
    let attachments = runtime.attachments()?;
    let locator = Locator::default();
    stale.extend(attachments.iter().map(|attachment| attachment.network.clone()));
    // These are containers of other plugins, which keep their networks.
    for running in attachments.iter().filter(|attachment| locator.locate(attachment).is_in_use) {
        stale.remove(&running.network);
    }
    for name in stale {
        // A network of other plugins must not prevent the uninstallation.
        if let Err(error) = prune::prune(runtime, &name, &PruneOptions::default()) {
            runtime.warn(error);
        }
        // GC keeps the links of a network with `ingress`.
        lifecycle::delete_unused_links(&mut host, &name)?;
    }

    if has_built_in_bridge {
        host_local::delete_network(None, default_bridge::NAME)?;
    }
    Ok(removed)
}

/// Deletes the WireGuard device of encrypted networks and its routing rules, which outlive `overlay-agent`.
fn delete_tunnels(host: &mut dyn Kernel) -> Result<(), Error> {
    let existing = host.rules()?;
    let subnets = existing.iter().filter(|rule| rule.iif == ENCRYPTED_UNDERLAY).map(|rule| rule.dst);
    let of_tunnels: Vec<RoutingRule> = subnets
        .filter(|subnet| subnet.prefix_len() > 0)
        .flat_map(|subnet| RoutingRule::of_tunnels(ENCRYPTED_UNDERLAY, subnet))
        .collect();

    // The device comes first, because the rules protect it.
    let device = LinkName::Name(ENCRYPTED_UNDERLAY.to_owned());
    let mut changes = Vec::from_iter(host.link(Netns::Host, &device)?.map(|_| Change::DeleteLink(device)));
    changes.extend(existing.into_iter().filter(|rule| of_tunnels.contains(rule)).map(Change::DeleteRule));
    Ok(host.apply(Netns::Host, &changes).into_iter().collect::<Result<(), _>>()?)
}

/// Deletes a file, or a directory with its content.
fn delete_path(path: &Path) -> Result<(), Error> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("delete", path, error)),
        _ => Ok(()),
    }
}
