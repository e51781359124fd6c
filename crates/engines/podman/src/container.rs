//! The subcommands `setup` and `teardown` of cnm's network driver for podman. netavark runs them to connect a container
//! to a network and to disconnect it.

use std::time::Duration;

use cni_protocol::{AddResult, Code, Error, Version};
use cni_runtime::cache::{Object, SavedResult};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::POD_NAME;
use cni_runtime::live_keys::LiveValues;
use cni_runtime::plugin_chain::{detach, network_of, parse_result};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{Runtime, is_rootless_podman, lock_network};
use cni_runtime::sandbox::{Sandbox, lock};
use engine_client::owner::STARTING;
use engine_client::podman::internals::is_container_netns;
use linux::Linux;
use model::{AttachmentId, KernelNames, LockMode};
use networks::connect::attach::{Connector, follow_disconnection};
use networks::connect::host_binding;
use networks::connect::publish::refuse_unguarded_ports;
use networks::connect::stable_mac::request_stable_mac;
use networks::engines::podman_copies::has_copy;
use networks::ingress::has_ingress;
use networks::new_network::{Conflist, Driver};
use networks::readiness::is_health_followed;
use networks::store::holders;
use networks::store::podman::{HAS_FORWARDER, configuration, share_directory_with_resolver};
use resolver_client::{RESOLVER_ADDRESS, attachment_address, revive_resolver};
use serde_json::{Value, json};
use system::wait::wait_until;

use crate::messages::{Request, status_block};
use crate::ports::{Ipv6Loopback, NetworkPorts, PortMapping};
use crate::rootless::refuse_rootless_overlay;
use crate::{dns_servers, stale};

/// podman's option that sets a name for the host's end of a container's veth pair.
const HOST_INTERFACE_NAME: &str = "host_interface_name";
/// How long the kernel may need to destroy the network namespace of an ended container.
const DESTRUCTION_TIMEOUT: Duration = Duration::from_secs(2);
const DESTRUCTION_INTERVAL: Duration = Duration::from_millis(50);

/// Connects a container, and returns its addresses for `podman inspect`.
///
/// # Errors
/// If any step fails. The completed steps are then undone.
pub(crate) fn setup(runtime: &Runtime, driver: Driver, netns: &str, request: &Request) -> Result<Value, Error> {
    refuse_rootless_overlay(driver)?;
    let host_ifname = host_interface_name(request)?;
    let mut saved = build_saved_result(driver, netns, request)?;
    let network = with_current_keys(runtime, &saved)?;
    saved.config.clone_from(&network.bytes);
    request_stable_mac(&network, &mut saved);

    refuse_unguarded_ports(runtime, &network, request.port_mappings.iter().flatten().flat_map(PortMapping::to_cni))?;
    warn_of_skipped_ports(runtime, request);

    let connect = || connect(runtime, driver, request, &network, &saved, host_ifname);
    let mut ended =
        finish_clean_up(runtime, &saved, stale::disconnect_expected(runtime, &network, &request.container_name));
    let mut connected = connect();
    if connected.is_ok() {
        return connected;
    }

    // An ended container with another name may have the port or the address.
    ended.extend(finish_clean_up(runtime, &saved, stale::disconnect_all(runtime)));
    if ended.is_empty() {
        return connected;
    }
    // The kernel destroys a network namespace in the background, and reports no event. Until then, nobody can delete
    // the macvlan in it, or use its MAC address.
    let needs_mac = driver == Driver::Macvlan && stale::includes_mac_of(&ended, &saved);
    let timeout = if needs_mac { DESTRUCTION_TIMEOUT } else { Duration::ZERO };
    wait_until(timeout, DESTRUCTION_INTERVAL, || {
        connected = connect();
        connected.is_ok()
    });
    connected
}

