//! Warnings about unknown keys in a configuration. Plugins have to ignore such keys, so a misspelt key has no effect
//! and causes no error.

use cni_protocol::COMMON_KEYS;
use cni_protocol::json::{Node, same_key};

use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use model::keys::misspelling::most_similar;

/// Reports a warning for each key that a plugin of the network does not support. Checks the IPAM plugins, too.
///
/// Skips plugins that do not list their supported keys, such as the reference plugins.
pub(crate) fn warn(runtime: &Runtime, network: &NetworkConfig) {
    for plugin in &network.plugins {
        let keys = runtime.supported_keys(&plugin.name);
        if let Some(keys) = &keys {
            warn_of_plugin(runtime, &plugin.name, &Node::root(&plugin.conf), keys);
        }
        if let Some(ipam) = plugin.ipam()
            && let Some(plugin_name) = ipam.name()
            && let Some(mut ipam_keys) = runtime.supported_keys(plugin_name)
        {
            // Some keys in the `ipam` object are meant for the main plugin, not for the IPAM plugin. The main plugin
            // declares them with a prefix, like `ipam.hostPrefix`. Count them as known.
            let read_by_plugin = keys.iter().flatten().filter_map(|key| key.strip_prefix("ipam."));
            ipam_keys.extend(read_by_plugin.map(str::to_owned));
            warn_of_plugin(runtime, plugin_name, ipam.node(), &ipam_keys);
        }
    }
}

fn warn_of_plugin(runtime: &Runtime, plugin_name: &str, conf: &Node<'_>, keys: &[String]) {
    let known: Vec<&str> = keys.iter().map(String::as_str).chain(COMMON_KEYS.iter().copied()).collect();
    let mut unknown: Vec<&str> = conf.entries().unwrap_or_default().into_iter().map(|(key, _)| key).collect();
    unknown.retain(|key| !known.iter().any(|known| same_key(key, known)));
    unknown.sort_unstable();
    for key in unknown {
        match most_similar(key, &known) {
            Some(known) => runtime.warn(format!("{plugin_name}: unknown key {key:?}; did you mean {known:?}?")),
            None => runtime.warn(format!("{plugin_name}: unknown key {key:?}; the plugin ignores it")),
        }
    }
}
