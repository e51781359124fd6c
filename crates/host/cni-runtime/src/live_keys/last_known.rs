//! The values that live keys keep while a network has no valid file: what the last ADD or repair has applied.

use cni_protocol::Error;
use cni_protocol::json::Json;
use model::plugin_kind::PluginKind;
use model::{ALLOW_LIST_KEYS, keys};

use crate::configuration::NetworkConfig;
use crate::runtime::Runtime;

/// Returns the last known value of a plugin's key. `network` is the configuration of a container's ADD.
pub(super) fn read(runtime: &Runtime, network: &NetworkConfig, plugin: &str, key: &str) -> Result<Option<Json>, Error> {
    let bridge = network.primary_bridge_name();
    if ALLOW_LIST_KEYS.contains(&key) {
        let applied = netfilter::applied_allow_lists(&network.name, bridge.as_deref())?;
        return Ok(applied.map_or_else(|| runtime.allow_lists(network), Ok)?.to_json(key));
    }
    if !network.has_plugin(PluginKind::from_name(plugin)) {
        return Ok(None);
    }
    Ok(match netfilter::applied_value(&network.name, bridge.as_deref(), key)? {
        Some(Json::Null) => None,
        Some(value) => Some(value),
        None => network.value_of(plugin, key),
    })
}

/// Stores the values that a repair has `applied`, because a plugin with intact rules does not get and store them.
/// `at_add` is the container's saved configuration.
pub(crate) fn save_applied(at_add: &NetworkConfig, applied: &NetworkConfig) {
    for (plugin, key) in keys::live().filter(|(_, key)| !ALLOW_LIST_KEYS.contains(&key.name)) {
        if applied.has_plugin(PluginKind::from_name(plugin)) {
            // Without a stored `null`, the value of the ADD would come back.
            let value = applied.value_of(plugin, key.name).or(at_add.value_of(plugin, key.name).and(Some(Json::Null)));
            // Ignore errors: the repair must continue even if /run is full or read-only.
            let _ = netfilter::save_applied_value(
                &applied.name,
                applied.primary_bridge_name().as_deref(),
                key.name,
                value.as_ref(),
            );
        }
    }
}
