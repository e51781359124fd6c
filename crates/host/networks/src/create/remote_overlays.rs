//! Remote overlays: overlays that other hosts of the cluster have created, but this host has not.
//!
//! This host lists them with its own networks, and writes an overlay's configuration file when the first local
//! container is connected to that overlay.

use agent_protocol::{Creator, OverlayDefinition};
use cni_protocol::Error;
use cni_runtime::configuration::{NetworkConfig, find_network};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use model::{ACCEPT_PUBLISHED_PORTS, ALLOW_LIST_KEYS, Family};

use crate::cluster::definitions;
use crate::create::settings::CreateSettings;
use crate::create::{CreateOptions, create};
use crate::new_network::options::names_of;
use crate::new_network::safety_options::{is_outbound_address, overlay_key, protects};
use crate::new_network::{Driver, Families, NewNetwork, may_differ_between_hosts};
use crate::store::snapshot::HostSnapshot;

/// Returns the cluster's overlays that are not among the `local` networks. The list is empty if the caller is not root,
/// or `overlay-agent` is not running.
pub fn list(runtime: &Runtime, local: &[NetworkConfig]) -> Vec<NetworkConfig> {
    let overlays = definitions::list_remote();
    let remote_only = overlays.iter().filter(|network| local.iter().all(|other| other.name != network.name));
    let mut networks = Vec::new();
    for overlay in remote_only {
        match to_network(runtime, overlay) {
            Ok(network) => networks.push(network),
            Err(error) => runtime
                .warn(format!("overlay {} exists on other hosts, but this host cannot use it: {error}", overlay.name)),
        }
    }
    networks
}

/// Generates the configuration that this host would write for another host's overlay.
fn to_network(runtime: &Runtime, overlay: &OverlayDefinition) -> Result<NetworkConfig, Error> {
    definitions::to_new_network(overlay).conflist()?.to_network(&runtime.config_dir)
}

/// Finds an overlay that exists only on other hosts, by name or id. Returns `None` if a local network matches.
pub fn find(snapshot: &HostSnapshot<'_>, argument: &str) -> Option<NetworkConfig> {
    let local = &snapshot.files().ok()?.networks;
    if find_network(local, argument).is_some() {
        return None;
    }
    find_network(&list(snapshot.runtime, local), argument).cloned()
}

/// Returns the `local` networks that hide an overlay of the cluster: they have the overlay's name, but another driver.
pub fn networks_hiding_overlays(local: &[NetworkConfig]) -> impl Iterator<Item = &NetworkConfig> {
    let overlays = definitions::list_remote();
    let non_overlays = local.iter().filter(|network| network.main_plugin().kind() != PluginKind::Overlay);
    non_overlays.filter(move |network| overlays.iter().any(|overlay| overlay.name == network.name))
}

/// Returns the error for a local network that has the same name as an overlay of the cluster, but another driver.
pub fn hidden_overlay_error(network: &NetworkConfig) -> Error {
    let name = &network.name;
    Error::config(
        "other hosts have an overlay of this name, but this host has a separate local network instead, so the \
         containers here are not connected to the overlay",
    )
    .with_details(format!(
        "to use the overlay, remove the network {name} here; otherwise give the local network another name"
    ))
}

/// Whether a network is an overlay that exists only on other hosts, and so has no configuration file here.
pub fn is_remote_overlay(network: &NetworkConfig) -> bool {
    // Despite its name, `is_built_in` is true for every configuration that cnm generates in memory. That includes the
    // overlays of other hosts.
    network.is_built_in() && network.main_plugin().kind() == PluginKind::Overlay
}

