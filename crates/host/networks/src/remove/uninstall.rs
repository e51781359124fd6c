//! Removes what cnm has created on a host, for `cnm uninstall`: networks, links, firewall tables and state.
//!
//! [`check_unused`] first makes sure that no container, and no Docker or podman network, still needs cnm.
//! [`clear_host`] then does the removal.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_choice::PluginOrigin;
use cni_runtime::runtime::Runtime;
use dns_tables::GatewayRedirection;
use installed_runtimes::InstalledRuntime;
use linux::Linux;
use model::{Change, ENCRYPTED_UNDERLAY, Kernel, KernelNames, LinkName, Netns, OVERLAY_AGENT_SOCKET, RoutingRule};
use netfilter::HostFirewall;
use system::lock::LOCK_FILES;
use system::programs::is_own_daemon;
use system::running::Signal;

use crate::cluster::membership;
use crate::cni_status::default_bridge;
use crate::daemon_socket::Listener;
use crate::engines::multi_engine;
use crate::remove::prune::{self, PruneOptions};
use crate::remove::{IfInUse, remove_network};
use crate::{routing_block, store};

/// The state directories that cnm shares with runtimes and other plugins. cnm creates them on demand.
///
/// `cnm uninstall` deletes such a directory only if it is empty, and did not exist before `cnm install`.
pub const STATE_DIRECTORIES: [&str; 6] = [
    "/etc/netns",
    "/var/lib/cni/networks",
    "/var/lib/cni/results",
    "/run/cni/tuning",
    "/run/docker/plugins",
    "/run/netns",
];
/// The state files and directories that only cnm uses, and that `cnm uninstall` deletes.
///
/// The list omits the lock files in [`LOCK_FILES`]. It also omits the files of the host's cluster membership, which are
/// deleted when the host leaves the cluster.
const OWN_STATE: [&str; 15] = [
    "/var/lib/cnm",
    "/run/cnm-repaired",
    netfilter::admin_rules::ADMIN_RULES_DIRECTORY,
    "/var/lib/cni/repaired",
    netfilter::records::FILES.preferred,
    netfilter::records::FILES.fallback,
    OVERLAY_AGENT_SOCKET,
    "/run/overlay-agent.lock",
    netfilter::ALLOW_LISTS_DIRECTORY,
    netfilter::refusals::DIRECTORY,
    "/run/overlay-agent.drained",
    "/run/overlay-agent.health",
    crate::readiness::ENGINE_PROBLEMS,
    crate::store::stop_signals::DIRECTORY,
    "/run/docker/plugins/cnm-overlay.sock",
];
const MAX_NAMED_CONTAINERS: usize = 5;

/// A report for `cnm uninstall` of what [`clear_host`] has removed, or would remove.
#[derive(Debug, Default)]
pub struct Cleared {
    /// The names of the removed networks.
    pub networks: Vec<String>,
    /// Whether the host was a member of a cluster.
    pub has_left_cluster: bool,
    /// The links that cnm has created, and leaves to the containers of other plugins.
    pub kept_links: Vec<String>,
}

