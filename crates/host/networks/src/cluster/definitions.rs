//! Exchanges the definitions of overlays with the cluster, so that the same command creates the same network on each
//! host.

use std::net::IpAddr;
use std::time::SystemTime;

use agent_protocol::{AGENT_PORT, CreateFlags, Creator, Difference, OverlayDefinition, Request, VXLAN_PORT};
use cni_protocol::{Code, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use cni_runtime::views::{OverlayConf, OverlaySettings};
use ipnet::IpNet;
use model::default_host_prefix;
use model::keys::vxlan_overlay::{CONTROL_PLANE, ENCRYPTED, HOST_PREFIX, INGRESS, MTU, PORT, UNDERLAY, VNI};
use serde::Deserialize;

use crate::cluster::{agent, agent_files};
use crate::new_network::options::names_of;
use crate::new_network::safety_options::{is_advertised, may_be_copied};
use crate::new_network::{Conflist, Driver, NewNetwork, NewSubnet, allow_lists, cluster_options, derived_vni};
use crate::store::{self, subnets::overlap};

/// The two names of the driver option that sets the MTU.
pub const MTU_OPTION_NAMES: &[&str] = model::keys::bridge::MTU.declaration.option_names;

/// The response of `overlay-agent` to a request about one overlay: `Request::Find`, `Request::Define` or
/// `Request::Forget`.
#[derive(Deserialize)]
struct NetworkResponse {
    network: Option<OverlayDefinition>,
    /// Whether `network create` on this host must use the overlay's settings from the other hosts. False after
    /// this host has removed the overlay, so that the user can create it again with other settings.
    #[serde(default)]
    binding: bool,
}

#[derive(Deserialize)]
struct ExposureResponse {
    address: Option<IpAddr>,
}

#[derive(Deserialize)]
struct NetworksResponse {
    networks: Vec<OverlayDefinition>,
}

/// Fills in the settings that the user has omitted for a new overlay from the cluster's overlay of the same name. An
/// overlay that is new to the cluster gets encryption if its packets would cross the Internet. Does nothing if
/// `overlay-agent` is not running.
pub fn inherit_options(runtime: &Runtime, new: &mut NewNetwork) {
    // An EVPN overlay does not use `overlay-agent`, so the cluster has no definition of it.
    if new.driver != Driver::Overlay || new.options.get(CONTROL_PLANE.name).is_some_and(|name| name == "evpn") {
        return;
    }
    if let Some(network) = find(&new.name) {
        return copy_missing_settings(new, network);
    }

    // The key `underlay` excludes encryption. The agent refuses such an overlay if its address is public.
    if !new.options.contains_key(ENCRYPTED.name)
        && !new.options.contains_key(UNDERLAY.name)
        && let Ok(ExposureResponse { address: Some(address) }) = agent::ask(&Request::Exposure {})
    {
        new.options.insert(ENCRYPTED.name.to_owned(), "true".to_owned());
        runtime.note(format!(
            "{} is encrypted, because the hosts reach each other at public addresses such as {address}; open the UDP port \
             of WireGuard between them, by default {}",
            new.name,
            AGENT_PORT + 1
        ));
    }
}

/// Returns the cluster's definition of a network. `None` if no host has the network, or if the agent is not running.
pub(crate) fn find(name: &str) -> Option<OverlayDefinition> {
    agent::ask::<NetworkResponse>(&Request::Find { name: name.to_owned() }).ok()?.network
}

/// Returns the definitions of the other hosts' overlays. The list is empty if the agent is not running.
pub(crate) fn list_remote() -> Vec<OverlayDefinition> {
    agent::ask::<NetworksResponse>(&Request::Networks {}).map(|list| list.networks).unwrap_or_default()
}

/// Returns the definitions of all overlays in the cluster, sorted by name.
pub fn list_all(runtime: &Runtime) -> Vec<OverlayDefinition> {
    // The agent leaves out the overlays that only this host has, so read those from their files.
    let local = store::read_networks(runtime).unwrap_or_default().networks;
    let mut overlays = list_remote();
    overlays.extend(local.iter().filter_map(definition));
    overlays.sort_by(|first, second| first.name.cmp(&second.name));
    overlays.dedup_by(|first, second| first.name == second.name);
    overlays
}

/// Checks a new network for conflicts with the cluster's overlays.
///
/// If a subnet overlaps the subnet of an overlay with another name, the user only gets a warning. The overlap is
/// harmless as long as no host needs both networks.
///
/// # Errors
/// If the cluster has an overlay with the same name but different settings, or if the running agent does not say.
pub(crate) fn check_against_cluster(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let name = &network.name;
    if let Some(new) = definition(network)
        && let Some(current) = find_binding(name)?
        && let Some(Difference { setting, here, there }) =
            with_default_host_prefixes(new).difference(&with_default_host_prefixes(current))
    {
        return Err(Error::config(format!(
            "network {name} exists on other hosts with different settings: its {setting} is {there}, not {here}"
        ))
        .with_details(format!(
            "to join it, use the same settings as on the other hosts, or omit the options. To replace it, first \
             run: cnm network rm {name}"
        )));
    }

    let new_subnets = network.ip_subnets();
    for other in list_remote().iter().filter(|other| other.name != *name) {
        let overlaps = |subnet: &&IpNet| new_subnets.iter().any(|new| overlap(new, subnet));
        if let Some(subnet) = other.subnets.iter().find(overlaps) {
            runtime.warn(format!(
                "network {name} overlaps the subnet {subnet} of the overlay {} on other hosts, so no host can join \
                 both networks",
                other.name
            ));
        }
    }
    Ok(())
}

/// Returns the cluster's definition of a network, if `network create` on this host must use it.
fn find_binding(name: &str) -> Result<Option<OverlayDefinition>, Error> {
    match agent::ask::<NetworkResponse>(&Request::Find { name: name.to_owned() }) {
        Ok(response) => Ok(if response.binding { response.network } else { None }),
        Err(error) if error.code == Code::NotAvailable && agent::is_running() => {
            Err(error.with_details(agent::diagnose()))
        }
        // A network can be created before the host joins a cluster, and with an agent that is too old for the request.
        Err(_) => Ok(None),
    }
}

/// Fills in the default `hostPrefix` for each subnet that has none, so that an omitted value compares equal to an
/// explicit default.
///
/// A definition from a hand-written configuration file is returned unchanged. If it has no
/// `hostPrefix` at all, the setting is "unknown" rather than "default", and [`OverlayDefinition::difference`] skips it.
fn with_default_host_prefixes(mut network: OverlayDefinition) -> OverlayDefinition {
    if !network.is_from_command() {
        return network;
    }
    for subnet in &network.subnets {
        network.host_prefixes.entry(*subnet).or_insert_with(|| default_host_prefix(*subnet));
    }
    network
}

/// Whether an overlay was removed from the whole cluster, or only from this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverlayRemoval {
    /// No host has the overlay any more.
    Complete,
    /// Other hosts may still have the overlay.
    OnlyThisHost,
    /// `overlay-agent` did not answer, and the user has got the advice to repeat the command.
    Unreported,
}