/// Returns the definition from which `cnm network create` can create another host's overlay on this host.
///
/// An overlay of Docker or podman must be created with the same engine on this host. `cnm` must leave its name free, or
/// the engine's `network create` would fail.
///
/// # Errors
/// If the overlay is unknown, or was not created with `cnm`. For an overlay of Docker or podman, the error shows the
/// command to run.
pub fn definition_for_creation(name: &str) -> Result<OverlayDefinition, Error> {
    let error = Error::config(format!("network {name} exists only on other hosts"));
    let Some(network) = definitions::find(name) else {
        return Err(
            error.with_details("overlay-agent has not returned its definition; check `cnm status`, and try again")
        );
    };
    let mut flags: String = network.subnets.iter().map(|subnet| format!(" --subnet {subnet}")).collect();
    if network.subnets.iter().any(|subnet| subnet.addr().is_ipv6()) {
        flags += " --ipv6";
    }
    if network.internal == Some(true) {
        flags += " --internal";
    }

    let advice = match network.creator {
        Some(Creator::Cnm(_)) => return Ok(network),
        Some(Creator::Podman) => {
            format!("it belongs to podman; on this host, run: podman network create -d overlay {name}")
        }
        Some(Creator::Docker) => format!(
            "it belongs to Docker; on this host, run: docker network create -d cnm-overlay --ipam-driver cnm-overlay{flags} \
             {name}"
        ),
        None => "create it on this host with the same command or file as on the others".to_owned(),
    };
    Err(error.with_details(advice))
}

/// Creates an overlay on this host if only other hosts have it. `argument` is the overlay's name or id.
///
/// # Errors
/// If the overlay belongs to Docker or podman, or cannot be created on this host.
pub(crate) fn create_if_remote(runtime: &Runtime, argument: &str) -> Result<(), Error> {
    let Some(network) = find(&HostSnapshot::new(runtime), argument) else { return Ok(()) };
    let new = settings_for_this_host(runtime, &definition_for_creation(&network.name)?)?;
    let flags = CreateOptions {
        families: Families { v4: Some(new.has_family(Family::V4)), v6: Some(new.has_family(Family::V6)) },
        // A concurrent `cnm connect` may create the same network first, which is not an error.
        ignore: true,
        ..CreateOptions::default()
    };
    let created = create(runtime, new, &flags).map(drop);
    created.map_err(|error| error.context(format!("cannot create the cluster's overlay {} on this host", network.name)))
}

/// Returns the settings with which this host creates another host's overlay. Of the options that may differ between
/// hosts, it omits those for which this host has a default.
fn settings_for_this_host(runtime: &Runtime, overlay: &OverlayDefinition) -> Result<NewNetwork, Error> {
    let defaults = CreateSettings::read()?.network_options(Driver::Overlay.name())?;
    let defaults_of = |option: &str| {
        let names = names_of(Driver::Overlay, option).unwrap_or_default();
        names.iter().filter_map(|name| defaults.get(*name))
    };
    let has_default = |option: &str| may_differ_between_hosts(option) && defaults_of(option).next().is_some();
    let mut new = definitions::to_new_network(overlay);
    // A copied option would count as the user's choice, and so replace a default that protects.
    let is_protected =
        |option: &str| !ALLOW_LIST_KEYS.contains(&option) && defaults_of(option).any(|value| protects(option, value));
    new.options.retain(|option, _| !has_default(option) && !is_protected(option));

    let name = &overlay.name;
    let advice = |option: &str| {
        let key = overlay_key(option).unwrap_or(option);
        format!("for another value, set the key {key} in the network's file in {}", runtime.config_dir.display())
    };
    if let Some(value) = new.options.get(ACCEPT_PUBLISHED_PORTS) {
        let advice = advice(ACCEPT_PUBLISHED_PORTS);
        runtime.note(format!("{name} is created with {ACCEPT_PUBLISHED_PORTS}={value}, as on another host; {advice}"));
    }
    if let Some(Creator::Cnm(flags)) = &overlay.creator {
        for option in flags.options.keys().filter(|option| is_outbound_address(option) && !has_default(option)) {
            let advice = advice(option);
            runtime.note(format!("{name} is created without {option}, which is another host's address; {advice}"));
        }
    }
    Ok(new)
}
