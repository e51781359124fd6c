//! Parses and edits the JSON of a CNI configuration list (conflist) and of its saved results, so that other modules
//! need not know the keys.
//!
//! Other programs edit these files, so a file may be incomplete or invalid. This module therefore works on the raw
//! JSON, unlike [`cni_runtime::views`], which needs a successfully parsed network. Also unlike `cni_runtime::views`,
//! this module treats keys as case-sensitive.

use cni_runtime::cache::SavedResult;
use cni_runtime::plugin_kind::{POD_PLUGIN_NAMES, PluginKind, standard_name};
use ipnet::IpNet;
use model::keys::host_local::{RANGES, RESOLV_CONF, SUBNET};
use model::keys::ptp::MTU;
use pod_routes::NETWORK;
use serde_json::Value;

/// Returns the network's name.
pub(crate) fn network_name(configuration: &Value) -> Option<&str> {
    configuration["name"].as_str()
}

/// Gives the `target` configuration the `cniVersion` of `source`, or `null` if `source` has none.
pub(crate) fn copy_cni_version(source: &Value, target: &mut Value) {
    target["cniVersion"] = source["cniVersion"].clone();
}

/// Returns the `type` of each plugin that has one, in the order of the list.
pub(crate) fn plugin_types(configuration: &Value) -> Vec<&str> {
    configuration["plugins"].as_array().into_iter().flatten().filter_map(|plugin| plugin["type"].as_str()).collect()
}

/// Replaces the standard names of the pod network's plugins by cnm's own names, like `ptp` by `cnm-ptp`.
pub(crate) fn use_own_plugin_names(configuration: &mut Value) {
    let plugins = configuration.get_mut("plugins").and_then(Value::as_array_mut);
    for plugin in plugins.into_iter().flatten() {
        for pointer in ["/type", "/ipam/type"] {
            if let Some(name) = plugin.pointer_mut(pointer)
                && let Some((_, own)) = POD_PLUGIN_NAMES.iter().find(|(standard, _)| name == standard)
            {
                *name = (*own).into();
            }
        }
    }
}

/// Whether two entries of `plugins` have the same `type`, apart from the difference between `ptp` and `cnm-ptp`.
fn is_same_plugin(one: &Value, other: &Value) -> bool {
    one["type"].as_str().map(standard_name) == other["type"].as_str().map(standard_name)
}

/// Returns a plugin's kind, which is `Other` if its `type` is missing or invalid.
pub(crate) fn plugin_kind(plugin: &Value) -> PluginKind {
    plugin["type"].as_str().map_or(PluginKind::Other, PluginKind::from_name)
}

/// Returns a copy of `saved` whose configuration and result have the MTU `mtu`. Returns `None` if the MTU is already
/// correct, or if the pod's plugin is not `ptp`.
///
/// When cnm changes a running pod's MTU, it must change this cached copy too. Otherwise `cnm repair` would restore the
/// old MTU from it.
pub(crate) fn with_mtu(saved: &SavedResult, mtu: u32) -> serde_json::Result<Option<SavedResult>> {
    /// How many interfaces in a result get the new MTU: the two ends of the veth pair, which `ptp` lists first.
    const VETH_ENDS: usize = 2;
    let mut config: Value = serde_json::from_slice(&saved.config)?;
    let Some(plugin) = config.pointer_mut("/plugins/0") else { return Ok(None) };
    if plugin_kind(plugin) != PluginKind::Ptp || plugin[MTU.name] == mtu {
        return Ok(None);
    }
    plugin[MTU.name] = mtu.into();

    let mut changed = SavedResult { config: serde_json::to_vec(&config)?, ..saved.clone() };
    if let Some(Value::Array(interfaces)) = changed.result.as_mut().and_then(|result| result.get_mut("interfaces")) {
        for saved_mtu in interfaces.iter_mut().take(VETH_ENDS).filter_map(|interface| interface.get_mut("mtu")) {
            *saved_mtu = mtu.into();
        }
    }
    Ok(Some(changed))
}

