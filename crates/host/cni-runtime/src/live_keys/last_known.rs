//! The values that live keys keep while a network has no valid file: the newer of what the last repair has applied, and
//! what the last ADD has saved.

use std::fs;
use std::path::{Path, PathBuf};

use cni_protocol::json::Json;
use cni_protocol::{Code, Error};
use model::plugin_kind::PluginKind;
use model::{ACCEPT_PUBLISHED_PORTS, ALLOW_LIST_KEYS, keys};
use system::file::{self, Access, Durability, is_failed_read};
use system::lock::lock_live_keys;

use crate::configuration::NetworkConfig;
use crate::runtime::Runtime;

/// The directory with a file for each key that a repair has changed. The plugin `firewall` saves the allow-lists
/// itself.
pub const APPLIED_VALUES_DIRECTORY: &str = "/run/cnm-published-ports";

/// Returns the last known value of a plugin's key.
pub(super) fn read(runtime: &Runtime, network: &NetworkConfig, plugin: &str, key: &str) -> Result<Option<Json>, Error> {
    if ALLOW_LIST_KEYS.contains(&key) {
        let applied = netfilter::applied_allow_lists(&network.name, network.bridge_name().as_deref())?;
        return match applied.map_or_else(|| runtime.allow_lists(network), Ok) {
            // COMPAT(0.6.0): the container has started with a misspelt list, and so without one.
            Err(error) if error.code == Code::InvalidConfig && !network.has_allow_lists() => Ok(None),
            lists => Ok(lists?.to_json(key)),
        };
    }
    if !network.has_plugin(PluginKind::from_name(plugin)) {
        return Ok(None);
    }

    let path = applied_path(network, key);
    let mut value = network.value_of(plugin, key);
    let mut changed_at = None;
    match fs::read(&path).and_then(|bytes| Ok((bytes, path.metadata()?.modified()?))) {
        Ok((bytes, time)) => {
            // A damaged file counts as `false`, which opens nothing.
            value = Some(Json::parse(&bytes).unwrap_or(Json::Bool(false))).filter(|value| *value != Json::Null);
            changed_at = Some(time);
        }
        Err(error) if is_failed_read(&error) => return Err(Error::io("read", &path, error)),
        Err(_) => {}
    }

    let content = runtime.cache.read_network(&network.name)?;
    content.check_complete()?;
    for saved in content.saved_results {
        let saved_at = runtime.cache.try_saved_at(&saved)?;
        if saved_at < changed_at {
            continue;
        }
        match NetworkConfig::from_saved(&saved.config, &runtime.config_dir) {
            Ok(newer) if newer.is_same_network(network) => {
                value = newer.value_of(plugin, key);
                changed_at = saved_at;
            }
            Err(error) if error.code == Code::Io => return Err(error),
            _ => {}
        }
    }
    Ok(value)
}

/// Saves the values that a repair has `applied`, once one differs from the configuration `at_add`.
pub(crate) fn save_applied(at_add: &NetworkConfig, applied: &NetworkConfig) {
    for (plugin, key) in keys::live().filter(|(_, key)| !ALLOW_LIST_KEYS.contains(&key.name)) {
        if !applied.has_plugin(PluginKind::from_name(plugin)) {
            continue;
        }
        let value = applied.value_of(plugin, key.name);
        let path = applied_path(applied, key.name);
        if value != at_add.value_of(plugin, key.name) || !matches!(path.try_exists(), Ok(false)) {
            // Ignore errors: the repair must continue even if /run is full or read-only.
            let _ = write(&applied.name, &path, &value.unwrap_or(Json::Null));
        }
    }
}

fn write(network: &str, path: &Path, value: &Json) -> Result<(), Error> {
    // The temporary file has a fixed name, so that the next repair removes the file of a killed one.
    let temporary = path.with_file_name(format!(".{}", path.file_name().unwrap_or_default().display()));
    let _lock = lock_live_keys(network)?;
    file::replace(path, &temporary, value.pretty().as_bytes(), Access::Public, Durability::Volatile)
        .map_err(|error| Error::io("write", path, error))
}

fn applied_path(network: &NetworkConfig, key: &str) -> PathBuf {
    let suffix = if key == ACCEPT_PUBLISHED_PORTS { String::new() } else { format!("@{key}") };
    let name = format!("{}@{}{suffix}", network.name, network.bridge_name().unwrap_or_default());
    Path::new(APPLIED_VALUES_DIRECTORY).join(name.replace('/', "_"))
}