/// Makes one attempt to connect the container of `saved`, and returns the response to `setup`.
fn connect(
    runtime: &Runtime,
    driver: Driver,
    request: &Request,
    network: &NetworkConfig,
    saved: &SavedResult,
    host_ifname: Option<&str>,
) -> Result<Value, Error> {
    let AttachmentId { network: name, ifname, .. } = &saved.id;
    let mut connector = Connector::lock_for(runtime, saved)?;
    let sandbox = Sandbox::from_argument(&saved.netns)?;
    if sandbox.has_interface(ifname)? {
        let other_result =
            connector.saved_results.iter().find(|other| other.id.ifname == *ifname && sandbox.is_at(&other.netns));
        return Err(interface_exists_error(
            request,
            other_result.map(|other| &other.id.network).filter(|other| *other != name),
        ));
    }
    // The interface does not exist, so a saved result for it is stale, for example after a crash of the host.
    if let Some(stale) = runtime.cache.read_again(saved) {
        connector.remove_stale(&stale)?;
    }

    let mut bound = saved.clone();
    host_binding::inherit(runtime, network, &mut bound, &connector.saved_results)?;
    let saved = &bound;

    keep_rootless_addresses(runtime, saved);
    let connected = connector.connect(network, saved, |result| {
        if let Some(name) = host_ifname {
            add_host_altname(saved, &parse_result(&result, network.known_version()?)?, name)?;
        }
        if network.has_plugin(PluginKind::Dnsname) {
            dns_servers::request(saved, &connector.saved_results)?;
            share_directory_with_resolver()?;
        }
        response(driver, &result, saved)
    });
    if connected.is_ok() {
        // A power cut calls no `teardown`.
        keep_rootless_addresses(runtime, saved);
    } else {
        // Release the connector's locks, because `delete_unused_links` locks the network again.
        drop(connector);
        // Ignore an error of this clean-up: the original error is more useful.
        let _ = delete_unused_links(runtime, saved);
    }
    connected
}

/// Deletes the unused links of the networks from which `ended` containers were disconnected, except in the network that
/// `joining` is about to use. Returns the ended attachments. A failure is only a warning.
fn finish_clean_up(
    runtime: &Runtime,
    joining: &SavedResult,
    ended: Result<Vec<SavedResult>, Error>,
) -> Vec<SavedResult> {
    let joined = &joining.id.network;
    let ended = ended.inspect_err(|error| stale::warn(runtime, joined, error)).unwrap_or_default();
    for saved in ended.iter().filter(|saved| saved.id.network != *joined) {
        delete_unused_links(runtime, saved).unwrap_or_else(|error| stale::warn(runtime, &saved.id.network, &error));
    }
    ended
}

/// Restores and saves which container had each address of a rootless network. A failure is only a warning.
fn keep_rootless_addresses(runtime: &Runtime, saved: &SavedResult) {
    if !is_rootless_podman() {
        return;
    }
    let merged = network_of(runtime, saved).and_then(|network| holders::merge_with_copy(&network));
    if let Err(error) = merged.and_then(|()| holders::delete_stale_copies()) {
        runtime.warn(format!("containers may not get their earlier addresses back: {error}"));
    }
}

/// Returns an attachment's network with the live keys of its file. podman's API service may have older ones in memory.
pub(crate) fn with_current_keys(runtime: &Runtime, saved: &SavedResult) -> Result<NetworkConfig, Error> {
    let passed = NetworkConfig::from_saved(&saved.config, &runtime.config_dir)?;
    let mut current = passed.clone();
    match runtime.refresh(&mut current)? {
        LiveValues { mistake: Some(mistake), .. } => Err(mistake),
        LiveValues { has_file: true, .. } if current != passed => {
            Conflist::from_network(&current)?.to_network(&runtime.config_dir)
        }
        _ => Ok(passed),
    }
}

/// Converts the result of ADD to the response to `setup`.
pub(crate) fn response(driver: Driver, result: &Object, saved: &SavedResult) -> Result<Value, Error> {
    let mut result = parse_result(result, Version::V1_0_0)?;
    append_host_search_domains(driver, &mut result.dns.search);
    if result.dns.nameservers == [RESOLVER_ADDRESS.to_string()] && is_container_netns(&saved.netns) {
        result.dns.nameservers.push(attachment_address(&saved.id.tag().to_string()).to_string());
    }
    status_block(&result, &saved.id.ifname)
}