/// Returns the path in the main plugin's `ipam.resolvConf`.
pub(crate) fn resolv_conf(configuration: &Value) -> Option<&str> {
    configuration["plugins"][0]["ipam"][RESOLV_CONF.name].as_str()
}

/// Sets the main plugin's `ipam.resolvConf`. The configuration must have a main plugin.
pub(crate) fn set_resolv_conf(configuration: &mut Value, path: &str) {
    configuration["plugins"][0]["ipam"][RESOLV_CONF.name] = path.into();
}

/// Returns one subnet for each range set in the main plugin's `ipam.ranges`: the `subnet` of the set's first range. A
/// set without such a subnet yields an empty string. Returns `None` if `ipam.ranges` is not a list.
pub(crate) fn subnets(configuration: &Value) -> Option<Vec<&str>> {
    let range_sets = configuration["plugins"][0]["ipam"][RANGES.name].as_array()?;
    Some(range_sets.iter().map(|set| set[0][SUBNET.name].as_str().unwrap_or_default()).collect())
}

/// Like [`subnets`], but parses the subnets, and skips the invalid ones.
pub(crate) fn valid_subnets(configuration: &Value) -> Option<Vec<IpNet>> {
    Some(subnets(configuration)?.iter().filter_map(|subnet| subnet.parse().ok()).collect())
}

/// Whether the main plugins of two configurations have the same IPAM ranges.
pub(crate) fn has_same_ranges(old: &Value, new: &Value) -> bool {
    let pointer = "/plugins/0/ipam/ranges";
    old.pointer(pointer) == new.pointer(pointer)
}

/// Searches a JSON value, at any depth, for an embedded copy of cnm's pod network configuration. For example, Multus
/// keeps such a copy in its own configuration file.
pub(crate) fn find_copy(value: &Value) -> Option<&Value> {
    match value {
        Value::Object(_) if value["name"] == NETWORK && value["plugins"].is_array() => Some(value),
        Value::Object(object) => object.values().find_map(find_copy),
        Value::Array(list) => list.iter().find_map(find_copy),
        _ => None,
    }
}

/// Merges the CNI configuration that cnm has generated (`wanted`) into the `installed` one, and returns the result.
///
/// The values in `wanted` take precedence. Additional keys and plugins in `installed` are kept, so that other programs'
/// edits survive. There are two exceptions:
///
/// - The main plugin's `mtu` is deleted if `wanted` does not have it.
/// - If `installed` is broken or has a different main plugin, the result is just `wanted`.
pub(crate) fn merge(installed: &Value, wanted: &Value) -> Value {
    let mut plugins = installed["plugins"].as_array().cloned().unwrap_or_default();
    let has_same_main_plugin = is_same_plugin(&installed["plugins"][0], &wanted["plugins"][0]);
    if !has_same_main_plugin || plugins.iter().any(|plugin| !plugin["type"].is_string()) {
        return wanted.clone();
    }

    // Pair the plugins by `type`. Insert a missing plugin after the plugin that precedes it in `wanted`.
    let mut next_position = 0;
    for plugin in wanted["plugins"].as_array().into_iter().flatten() {
        if let Some(position) = plugins.iter().position(|other| is_same_plugin(other, plugin)) {
            overwrite(&mut plugins[position], plugin);
            next_position = position + 1;
        } else {
            plugins.insert(next_position, plugin.clone());
            next_position += 1;
        }
    }

    let mut merged = installed.clone();
    overwrite(&mut merged, wanted);
    merged["plugins"] = plugins.into();
    if wanted["plugins"][0][MTU.name].is_null()
        && let Some(Value::Object(plugin)) = merged.pointer_mut("/plugins/0")
    {
        plugin.remove(MTU.name);
    }
    merged
}

/// Copies `wanted` into `target`. Objects keep the keys that `wanted` lacks.
fn overwrite(target: &mut Value, wanted: &Value) {
    match wanted {
        Value::Object(object) if target.is_object() => {
            for (key, value) in object {
                overwrite(&mut target[key], value);
            }
        }
        _ => *target = wanted.clone(),
    }
}
