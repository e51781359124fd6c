//! Implements `cnm connect`, `cnm disconnect` and `cnm check`, each for one container in one network.
//!
//! These commands act as a CNI runtime: they call the network's plugins with ADD, DEL or CHECK.

pub mod attach;
pub mod bypass;
mod check;
mod disconnect;
pub mod endpoint_options;
pub mod held_ports;
pub mod host_binding;
pub mod host_ports;
pub mod mistakes;
pub mod name_files;
pub(crate) mod podman_isolation;
pub mod publish;
pub mod stable_mac;
pub mod target;

use std::net::IpAddr;

use cni_protocol::{AttachmentId, Code, Error};
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::{self, POD_NAME};
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::port_mapping::PORT_MAPPINGS;
use cni_runtime::runtime::Runtime;
use model::{LockMode, Mac};
use serde_json::json;
use system::message::quote;

use crate::cni_status::{default_bridge, safety_keys, unknown_keys};
use crate::connect::attach::Connector;
use crate::connect::endpoint_options::DriverOptions;
use crate::connect::host_ports::check_host_ports;
use crate::connect::publish::Publish;
use crate::connect::target::{ResolvedSelector, Selector};
use crate::create::remote_overlays;
use crate::new_network::INTERFACE_PREFIX;
use crate::store;
use crate::store::attachments::Attachments;
use model::keys::misspelling::most_similar;

pub use check::{Checked, check};
pub use disconnect::{DisconnectOptions, Disconnected, disconnect};

/// The options of `cnm connect`, which are modelled on `docker network connect`.
#[derive(Debug, Clone, Default)]
pub struct ConnectOptions {
    /// Requested addresses, at most one of each family.
    pub ips: Vec<IpAddr>,
    /// The MAC address of the interface.
    pub mac: Option<Mac>,
    /// Additional DNS names of the container.
    pub aliases: Vec<String>,
    /// `--gw-priority`: the network with the highest value provides the container's default gateway.
    pub gw_priority: Option<i32>,
    /// The key-value pairs of `--driver-opt`.
    pub driver_options: Vec<(String, String)>,
    /// The ports to publish.
    pub publish: Vec<Publish>,
}

/// Connects a container. Returns the network, and the saved result.
///
/// # Errors
/// If any step fails. The completed steps are then undone.
pub fn connect(
    runtime: &Runtime,
    mut selector: Selector,
    mut options: ConnectOptions,
) -> Result<(NetworkConfig, SavedResult), Error> {
    let driver_options = DriverOptions::parse(&options.driver_options)?;
    selector.ifname = selector.ifname.or_else(|| driver_options.ifname.clone());
    options.mac = options.mac.or(driver_options.mac);
    let target = ResolvedSelector::in_network(runtime, &selector, find_or_create(runtime, &selector.network)?)?;

    let read = || read_relevant_results(runtime, &target, &options);
    let mut connector =
        Connector::lock_and_read(runtime, &target.network, LockMode::Shared, &target.sandbox.path, read)?;
    // Read the network under its lock: another command may be removing it.
    let network = match store::network_in_file(runtime, &target.network) {
        Some(network) => network,
        None => {
            let network = store::network_or_suggest_create(runtime, &target.network)?;
            store::refuse_ignored_file(runtime, &network)?;
            network
        }
    };
    default_bridge::check_subnet_is_free(&network, &options.ips)?;
    let network = driver_options.apply(runtime, network, options.gw_priority)?;
    // Fail early if the network has an unknown `cniVersion`.
    network.known_version()?;
    // Find all plugins first, so that ADD does not fail in the middle because one is missing.
    network.plugins.iter().try_for_each(|plugin| runtime.find(plugin).map(drop))?;
    unknown_keys::warn(&runtime.for_network(&network), &network);
    safety_keys::warn(runtime, &network);
    target.check_container_is_running()?;

    let prefix = network.metadata.options.get(INTERFACE_PREFIX).map_or(DEFAULT_IFNAME_PREFIX, String::as_str);
    let ifname = choose_ifname(&target, &connector.saved_results, prefix)?;
    if let Some(earlier) = target.find_by_interface(&connector.saved_results, &ifname).cloned() {
        remove_earlier_attachment(runtime, &mut connector, &target, &earlier, prefix)?;
    }

    check_network_none_is_alone(runtime, &target, &network, &connector.saved_results)?;
    let mut saved = SavedResult { config: network.bytes.clone(), ..target.new_saved_result(&ifname) };
    add_settings(runtime, &network, &options, target.container_name.as_deref(), &mut saved)?;
    stable_mac::request_stable_mac(&network, &mut saved);
    publish::add_ports(&network, &options.publish, &connector.saved_results, &mut saved)?;
    host_binding::inherit(runtime, &network, &mut saved, &connector.saved_results)?;
    check_addresses(&network, &options.ips, &connector.saved_results)?;
    let mappings = saved.port_mappings();
    if !mappings.is_empty() {
        publish::refuse_unguarded_ports(runtime, &network, mappings.iter().cloned())?;
        let rivals = Attachments::new(held_ports::with_same_ports(&connector.saved_results, &mappings));
        let mut held = held_ports::list(runtime, &rivals, NetnsState::Exists)?;
        // A container does not conflict with itself, so ignore its own ports. Ignore all ports if the network lets
        // several containers publish the same host port.
        held.retain(|port| port.publisher.id.container != saved.id.container && !held_ports::shares_ports(&network));
        check_host_ports(&mappings, network.default_host_ip(), &held)?;
    }

    let connected = connector.connect(&network, &saved, Ok);
    saved.result = Some(connected.map_err(|error| default_bridge::explain(&network, error))?);
    bypass::warn(runtime, &saved, &connector.saved_results);
    // A container gets `resolv.conf` and `nsswitch.conf` from its runtime, but a bare network namespace has no runtime.
    if target.is_sandbox() {
        name_files::update(runtime, &saved.netns, connector.saved_results.iter().chain([&saved]));
    }
    Ok((network, saved))
}