fn select_ports(request: &Request, loopback: Ipv6Loopback) -> NetworkPorts {
    NetworkPorts::select(request.port_mappings.as_deref().unwrap_or_default(), &request.network, loopback)
}

/// Warns of the ports that this network does not publish. Rootless podman forwards them itself.
fn warn_of_skipped_ports(runtime: &Runtime, request: &Request) {
    if let Some(host_port) = select_ports(request, Ipv6Loopback::Refused).skipped
        && !is_rootless_podman()
    {
        runtime.warn(format!(
            "network {} does not publish port {host_port}: the container has no address of the port's family in it",
            request.network.name
        ));
    }
}

/// Appends the host's DNS search domains to `search` if the container is directly on the host's LAN. An empty `search`
/// is left empty: podman adds the host's domains itself if, and only if, the driver returns no search domains.
fn append_host_search_domains(driver: Driver, search: &mut Vec<String>) {
    if search.is_empty() || !matches!(driver, Driver::Macvlan | Driver::Ipvlan | Driver::UnmanagedBridge) {
        return;
    }
    for domain in resolver_client::ResolvConf::read().search {
        if !search.contains(&domain) {
            search.push(domain);
        }
    }
}

/// Returns the error for an interface name that the container already uses. If the existing interface belongs to
/// another network, `other_network` is that network's name.
fn interface_exists_error(request: &Request, other_network: Option<&String>) -> Error {
    let container = &request.container_name;
    let ifname = &request.network_options.interface_name;
    let advice = match other_network {
        // After a failed `podman network connect`, podman still lists the container as connected. So the user must run
        // `podman network disconnect` before the other commands.
        Some(network) => format!(
            "`cnm connect` has created {ifname}, so podman does not know that this interface name is taken; free \
             the name with these commands, then try again: \
             podman network disconnect {} {container} && \
             cnm disconnect {network} {container} && cnm connect {network} {container} --ifname net1",
            request.network.name
        ),
        None => "rename or delete that interface, or restart the container".to_owned(),
    };
    Error::new(Code::InvalidEnvironment, format!("the container {container} already has an interface {ifname}"))
        .with_details(advice)
}

/// Returns the value of the container's option `host_interface_name` for this network.
///
/// # Errors
/// If podman passes another option, which the driver does not know.
fn host_interface_name(request: &Request) -> Result<Option<&str>, Error> {
    let mut host_ifname = None;
    for (name, value) in request.network_options.options.iter().flatten() {
        if name != HOST_INTERFACE_NAME {
            let msg = format!("network {}: the driver does not support the option {name}", request.network.name);
            return Err(Error::config(msg).with_details("leave it out of podman's option --network"));
        }
        cni_protocol::validate_ifname(value)?;
        host_ifname = Some(value.as_str());
    }
    Ok(host_ifname)
}

/// Adds `name` as an altname to the host's end of the veth pair. The primary name must stay, because the plugins find
/// the link by that name.
fn add_host_altname(saved: &SavedResult, result: &AddResult, name: &str) -> Result<(), Error> {
    let host_link = saved.id.host_link();
    if result.interfaces.iter().all(|link| link.name != host_link) {
        return Err(Error::config(format!(
            "option {HOST_INTERFACE_NAME}: containers of this network have no interface on the host"
        ))
        .with_details("leave it out of podman's option --network"));
    }
    Ok(linux::add_alternative_name(&host_link, name)?)
}

/// Disconnects a container. Succeeds if it is not connected.
///
/// # Errors
/// If a plugin fails. The call can then be repeated.
pub(crate) fn teardown(runtime: &Runtime, driver: Driver, netns: &str, request: &Request) -> Result<(), Error> {
    let requested = build_without_configuration(netns, request)?;
    let lock = lock(netns)?;
    // Prefer the saved result from `setup`, because it has the configuration and the result of ADD. The network's
    // options may have become invalid since.
    let saved = match runtime.cache.read_again(&requested) {
        Some(saved) => saved,
        None => build_saved_result(driver, netns, request)?,
    };
    revive_resolver(&saved.id);
    detach(runtime, &saved)?;
    keep_rootless_addresses(runtime, &saved);
    match runtime.cache.read_container(&saved.id.container) {
        Ok(content) => follow_disconnection(runtime, &saved, &content.saved_results),
        Err(error) => runtime.warn(error),
    }
    drop(lock);
    delete_unused_links(runtime, &saved)
}

