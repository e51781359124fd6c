//! An overlay that several of `cnm`, podman and Docker have created on one host.
//!
//! Each program keeps its own description. They have the same name and VNI, so all containers are on one bridge, and
//! get their addresses from one store. The network is removed with its last description.

use agent_protocol::Difference;
use cni::Error;
use libcni::configuration::NetworkConfig;
use libcni::metadata::Origin;
use libcni::published_ports;
use libcni::runtime::Runtime;
use model::ACCEPT_PUBLISHED_PORTS;
use serde_json::{Map, Value, json};

use crate::cluster::definitions::{self, definition};
use crate::new_network::{Conflist, Driver, NewNetwork};
use crate::store;

/// All networks, and the further descriptions of shared overlays.
///
/// # Errors
/// If the networks cannot be read.
pub fn descriptions(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let (content, mut hidden) = store::read_with_hidden(runtime)?;
    hidden.retain(|network| content.networks.iter().any(|first| is_same(first, network)));
    Ok([content.networks, hidden].concat())
}

/// Another program that has this overlay, too.
///
/// # Errors
/// If the networks cannot be read.
pub fn other_engine(runtime: &Runtime, network: &NetworkConfig) -> Result<Option<&'static str>, Error> {
    if definition(network).is_none() {
        return Ok(None);
    }
    let all = descriptions(runtime)?;
    let mut others = all.iter().filter(|other| other.metadata.origin != network.metadata.origin);
    Ok(others.find(|other| is_same(other, network)).map(|other| match other.metadata.origin {
        Origin::Podman => "podman",
        Origin::Docker => "Docker",
        Origin::Cnm | Origin::Other => "cnm",
    }))
}

/// Whether the `network create` of an engine can join a network of this host.
pub fn is_joinable(network: &NetworkConfig, engine: Origin) -> bool {
    ![engine, Origin::Other].contains(&network.metadata.origin) && definition(network).is_some()
}

/// Takes over what the user has not chosen: from the overlay of that name on this host, or else from the other hosts.
/// Returns the one of this host.
///
/// # Errors
/// If another kind of network has the name.
pub fn inherit_options<'a>(
    new: &mut NewNetwork,
    engine: Origin,
    networks: &'a [NetworkConfig],
) -> Result<Option<&'a NetworkConfig>, Error> {
    let Some(existing) = networks.iter().find(|other| other.name == new.name) else {
        definitions::inherit_options(new);
        return Ok(None);
    };
    let shared = definition(existing).filter(|_| new.driver == Driver::Overlay && is_joinable(existing, engine));
    let shared = shared.ok_or_else(|| store::name_in_use(existing))?;
    for (name, value) in &existing.metadata.options {
        new.options.entry(name.clone()).or_insert_with(|| value.clone());
    }
    definitions::complete(new, shared);
    Ok(Some(existing))
}

/// Checks that a new description has the same links, rules and addresses as the existing one.
///
/// # Errors
/// If not. The error names the first difference.
pub fn check_same(new: &NetworkConfig, existing: &NetworkConfig) -> Result<(), Error> {
    let here = network_wide_keys(new)?;
    let there = network_wide_keys(existing)?;
    let settings = definition(new).zip(definition(existing)).and_then(|(new, existing)| new.difference(&existing));
    let difference = settings.or_else(|| Difference::of_maps("key", "not set", &here, &there));

    let Some(Difference { setting, here, there }) = difference else { return Ok(()) };
    Err(Error::config(format!("network {} exists already, and its {setting} is {there}, not {here}", new.name))
        .with_details("to join it, use the same values; otherwise choose another name"))
}

/// Returns the keys on which all engines must agree, because the keys affect the containers of each engine.
fn network_wide_keys(network: &NetworkConfig) -> Result<Map<String, Value>, Error> {
    let mut keys = Conflist::of(network)?.network_wide_keys();
    if let Some(value) = published_ports::setting_of(network) {
        keys.insert(ACCEPT_PUBLISHED_PORTS.to_owned(), json!(value));
    }
    Ok(keys)
}

fn is_same(first: &NetworkConfig, second: &NetworkConfig) -> bool {
    first.name == second.name
        && definition(first).zip(definition(second)).is_some_and(|(first, second)| first.difference(&second).is_none())
}
