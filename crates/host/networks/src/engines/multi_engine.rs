//! Lets `cnm`, podman and Docker share an overlay on one host. This module calls all three programs engines.
//!
//! Each engine keeps its own configuration of the overlay. All these configurations have the same name and VNI, so all
//! containers are on one bridge, and get their addresses from one IPAM store. The overlay is removed when its last
//! configuration is deleted.

use agent_protocol::Difference;
use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::Runtime;
use model::ACCEPT_PUBLISHED_PORTS;
use serde_json::{Map, Value, json};

use crate::cluster::definitions::{self, definition, fixed_definition};
use crate::new_network::{Conflist, Driver, NewNetwork};
use crate::store;
use crate::store::invalid_file::guess_network_names;
use crate::store::snapshot::HostSnapshot;

/// Returns the configurations of all networks. If several of `cnm`, podman and Docker define the same overlay, each of
/// their configurations is listed.
pub fn descriptions(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    descriptions_in(&HostSnapshot::new(runtime))
}

/// Like [`descriptions`], for a caller that has a snapshot.
pub fn descriptions_in(snapshot: &HostSnapshot<'_>) -> Result<Vec<NetworkConfig>, Error> {
    let visible = &snapshot.files()?.networks;
    // Keep a hidden network only if it is another engine's configuration of the same overlay.
    let is_shared = |network: &&NetworkConfig| visible.iter().any(|first| is_same_overlay(first, network));
    Ok(visible.iter().chain(snapshot.hidden_networks()?.iter().filter(is_shared)).cloned().collect())
}

/// If a different engine has also created the overlay `network` on this host, returns that engine's name: "podman",
/// "Docker" or "cnm".
///
/// # Errors
/// If that is unknown, because another engine's file for a network of this name is invalid.
pub fn other_engine(runtime: &Runtime, network: &NetworkConfig) -> Result<Option<&'static str>, Error> {
    if !definitions::is_agent_overlay(network) {
        return Ok(None);
    }
    let networks = descriptions(runtime)?;
    let mut of_other_engines = networks.iter().filter(|other| other.metadata.origin != network.metadata.origin);
    let Some(other) = of_other_engines.find(|other| is_same_overlay(other, network)) else {
        return check_other_engines_files(runtime, network).map(|()| None);
    };
    Ok(Some(other.metadata.origin.engine().unwrap_or("cnm")))
}

/// Fails if another engine has an invalid file that may describe the overlay `network`.
fn check_other_engines_files(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let name = &network.name;
    for (file, reason) in store::read_networks(runtime)?.invalid_files {
        // Each engine has its own directory.
        if file.parent() != network.file.parent() && guess_network_names(&file).contains(name) {
            let file = file.display();
            return Err(Error::config(format!("{file} may also describe network {name}, but is invalid: {reason}"))
                .with_details(format!("correct or delete that file, and run `cnm network rm {name}`")));
        }
    }
    Ok(())
}

/// Whether `engine` may create a network with the same name as the existing `network`, and so share it. This is allowed
/// only for an overlay that a different engine has created.
pub fn is_joinable(network: &NetworkConfig, engine: Origin) -> bool {
    ![engine, Origin::Other].contains(&network.metadata.origin) && definitions::is_agent_overlay(network)
}

/// Lets a user join an existing overlay by its name alone. `new` is the network that `engine` is about to create, and
/// its omitted settings are copied from the overlay with the same name.
///
/// The settings come from the overlay in `networks`, the networks of this host. If this host has no such overlay, they
/// come from the cluster, provided that the cluster knows the name.
///
/// Returns this host's existing configuration of the overlay, or `None` if the host has none.
///
/// # Errors
/// If the name belongs to a network on this host that `engine` cannot join.
pub fn inherit_options<'a>(
    runtime: &Runtime,
    new: &mut NewNetwork,
    engine: Origin,
    networks: &'a [NetworkConfig],
) -> Result<Option<&'a NetworkConfig>, Error> {
    let Some(existing) = networks.iter().find(|other| other.name == new.name) else {
        definitions::inherit_options(runtime, new);
        return Ok(None);
    };
    if new.driver != Driver::Overlay || !is_joinable(existing, engine) {
        return Err(store::name_in_use(existing));
    }

    let overlay = definition(existing).ok_or_else(|| store::name_in_use(existing))?;
    for (name, value) in &existing.metadata.options {
        new.options.entry(name.clone()).or_insert_with(|| value.clone());
    }
    definitions::copy_missing_settings(new, overlay);
    Ok(Some(existing))
}

/// Checks that two engines can share an overlay. The `new` and the `existing` configuration must agree on all settings
/// that affect the overlay's links, firewall rules and addresses. The error names the first setting that differs.
pub fn check_same_overlay_settings(new: &NetworkConfig, existing: &NetworkConfig) -> Result<(), Error> {
    let new_keys = network_wide_keys(new)?;
    let existing_keys = network_wide_keys(existing)?;
    let definition_difference =
        definition(new).zip(definition(existing)).and_then(|(new, existing)| new.difference(&existing));
    let difference = definition_difference.or_else(|| Difference::of_maps("key", "not set", &new_keys, &existing_keys));

    let Some(Difference { setting, here, there }) = difference else { return Ok(()) };
    Err(Error::config(format!("network {} exists already, and its {setting} is {there}, not {here}", new.name))
        .with_details("to join it, use the existing network's settings; otherwise choose another name"))
}

/// Returns the configuration keys that must be equal when Docker, podman and `cnm` share an overlay, because these keys
/// affect all of the overlay's containers.
fn network_wide_keys(network: &NetworkConfig) -> Result<Map<String, Value>, Error> {
    let mut keys = Conflist::from_network(network)?.network_wide_keys();
    if let Some(value) = network.accept_published_ports() {
        keys.insert(ACCEPT_PUBLISHED_PORTS.to_owned(), json!(value));
    }
    Ok(keys)
}

/// Whether both configurations describe one overlay.
fn is_same_overlay(first: &NetworkConfig, second: &NetworkConfig) -> bool {
    first.name == second.name
        && fixed_definition(first)
            .zip(fixed_definition(second))
            .is_some_and(|(first, second)| first.difference(&second).is_none())
}