/// Checks that no container or engine depends on cnm, so that cnm can be uninstalled.
///
/// # Errors
/// If a container uses one of cnm's plugins or networks, or a podman or Docker network uses cnm's driver.
pub fn check_unused(runtime: &Runtime) -> Result<(), Error> {
    prune::wait_for_deleted_sandboxes(runtime)?;
    let mut saved_results = runtime.complete_saved_results()?;
    let locator = Locator::default();
    let networks = store::networks(runtime)?;
    let runtimes = installed_runtimes::find();
    saved_results.retain(|saved| {
        let endpoint = locator.locate(saved);
        let is_foreign = endpoint.link_state == LinkState::Foreign || saved.is_loopback();
        endpoint.is_in_use && !(is_foreign && works_without_cnm(runtime, &runtimes, &networks, saved))
    });
    let mut connected: Vec<String> =
        saved_results.iter().map(|saved| format!("{} in {}", container::describe(saved), saved.id.network)).collect();
    // `saved_results` misses a container that has no file in `/var/lib/cni/results`. Find such containers by their
    // links in the kernel, in all networks.
    for endpoint in lifecycle::connected_endpoints(&mut Linux::open(None)?, None)? {
        if saved_results.iter().all(|saved| saved.id.container != endpoint.container) {
            connected.push(format!("{} in {}", endpoint.container, endpoint.network));
        }
    }
    if !connected.is_empty() {
        let ellipsis = if connected.len() > MAX_NAMED_CONTAINERS { ", …" } else { "" };
        connected.truncate(MAX_NAMED_CONTAINERS);
        return Err(Error::config(format!(
            "cannot uninstall while containers are connected: {}{ellipsis}",
            connected.join(", ")
        ))
        .with_details(
            "stop them, or disconnect all containers of a network with `cnm prune --all NETWORK`; then run \
             `cnm uninstall` again. Or run `cnm uninstall --restore-plugins` and restart the containers: they then \
             use the plugins that were installed before cnm, and can keep running",
        ));
    }

    for network in multi_engine::descriptions(runtime)? {
        let Some(engine) = network.metadata.origin.engine().map(str::to_lowercase) else { continue };
        let name = &network.name;
        let file = network.file.display();
        return Err(Error::config(format!("the network {name} of {engine} uses cnm's network driver"))
            .with_details(format!("run `{engine} network rm {name}`; if {engine} is not installed, delete {file}")));
    }
    Ok(())
}

/// Whether a container keeps working without cnm: it uses none of cnm's plugins or networks, has no published port
/// in cnm's nftables tables, and does not ask cnm's resolver.
fn works_without_cnm(
    runtime: &Runtime,
    runtimes: &[InstalledRuntime],
    networks: &[NetworkConfig],
    saved: &SavedResult,
) -> bool {
    let is_cnm_network = |network: &NetworkConfig| network.metadata.origin == Origin::Cnm || network.is_built_in();
    let has_ports = HostFirewall::new(linux::is_own_address).has_ports_in_nftables(&saved.id);
    // After a restart of the container, cnm may still have a file with its earlier sandbox.
    let has_resolver = resolver_client::Directory::unlocked()
        .read_sandbox(&saved.id.tag().to_string())
        .and_then(|sandbox| sandbox.map_or(Ok(false), |sandbox| sandbox.is_at(&saved.netns)));

    saved.result.is_some()
        && !networks.iter().any(|network| network.name == saved.id.network && is_cnm_network(network))
        && network_of(runtime, saved).is_ok_and(|network| has_only_foreign_plugins(runtime, runtimes, &network))
        && matches!(has_ports, Ok(false))
        && matches!(has_resolver, Ok(false))
}

/// Whether the runtime that has run another project's main plugin for a network needs none of cnm's plugins for it.
fn has_only_foreign_plugins(runtime: &Runtime, runtimes: &[InstalledRuntime], network: &NetworkConfig) -> bool {
    let ipam = network.ipam().and_then(|ipam| ipam.name());
    let names = Vec::from_iter(network.plugins.iter().map(|plugin| plugin.name.as_str()).chain(ipam));
    if names
        .iter()
        .all(|name| matches!(runtime.plugin_origin(name), Ok(PluginOrigin::Foreign | PluginOrigin::NotInstalled)))
    {
        return true;
    }

    // cnm's plugins come first in `CNI_PATH`, but a runtime may search other directories.
    runtimes.iter().filter_map(InstalledRuntime::cni).any(|settings| {
        let runtime = settings.apply_to(runtime);
        names.iter().all(|name| matches!(runtime.plugin_origin(name), Ok(PluginOrigin::Foreign)))
    })
}