/// Deletes a network's bridge and its other links on the host, unless a container still uses the network. The deletion
/// cannot wait for `podman network rm`, because netavark does not report that command to drivers.
///
/// An overlay with the option `ingress` normally keeps its links, because this host needs them to publish the ports of
/// other hosts' containers.
fn delete_unused_links(runtime: &Runtime, saved: &SavedResult) -> Result<(), Error> {
    let network = &saved.id.network;
    // Keep the links of an `ingress` overlay only if `cnm repair` can delete them after `podman network rm`. To notice
    // that podman has removed a network, `cnm repair` needs cnm's saved copy of that network's configuration.
    let keeps_links = has_copy(network) && has_ingress(&NetworkConfig::from_saved(&saved.config, &runtime.config_dir)?);
    if keeps_links || runtime.cache.has_attachment_to(network) {
        return Ok(());
    }
    // Lock, so that no container is connected between the check that the bridge is unused and its deletion.
    let _lock = lock_network(network, LockMode::Exclusive)?;
    lifecycle::delete_unused_links(&mut Linux::open(None)?, network).map(drop)
}

/// Converts netavark's `setup` or `teardown` request to a `SavedResult`.
pub(crate) fn build_saved_result(driver: Driver, netns: &str, request: &Request) -> Result<SavedResult, Error> {
    let saved = build_without_configuration(netns, request)?;
    let conflist = configuration(driver, &request.network)?;
    let has_forwarder = conflist.has_capability(HAS_FORWARDER);
    let loopback = if has_forwarder { Ipv6Loopback::Accepted } else { Ipv6Loopback::Refused };
    Ok(SavedResult { config: conflist.to_bytes(), capabilities: capabilities(request, loopback), ..saved })
}

/// Like [`build_saved_result`], but leaves the network's configuration and the capabilities empty.
fn build_without_configuration(netns: &str, request: &Request) -> Result<SavedResult, Error> {
    let Request { container_id, container_name, network, network_options: options, .. } = request;
    cni_protocol::validate_container_id(container_id)?;
    cni_protocol::validate_ifname(&options.interface_name)?;
    Ok(SavedResult {
        id: AttachmentId::new(&network.name, container_id, &options.interface_name),
        netns: netns.to_owned(),
        config: Default::default(),
        // Pass the container's name in `CNI_ARGS` as `K8S_POD_NAME`, as podman 4 does when it calls CNI plugins.
        args: vec![("IgnoreUnknown".into(), "1".into()), (POD_NAME.into(), container_name.clone())],
        capabilities: Object::new(),
        result: None,
    })
}

/// Returns the container's addresses, ports and aliases as values for the plugins' capabilities.
fn capabilities(request: &Request, loopback: Ipv6Loopback) -> Object {
    let options = &request.network_options;
    let ports = select_ports(request, loopback).entries;
    let mut capabilities = Object::new();
    if let Some(ips) = &options.static_ips
        && !ips.is_empty()
    {
        capabilities.insert("ips".into(), json!(ips));
    }
    if let Some(mac) = &options.static_mac
        && !mac.is_empty()
    {
        capabilities.insert("mac".into(), json!(mac));
    }
    if !ports.is_empty() {
        if is_rootless_podman() {
            capabilities.insert(HAS_FORWARDER.into(), json!(true));
        }
        capabilities.insert("portMappings".into(), Value::Array(ports));
    }
    if let Some(aliases) = &options.aliases {
        capabilities.insert("aliases".into(), json!({request.network.name.as_str(): aliases}));
    }
    if is_health_followed() {
        capabilities.insert(STARTING.into(), json!(true));
    }
    capabilities
}