/// Reports to the cluster that this host has removed an overlay, and releases this host's host subnets in it.
pub(crate) fn forget(runtime: &Runtime, name: &str) -> OverlayRemoval {
    agent_files::delete_claim(name);
    match agent::ask(&Request::Forget { name: name.to_owned() }) {
        Ok(NetworkResponse { network: None, .. }) => OverlayRemoval::Complete,
        Err(_) if agent_files::may_remember_hosts() => {
            runtime.note(format!(
                "the other hosts still list the overlay, because overlay-agent did not answer; once it is running, \
                 repeat: cnm network rm {name}"
            ));
            OverlayRemoval::Unreported
        }
        _ => OverlayRemoval::OnlyThisHost,
    }
}

/// Whether this host has a claim in the overlay `name`. The claim can outlive the network's configuration file.
pub fn is_claimed(name: &str) -> bool {
    agent_files::claimed_networks().any(|claimed| claimed == name)
}

/// Whether the state files of `overlay-agent` contain the driver options of this host's overlay `name`. The options are
/// missing if the overlay was created while the agent was not running.
pub(crate) fn has_agent_saved_options(name: &str) -> bool {
    agent_files::claimed_options().contains_key(name)
}

/// Returns the settings with which this host can create another host's overlay.
pub(crate) fn to_new_network(network: &OverlayDefinition) -> NewNetwork {
    let flags = if let Some(Creator::Cnm(flags)) = &network.creator { flags.clone() } else { CreateFlags::default() };
    let mut new = NewNetwork {
        name: network.name.clone(),
        driver: Driver::Overlay,
        dns: !flags.disable_dns,
        dns_servers: flags.dns,
        options: flags.options,
        labels: flags.labels,
        ..NewNetwork::default()
    };
    new.options.retain(|name, value| may_be_copied(name, value));
    copy_missing_settings(&mut new, network.clone());
    new
}