/// Returns what [`clear_host`] would remove, without changing anything.
pub fn plan(runtime: &Runtime) -> Result<Cleared, Error> {
    let networks =
        store::networks(runtime)?.into_iter().filter(is_created_by_cnm).map(|network| network.name).collect();
    Ok(Cleared { networks, has_left_cluster: membership::is_member(), kept_links: Vec::new() })
}

fn is_created_by_cnm(network: &NetworkConfig) -> bool {
    network.metadata.origin == Origin::Cnm && !network.is_built_in()
}

/// Removes the networks that `cnm network create` has created, leaves the cluster, and deletes cnm's links, firewall
/// tables and state. Other network configuration files are kept. Call [`check_unused`] first.
pub fn clear_host(runtime: &Runtime) -> Result<Cleared, Error> {
    let networks = remove_networks(runtime)?;
    let has_left_cluster = membership::is_member();
    if has_left_cluster && membership::leave_when_idle(runtime)?.is_none() {
        runtime.warn(
            "overlay-agent was not running, so the other hosts do not know that this host has left; to release this \
             host's subnets, run on another host: cnm cluster rm HOST",
        );
    }

    delete_tunnels(&mut Linux::open(None)?)?;
    lifecycle::delete_stale_rules(&mut Linux::open(None)?)?;
    if !HostFirewall::new(linux::is_own_address).delete_tables()? {
        runtime.warn(
            "table inet cnm is kept, because its chain `admin` has your rules; if you do not need them, run: \
             nft delete table inet cnm",
        );
    }

    let kept_links = delete_or_disown_links()?;
    remove_resolver()?;
    routing_block::uninstall(runtime)?;
    remove_dhcp_daemon(runtime)?;
    delete_address_files(runtime)?;
    OWN_STATE.iter().chain(&LOCK_FILES).map(Path::new).try_for_each(delete_path)?;
    Ok(Cleared { networks, has_left_cluster, kept_links })
}

/// Deletes the remaining links of networks. Returns those that stay, because other plugins' containers use them.
fn delete_or_disown_links() -> Result<Vec<String>, Error> {
    let mut host = Linux::open(None)?;
    let mut kept = Vec::new();
    for network in BTreeSet::from_iter(lifecycle::networks_with_links(&mut host)?) {
        if lifecycle::delete_unused_links(&mut host, &network)?.is_empty() {
            kept.extend(lifecycle::disown_links(&mut host, &network)?);
        }
    }
    Ok(kept)
}

/// Ends the resolver, and deletes its table and files. It still runs if another project's `dnsname` has disconnected
/// one of its containers.
fn remove_resolver() -> Result<(), Error> {
    let directory = resolver_client::Directory::unlocked();
    end_own_daemon(&directory.socket())?;
    GatewayRedirection::delete()?;
    delete_path(directory.path())
}

/// Ends the DHCP daemon, and deletes its files, unless it still has to renew or release a lease.
fn remove_dhcp_daemon(runtime: &Runtime) -> Result<(), Error> {
    let socket = dhcp::default_socket();
    if dhcp::has_leases() && !matches!(Listener::at(&socket), Listener::Absent | Listener::Dead) {
        runtime.warn("cnm's DHCP daemon still has leases; it exits when their containers have stopped");
        return Ok(());
    }
    end_own_daemon(&socket)?;
    dhcp::own_files().iter().try_for_each(|path| delete_path(path))
}

/// Ends the daemon that listens on `socket`, and deletes the socket, if the daemon is cnm's.
fn end_own_daemon(socket: &Path) -> Result<(), Error> {
    let Listener::Running(Some(process)) = Listener::at(socket) else { return Ok(()) };
    if !is_own_daemon(&process.path("exe")) {
        return Ok(());
    }
    process.end(Signal::SIGTERM).map_err(|error| {
        Error::new(Code::Io, format!("cannot end the daemon at {}: {error}", socket.display()))
            .with_details("stop that process yourself, and run `cnm uninstall` again")
    })?;
    delete_path(socket)
}