/// Resolves a network's name or id to its name. Creates the network if it is an overlay of other hosts.
fn find_or_create(runtime: &Runtime, argument: &str) -> Result<String, Error> {
    if let Some(network) = store::network_in_file(runtime, argument) {
        return Ok(network.name);
    }
    remote_overlays::create_if_remote(runtime, argument)?;
    Ok(store::network_name(runtime, argument))
}

/// Reads the saved results of the sandbox, and of the containers that may have a requested address or port.
fn read_relevant_results(
    runtime: &Runtime,
    target: &ResolvedSelector<'_>,
    options: &ConnectOptions,
) -> Result<Vec<SavedResult>, Error> {
    let mut texts = match publish::few_fixed_ports(&options.publish) {
        Some(ports) if target.selector.capabilities.is_none() => ports.iter().map(u16::to_string).collect(),
        _ => vec![PORT_MAPPINGS.to_owned()],
    };
    if !options.ips.is_empty() {
        texts.push(target.network.clone());
    }
    target.read_saved_results(runtime, &Vec::from_iter(texts.iter().map(String::as_str)))
}

/// The prefix of interface names, unless the network configures another prefix.
const DEFAULT_IFNAME_PREFIX: &str = "eth";

/// Chooses the interface name. In order of preference: the value of `--ifname`, the interface that already connects the
/// sandbox to this network, or the first unused name of `{prefix}0`, `{prefix}1`, …
fn choose_ifname(target: &ResolvedSelector<'_>, saved_results: &[SavedResult], prefix: &str) -> Result<String, Error> {
    let connected = target.find_saved_results(saved_results);
    match target.selector.ifname.as_ref().or(connected.first().map(|saved| &saved.id.ifname)) {
        Some(ifname) => Ok(ifname.clone()),
        None => target.sandbox.free_ifname(prefix),
    }
}

/// Checks that the network `none` is not combined with another network in one container. Docker refuses that, too.
fn check_network_none_is_alone(
    runtime: &Runtime,
    target: &ResolvedSelector<'_>,
    network: &NetworkConfig,
    saved_results: &[SavedResult],
) -> Result<(), Error> {
    let is_network_none = |network: &NetworkConfig| network.main_plugin().kind() == PluginKind::Null;
    let mut other_results =
        saved_results.iter().filter(|other| other.id.network != network.name && target.sandbox.is_at(&other.netns));
    let conflict = other_results.find(|other| {
        is_network_none(network) || network_of(runtime, other).is_ok_and(|other| is_network_none(&other))
    });
    let Some(other) = conflict.map(|other| &other.id.network) else { return Ok(()) };
    let sandbox = &target.selector.sandbox;
    let msg = format!(
        "{sandbox} is connected to network {other}, which cannot be combined with {}: the network `none` \
         excludes all other networks",
        network.name
    );
    Err(Error::new(Code::InvalidEnvironment, msg)
        .with_details(format!("first run `cnm disconnect {other} {}`", quote(sandbox))))
}

/// Checks that each requested address is in a subnet of the network, and is not used by a container on this host.
fn check_addresses(network: &NetworkConfig, ips: &[IpAddr], saved_results: &[SavedResult]) -> Result<(), Error> {
    let name = &network.name;
    let subnets = network.ip_subnets();
    for ip in ips {
        // Skip the subnet check if the configuration lists no subnets, which is possible with IPAM plugins other than
        // `host-local`.
        if !subnets.is_empty() && !subnets.iter().any(|subnet| subnet.contains(ip)) {
            let msg = format!("{ip} is not in a subnet of network {name} ({})", network.subnets().join(", "));
            return Err(Error::config(msg).with_details("choose an address in these subnets, or leave it out"));
        }
        let mut holders = attached_to(saved_results, name).filter(|other| other.ips().any(|address| address == *ip));
        if let Some(holder) = holders.find(|holder| Locator::default().netns_state(holder) != NetnsState::Deleted) {
            return Err(Error::config(format!("{} has the address {ip} already", container::describe(holder)))
                .with_details("choose another address, or disconnect that container"));
        }
    }
    Ok(())
}