/// Fills in the settings that the user has omitted in `new` from `network`, the definition of an existing overlay.
pub(crate) fn copy_missing_settings(new: &mut NewNetwork, network: OverlayDefinition) {
    new.internal |= network.internal == Some(true);
    let custom_host_prefix =
        network.host_prefixes.iter().find(|(subnet, prefix)| default_host_prefix(**subnet) != **prefix);
    let mut options = network.options;
    if let Some(Creator::Cnm(flags)) = network.creator {
        // A definition may lack `options`. Take them from `flags` then.
        options.get_or_insert_with(|| cluster_options(&flags.options));
        new.dns &= !flags.disable_dns;
        if new.dns_servers.is_empty() {
            new.dns_servers = flags.dns;
        }
        // If the user has set the same label, the user's value comes last, and wins.
        new.labels = flags.labels.into_iter().chain(std::mem::take(&mut new.labels)).collect();
    }

    // Only values that differ from the defaults become options.
    if network.vni != derived_vni(&network.name) {
        set_missing_option(new, VNI.name, network.vni.to_string());
    }
    if network.port != VXLAN_PORT {
        set_missing_option(new, PORT.name, network.port.to_string());
    }
    if let Some(mtu) = network.mtu {
        set_missing_option(new, MTU.name, mtu.to_string());
    }
    if network.encrypted || network.allows_clear_text {
        set_missing_option(new, ENCRYPTED.name, network.encrypted.to_string());
    }
    if network.ingress {
        set_missing_option(new, INGRESS.name, "true".to_owned());
    }
    for (name, value) in options.unwrap_or_default() {
        set_missing_option(new, &name, value);
    }

    // The existing overlay's `hostPrefix` applies to that overlay's subnets. Do not copy it if the user has given a
    // different subnet.
    if let Some((_, prefix)) = custom_host_prefix
        && new.subnets.iter().all(|new| network.subnets.contains(&new.subnet))
    {
        set_missing_option(new, HOST_PREFIX.name, prefix.to_string());
    }
    if new.subnets.is_empty() {
        new.subnets = network.subnets.into_iter().map(NewSubnet::from).collect();
    }
}

/// Sets an overlay option, unless it is already set under any of its names. Skips unknown options, which a host with a
/// newer version may advertise.
fn set_missing_option(new: &mut NewNetwork, name: &str, value: String) {
    let Some(aliases) = names_of(Driver::Overlay, name) else { return };
    if aliases.iter().all(|alias| !new.options.contains_key(*alias)) {
        new.options.insert(name.to_owned(), value);
    }
}

/// Advertises a new overlay's settings to the cluster.
///
/// The settings carry a version number, by which other hosts tell which settings are newer. If the cluster already has
/// an overlay of this name with different settings, the number is increased by one.
pub fn define(network: &NetworkConfig) {
    let Some(new) = definition(network) else { return };
    let version = find(&new.name).map_or(1, |current| {
        let is_changed = current.difference(&new).is_some() || current.mtu != new.mtu;
        current.version.unwrap_or_default().saturating_add(is_changed.into())
    });
    let created = unix_time(SystemTime::now());
    send_definition(network, OverlayDefinition { version: Some(version), created, ..new });
}

/// Advertises to the cluster an overlay that this host already has, for example one that was created before
/// `overlay-agent` was started. The modification time of the network's file serves as the creation time.
pub(crate) fn define_existing(network: &NetworkConfig) {
    if let Some(overlay) = definition(network) {
        send_definition(network, OverlayDefinition { created: network.modified().and_then(unix_time), ..overlay });
    }
}

/// Advertises the overlays whose live keys were changed in their files, so that new hosts get the current values.
pub fn advertise_live_keys(runtime: &Runtime) -> Result<(), Error> {
    let advertised = agent_files::claimed_options();
    if advertised.is_empty() {
        return Ok(());
    }
    for network in store::read_networks(runtime)?.networks.iter().filter(|network| runtime.allow_lists(network).is_ok())
    {
        let options = definition(network).and_then(|overlay| overlay.options);
        let Some((options, advertised)) = options.zip(advertised.get(&network.name)) else { continue };
        if model::keys::live().any(|(_, key)| options.get(key.name) != advertised.get(key.name)) {
            // Another command may be removing the overlay.
            let _lock = runtime.lock_configurations()?;
            if network.file.exists() {
                define(network);
            }
        }
    }
    Ok(())
}

