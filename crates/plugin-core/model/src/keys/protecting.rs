//! Finds the mistakes in protecting keys that a plugin can see in its own configuration.
//!
//! Only cnm's own keys count here: a plugin must accept each configuration that the reference plugin accepts.

use cni_protocol::Error;
use cni_protocol::json::Json;

use super::declaration::{Declaration, DefaultValue, Safety};
use super::plugins::{PLUGINS, macvlan, read_by};
use crate::{ACCEPT_PUBLISHED_PORTS, ALLOW_LIST_KEYS};

/// A key that should protect a network, but has no effect.
#[derive(Debug)]
pub struct IneffectiveKey {
    /// The key's name.
    pub name: &'static str,
    /// Why the key has no effect, and what to do.
    pub error: Error,
}

/// Returns the protecting keys in the configuration of `plugin` that are empty, or that only other plugins read. The
/// allow-lists have their own checks.
#[must_use]
pub fn find_ineffective_keys(plugin: &str, conf: &Json) -> Vec<IneffectiveKey> {
    let mut ineffective = Vec::new();
    for (reader, keys) in PLUGINS {
        for key in keys.iter().filter(|key| key.only_cnm && key.safety == Some(Safety::Restricts)) {
            let name = key.name;
            let Some(value) = conf.values_of(name).pop() else { continue };
            if ALLOW_LIST_KEYS.contains(&name) {
                continue;
            }

            let is_read = read_by(plugin).iter().any(|other| other.name == name);
            let has_synonym = name == macvlan::PARENT.name && has_value(conf, macvlan::MASTER.name);
            if is_read && !has_value(conf, name) && !has_synonym && !is_left_to_host(name, value) {
                ineffective.push(IneffectiveKey { name, error: empty_key_error(plugin, name) });
            } else if !is_read && !is_empty(value) && !is_default(key, value) {
                let error = Error::config(format!("the key {name} has no effect in the plugin {plugin}"))
                    .with_details(format!("move it beside \"type\" of the plugin {reader}, or remove it"));
                ineffective.push(IneffectiveKey { name, error });
            }
        }
    }
    ineffective
}

/// Returns the error for a protecting key without a value.
#[must_use]
pub fn empty_key_error(plugin: &str, key: &str) -> Error {
    Error::config(format!("the key {key} of the plugin {plugin} is empty, and so has no effect"))
        .with_details("give it a value, or remove it")
}

/// Whether a value is what a template writes for an unset variable.
#[must_use]
pub fn is_empty(value: &Json) -> bool {
    *value == Json::Null || *value == Json::from("")
}

/// Whether `value` is `null` for `acceptPublishedPorts`, which leaves the decision to the host's settings.
#[must_use]
pub fn is_left_to_host(key: &str, value: &Json) -> bool {
    key == ACCEPT_PUBLISHED_PORTS && *value == Json::Null
}

/// Whether `object` has `key` with a value that is not empty.
#[must_use]
pub fn has_value(object: &Json, key: &str) -> bool {
    !object.values_of(key).into_iter().all(is_empty)
}

fn is_default(key: &Declaration, value: &Json) -> bool {
    match key.off_value.unwrap_or(key.default) {
        DefaultValue::On => *value == Json::Bool(true),
        DefaultValue::Off => *value == Json::Bool(false),
        _ => false,
    }
}