/// Adds the requested IP addresses, MAC address, aliases and the container's `name` to the attachment, as capability
/// values or as `CNI_ARGS`.
fn add_settings(
    runtime: &Runtime,
    network: &NetworkConfig,
    options: &ConnectOptions,
    name: Option<&str>,
    saved: &mut SavedResult,
) -> Result<(), Error> {
    let accepted_capabilities: Vec<&str> =
        network.plugins.iter().flat_map(|plugin| &plugin.capabilities).map(String::as_str).collect();
    let has_capability = |capability: &str| accepted_capabilities.contains(&capability);
    let SavedResult { args, capabilities, .. } = saved;
    for capability in capabilities.keys().filter(|capability| !has_capability(capability)) {
        let advice = if capability == PORT_MAPPINGS {
            "to publish ports, use a network with the plugin `portmap`, for example one from `cnm network create NAME`"
                .to_owned()
        } else if let Some(similar) = most_similar(capability, &accepted_capabilities) {
            format!("did you mean {similar}?")
        } else {
            format!("add \"capabilities\": {} to a plugin that supports it", json!({capability: true}))
        };
        runtime.warn(format!(
            "--cap: {capability} has no effect, because no plugin of network {} accepts it; {advice}",
            network.name
        ));
    }

    let mut add_argument = |key: &str, value: &str| {
        // Also add `IgnoreUnknown=1`. Without it, a plugin fails on a key in `CNI_ARGS` that it does not know.
        for (key, value) in [(key, value), ("IgnoreUnknown", "1")] {
            if args.iter().all(|(known, _)| known != key) {
                args.push((key.to_owned(), value.to_owned()));
            }
        }
    };

    let ips: Vec<String> = options.ips.iter().map(ToString::to_string).collect();
    match &ips[..] {
        [] => {}
        _ if has_capability("ips") => {
            capabilities.insert("ips".into(), json!(ips));
        }
        [ip] => add_argument("IP", ip),
        _ => {
            let msg = format!("network {} accepts only one IP address for a container", network.name);
            return Err(Error::config(msg).with_details("add \"capabilities\": {\"ips\": true} to its first plugin"));
        }
    }
    match &options.mac {
        Some(mac) if has_capability("mac") => {
            capabilities.insert("mac".into(), json!(mac.to_string()));
        }
        Some(mac) => add_argument("MAC", &mac.to_string()),
        None => {}
    }

    let has_container_dns = has_capability("aliases") || network.has_plugin(PluginKind::Dnsname);
    if has_container_dns && let Some(name) = name {
        // The plugin `dnsname` takes the container's DNS name from this argument.
        add_argument(POD_NAME, name);
    }
    if has_capability("aliases") {
        if !options.aliases.is_empty() {
            capabilities.insert("aliases".into(), json!({&network.name: options.aliases}));
        }
    } else if !options.aliases.is_empty() {
        let msg = format!(
            "--alias: containers of network {} do not find each other by name, because it has no container DNS",
            network.name
        );
        return Err(Error::config(msg).with_details("add the plugin `dnsname` to the network, or create a new network"));
    }
    Ok(())
}

/// Handles the case that a saved result, `earlier`, has the interface name that `cnm connect` is about to use.
///
/// `earlier` may be stale: its ADD never finished, or its interface is gone, as after a reboot. This function
/// disconnects a stale attachment, but only if it belongs to the network that is being connected.
///
/// # Errors
/// If `earlier` is still connected. ADD must not be called then: it would fail, and some plugins would delete the
/// existing interface during the rollback. The error suggests a free interface name that begins with `prefix`, such as
/// `eth1`.
fn remove_earlier_attachment(
    runtime: &Runtime,
    connector: &mut Connector<'_>,
    target: &ResolvedSelector<'_>,
    earlier: &SavedResult,
    prefix: &str,
) -> Result<(), Error> {
    let AttachmentId { network, ifname, .. } = &earlier.id;
    let sandbox = &target.selector.sandbox;
    if *network == target.network && earlier.result.is_none() {
        // A missing result means that an earlier command was killed during ADD.
        return connector.remove_stale(earlier);
    }
    if target.sandbox.has_interface(ifname)? {
        let msg = format!("interface {ifname} of {sandbox} is already connected to network {network}");
        let free_ifname = target.sandbox.free_ifname(prefix)?;
        return Err(Error::new(Code::InvalidEnvironment, msg).with_details(format!(
            "disconnect it with `cnm disconnect {network} {} --ifname {}`, or use another interface: --ifname {}",
            quote(sandbox),
            quote(ifname),
            quote(&free_ifname)
        )));
    }
    if *network == target.network {
        connector.remove_stale(earlier)?;
        runtime.note(format!("replaced an earlier connection to {network}, whose interface {ifname} no longer exists"));
    }
    Ok(())
}