/// Returns the settings of an overlay that change only if it is created again: its definition without the live keys.
pub(crate) fn fixed_definition(network: &NetworkConfig) -> Option<OverlayDefinition> {
    let mut overlay = definition(network)?;
    if let Some(options) = &mut overlay.options {
        options.retain(|name, _| model::keys::live().all(|(_, key)| key.name != name));
    }
    Some(overlay)
}

fn unix_time(time: SystemTime) -> Option<u64> {
    Some(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}

fn send_definition(network: &NetworkConfig, overlay: OverlayDefinition) {
    let creator = creator(network, &overlay);
    // Ignore errors: if the agent is not running, the other hosts learn of the network when its first container starts.
    let _ = agent::ask::<NetworkResponse>(&Request::Define(OverlayDefinition { creator, ..overlay }));
}

/// Returns which program created a network: podman, Docker or cnm. For cnm, the result includes the flags of
/// `cnm network create`, with which other hosts can create the same network.
///
/// Returns `None` if the program is unknown, or if cnm's flags would not reproduce the network on another host.
fn creator(network: &NetworkConfig, overlay: &OverlayDefinition) -> Option<Creator> {
    match network.metadata.origin {
        Origin::Podman => return Some(Creator::Podman),
        Origin::Docker => return Some(Creator::Docker),
        Origin::Other => return None,
        Origin::Cnm => {}
    }

    let conflist = Conflist::from_network(network).ok()?;
    let mut options = network.metadata.options.clone();
    options.retain(|name, value| is_advertised(name, value));
    allow_lists::shorten(&mut options);
    let creator = Creator::Cnm(CreateFlags {
        internal: network.driver_conf().is_internal(),
        disable_dns: !network.has_plugin(PluginKind::Dnsname),
        dns: network.driver_conf().nameservers(),
        options,
        labels: network.metadata.labels.clone(),
    });
    // Test whether the flags in `creator` are enough to recreate this network on another host: generate a configuration
    // from these flags, and compare it with the local file. The test fails if the file was edited, or if the user gave
    // a flag that `CreateFlags` does not store, such as `--ip-range`.
    let mut copy = to_new_network(&OverlayDefinition { creator: Some(creator.clone()), ..overlay.clone() });
    // The options that other hosts do not copy are no obstacle.
    copy.options.extend(network.metadata.options.clone());
    let copy = copy.conflist().ok()?;
    // Other hosts cannot copy the option `underlay` if its value is this host's IP address. They can copy an interface
    // name.
    let has_own_address =
        network.metadata.options.get(UNDERLAY.name).is_some_and(|name| name.parse::<IpAddr>().is_ok());
    (copy.has_same_plugins(&conflist) && !has_own_address).then_some(creator)
}

/// Whether a network is a valid overlay that uses `overlay-agent`.
pub fn is_agent_overlay(network: &NetworkConfig) -> bool {
    definition(network).is_some()
}

/// Returns an overlay's definition. `None` unless `network` is a valid overlay that uses `overlay-agent`.
pub fn definition(network: &NetworkConfig) -> Option<OverlayDefinition> {
    let overlay = network.overlay().filter(OverlayConf::uses_agent)?;
    // An overlay with invalid settings is not advertised. The plugin reports the error.
    let OverlaySettings { vni, port, mtu, subnets, host_prefixes, encrypted, ingress } = overlay.settings().ok()?;
    Some(OverlayDefinition {
        name: network.name.clone(),
        vni,
        port: port.unwrap_or(VXLAN_PORT),
        mtu,
        subnets,
        host_prefixes,
        encrypted,
        allows_clear_text: overlay.allows_clear_text(),
        ingress,
        internal: Some(network.driver_conf().is_internal()),
        options: (network.metadata.origin != Origin::Other).then(|| cluster_options(&network.metadata.options)),
        ..OverlayDefinition::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::network_after_loopback;

    #[test]
    fn an_option_that_opens_ports_is_not_copied_from_an_earlier_releases_definition() {
        let options = [("acceptPublishedPorts", "true"), ("underlay", "wg0")];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let creator = Some(Creator::Cnm(CreateFlags { options, ..CreateFlags::default() }));
        let new = to_new_network(&OverlayDefinition { creator, ..OverlayDefinition::default() });
        assert!(new.options.contains_key("underlay") && !new.options.contains_key("acceptPublishedPorts"));
    }

    #[test]
    fn an_overlay_after_loopback_has_a_definition() {
        let network = network_after_loopback(r#"{"type": "vxlan-overlay", "vni": 7, "ingress": true}"#);
        assert_eq!(definition(&network).unwrap().vni, 7);
    }
}
