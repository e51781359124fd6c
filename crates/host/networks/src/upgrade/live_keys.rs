//! COMPAT(0.7.0): takes over the last known values of `acceptPublishedPorts` and `peers`.
//!
//! That release has a file for each key that a repair has changed. The newest of this file and the network's saved
//! results has the value.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cni_protocol::json::Json;
use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use model::{ACCEPT_PUBLISHED_PORTS, ALLOW_LIST_KEYS, keys};
use system::file;

const FORMER_DIRECTORY: &str = "/run/cnm-published-ports";

/// Stores the values of all networks with containers, and deletes the former files.
///
/// # Errors
/// If a file cannot be read, written or deleted. The call can then be repeated.
pub fn take_over_live_keys(runtime: &Runtime) -> Result<(), Error> {
    let mut saved_results = Vec::new();
    for saved in runtime.complete_saved_results()? {
        saved_results.push((runtime.cache.try_saved_at(&saved)?, saved));
    }
    saved_results.sort_by_key(|(saved_at, _)| *saved_at);

    let mut networks: Vec<NetworkConfig> = Vec::new();
    for (_, saved) in saved_results.iter().rev() {
        let network = match NetworkConfig::from_saved(&saved.config, &runtime.config_dir) {
            Err(error) if error.code == Code::Io => return Err(error),
            Err(_) => continue,
            Ok(network) => network,
        };
        if networks.iter().all(|newer| !newer.is_same_network(&network)) {
            take_over_network(runtime, &network, saved)?;
            networks.push(network);
        }
    }
    match fs::remove_dir_all(FORMER_DIRECTORY) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("delete", FORMER_DIRECTORY, error)),
        _ => Ok(()),
    }
}

/// `network` is the configuration in `newest`, the network's last saved result.
fn take_over_network(runtime: &Runtime, network: &NetworkConfig, newest: &SavedResult) -> Result<(), Error> {
    let bridge = network.primary_bridge_name();
    for (plugin, key) in keys::live().filter(|(_, key)| !ALLOW_LIST_KEYS.contains(&key.name)) {
        if !network.has_plugin(PluginKind::from_name(plugin)) {
            continue;
        }
        let path = former_path(network, key.name);
        let value = match fs::read(&path).and_then(|bytes| Ok((bytes, path.metadata()?.modified()?))) {
            Ok((bytes, changed_at)) if Some(changed_at) > runtime.cache.try_saved_at(newest)? => {
                Json::parse(&bytes).unwrap_or(Json::Bool(false))
            }
            Ok(_) => network.value_of(plugin, key.name).unwrap_or(Json::Null),
            Err(error) if file::is_failed_read(&error) => return Err(Error::io("read", &path, error)),
            Err(_) if netfilter::applied_value(&network.name, bridge.as_deref(), key.name)?.is_some() => continue,
            Err(_) if is_set_at_any_add(runtime, network, plugin, key.name)? => {
                network.value_of(plugin, key.name).unwrap_or(Json::Null)
            }
            Err(_) => continue,
        };
        netfilter::save_applied_value(&network.name, bridge.as_deref(), key.name, Some(&value))?;
    }
    Ok(())
}

fn is_set_at_any_add(runtime: &Runtime, network: &NetworkConfig, plugin: &str, key: &str) -> Result<bool, Error> {
    let saved_results = runtime.saved_results_of(&network.name)?;
    let mut configurations =
        saved_results.iter().filter_map(|saved| NetworkConfig::from_saved(&saved.config, &runtime.config_dir).ok());
    Ok(configurations.any(|other| other.is_same_network(network) && other.value_of(plugin, key).is_some()))
}

fn former_path(network: &NetworkConfig, key: &str) -> PathBuf {
    let suffix = if key == ACCEPT_PUBLISHED_PORTS { String::new() } else { format!("@{key}") };
    let name = format!("{}@{}{suffix}", network.name, network.bridge_name().unwrap_or_default());
    Path::new(FORMER_DIRECTORY).join(name.replace('/', "_"))
}