/// Deletes the files that only cnm's `host-local` has. The reference plugin goes on using the reservations.
fn delete_address_files(runtime: &Runtime) -> Result<(), Error> {
    let networks = store::networks(runtime)?;
    let mut data_dirs = BTreeSet::from_iter(networks.iter().map(|network| network.ipam()?.data_dir()));
    data_dirs.insert(None);
    data_dirs.into_iter().try_for_each(host_local::delete_own_files)?;
    host_local::delete_all_holders()
}

/// Removes the networks that `cnm network create` has created, and returns their names.
///
/// All other networks keep their configuration files. Only their stale state is deleted, such as the links, firewall
/// rules and address reservations of containers that are gone.
fn remove_networks(runtime: &Runtime) -> Result<Vec<String>, Error> {
    let mut removed = Vec::new();
    let mut has_built_in_bridge = false;
    for network in store::networks(runtime)? {
        has_built_in_bridge |= default_bridge::is_built_in_bridge(&network);
        if is_created_by_cnm(&network) {
            let _lock = runtime.lock_configurations()?;
            remove_network(runtime, &network, IfInUse::Refuse)?;
            removed.push(network.name);
        }
    }

    let mut host = Linux::open(None)?;
    let mut stale_networks: BTreeSet<String> = lifecycle::networks_with_links(&mut host)?.into_iter().collect();
    let saved_results = runtime.complete_saved_results()?;
    let locator = Locator::default();
    stale_networks.extend(saved_results.iter().map(|saved| saved.id.network.clone()));
    // Skip the networks with running containers. `check_unused` has verified that those containers do not use cnm.
    for running in saved_results.iter().filter(|saved| locator.locate(saved).is_in_use) {
        stale_networks.remove(&running.id.network);
    }
    for name in stale_networks {
        // Only warn: a failure of another project's plugin must not prevent the uninstallation.
        if let Err(error) = prune::prune(runtime, &name, &PruneOptions::default()) {
            runtime.warn(format!(
                "{error}; the uninstallation continues, but address reservations or firewall rules of network \
                 {name} may remain"
            ));
        }
        // If the network has the option `ingress`, `prune` keeps the links even when no container is left.
        lifecycle::delete_unused_links(&mut host, &name)?;
    }

    if has_built_in_bridge {
        // `None` selects host-local's default `dataDir`.
        host_local::delete_network(None, default_bridge::NAME)?;
    }
    Ok(removed)
}

/// Deletes the WireGuard device of encrypted networks and its routing rules, which outlive `overlay-agent`.
fn delete_tunnels(host: &mut dyn Kernel) -> Result<(), Error> {
    let host_rules = host.rules()?;
    // The rules to delete are the ones that `RoutingRule::of_tunnels` returns for the subnet of the hosts' WireGuard
    // addresses. Read that subnet from the installed rule `iif DEVICE to SUBNET`. Among the rules for the WireGuard
    // device, only that rule has a destination other than `::/0`.
    let subnets = host_rules.iter().filter(|rule| rule.iif == ENCRYPTED_UNDERLAY).map(|rule| rule.dst);
    let tunnel_rules: Vec<RoutingRule> = subnets
        .filter(|subnet| subnet.prefix_len() > 0)
        .flat_map(|subnet| RoutingRule::of_tunnels(ENCRYPTED_UNDERLAY, subnet))
        .collect();

    // Delete the device first, so that it never exists without the routing rules that restrict its traffic.
    let device = LinkName::Name(ENCRYPTED_UNDERLAY.to_owned());
    let mut changes = Vec::new();
    if host.link(Netns::Host, &device)?.is_some() {
        changes.push(Change::DeleteLink(device));
    }
    changes.extend(host_rules.into_iter().filter(|rule| tunnel_rules.contains(rule)).map(Change::DeleteRule));
    Ok(host.apply(Netns::Host, &changes).into_iter().collect::<Result<(), _>>()?)
}

fn delete_path(path: &Path) -> Result<(), Error> {
    let result = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match result {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("delete", path, error)),
        _ => Ok(()),
    }
}
