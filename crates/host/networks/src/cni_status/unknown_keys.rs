//! Finds the unknown keys in a configuration. Plugins have to ignore such keys, so a misspelt key has no effect and
//! causes no error. cnm warns of each, and refuses those that are meant to be one of a plugin's protecting keys.

use cni_protocol::json::{Json, Node, same_key};
use cni_protocol::{COMMON_KEYS, Error};
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::runtime::Runtime;
use model::ALLOW_LIST_KEYS;
use model::keys::bridge::GATEWAY_MODE_IPV4;
use model::keys::misspelling::most_similar;
use model::keys::protecting::{has_value, is_empty};
use model::keys::{self, Declaration, DefaultValue, Safety};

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

/// Returns an error for each unknown key of `plugin` that resembles a protecting key which the plugin lacks. The
/// allow-lists have their own check.
pub(super) fn find_misspelt(plugin: &Plugin) -> Vec<Error> {
    let plugin_name = plugin.listed_name();
    let mut misspellings = find_in(&plugin.conf, plugin);
    misspellings.retain(|(_, key)| !ALLOW_LIST_KEYS.contains(key));
    let to_error = |(name, key)| {
        Error::config(format!("the plugin {plugin_name} has no key {name}; did you mean {key}?"))
            .with_details("correct the key, or remove it")
    };
    misspellings.into_iter().map(to_error).collect()
}

/// Like [`find_misspelt`], for the keys beside "name" in the `conflist` that has `plugin`.
pub(super) fn find_misspelt_beside_name(conflist: &Json, plugin: &Plugin) -> Vec<Error> {
    let to_error = |(name, key)| {
        Error::config(format!("the key {name} has no effect beside \"name\"; did you mean {key}?"))
            .with_details(format!("put {key} beside \"type\" of the plugin {}, or remove {name}", plugin.listed_name()))
    };
    find_in(conflist, plugin).into_iter().map(to_error).collect()
}

/// Returns each key of `object` that resembles a protecting key which `plugin` lacks, with that protecting key.
fn find_in<'a>(object: &'a Json, plugin: &Plugin) -> Vec<(&'a str, &'static str)> {
    let declared = keys::read_by(plugin.listed_name());
    let mut missing = Vec::from_iter(declared.iter().filter(|key| key.safety == Some(Safety::Restricts)));
    missing.retain(|key| !has_value(&plugin.conf, key.name));
    let known = Vec::from_iter(declared.iter().map(|key| key.name).chain(COMMON_KEYS.iter().copied()));

    let mut misspellings = Vec::new();
    for (name, _) in Node::root(object).entries().unwrap_or_default() {
        if known.iter().any(|known| same_key(name, known)) {
            continue;
        }
        let Some(key) = missing
            .iter()
            .filter(|key| resembles(name, key))
            .max_by_key(|key| key.name.chars().last() == name.chars().last())
        else {
            continue;
        };
        let unprotected = Json::Bool(matches!(key.default, DefaultValue::On));
        if object.values_of(name).into_iter().any(|value| !is_empty(value) && *value != unprotected) {
            misspellings.push((name, key.name));
        }
    }
    misspellings
}

/// Whether `name` differs by at most one letter from the name of `key`, or from the name of an option that sets it.
///
/// The warnings about unknown keys suggest less similar names, too. An error must not do that: `interface` is no
/// misspelling of `internal`.
fn resembles(name: &str, key: &Declaration) -> bool {
    /// Shorter names differ by one letter from too many other words.
    const MIN_LENGTH_FOR_TYPOS: usize = 5;
    let simplify = |name: &str| name.rsplit('.').next().unwrap_or(name).replace(['_', '-'], "").to_ascii_lowercase();

    let mut spellings = [&[key.name], key.option_names].concat();
    if key.name == GATEWAY_MODE_IPV4.name {
        spellings.extend(["gatewayMode", "isolate"]);
    }
    let name = simplify(name);
    spellings.into_iter().map(simplify).any(|spelling| {
        let max_distance = usize::from(spelling.len() >= MIN_LENGTH_FOR_TYPOS);
        // Compare the lengths first, because computing the distance is slow.
        name.chars().count().abs_diff(spelling.len()) <= max_distance
            && strsim::osa_distance(&name, &spelling) <= max_distance
    })
}
