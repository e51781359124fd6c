//! Writes new values into a network's file: a CNI file, podman's JSON, or the file of cnm's driver for Docker.

use std::fs;
use std::path::PathBuf;

use cni_protocol::Error;
use cni_protocol::json::{Json, same_key};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::own_keys::has_own_protection;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::required_plugins;
use cni_runtime::runtime::Runtime;
use itertools::Itertools;
use serde_json::json;
use system::file;

use super::values::NewValue;
use crate::store::conflist::TEMPORARY_NAME;
use crate::store::{docker, podman};

/// A file's old and new content.
pub(super) struct ChangedFile {
    /// The file itself, even if the network's directory has a symbolic link to it.
    path: PathBuf,
    old: Vec<u8>,
    new: Vec<u8>,
    /// The network that the new content describes.
    pub(super) network: NetworkConfig,
}

impl ChangedFile {
    pub(super) fn prepare(runtime: &Runtime, network: &NetworkConfig, values: &[NewValue]) -> Result<Self, Error> {
        let unreadable = |error| Error::io("read", &network.file, error);
        let path = fs::canonicalize(&network.file).map_err(unreadable)?;
        let old = fs::read(&path).map_err(unreadable)?;
        let original = Json::parse(&old)?;

        let mut document = original.clone();
        for value in values {
            match network.metadata.origin {
                Origin::Podman | Origin::Docker => set_option(&mut document, value),
                Origin::Cnm | Origin::Other => set_key(runtime, network, &mut document, value)?,
            }
            // Docker's own copy of a label cannot be changed.
            if network.metadata.origin != Origin::Docker {
                set_label(&mut document, value);
            }
        }
        if network.metadata.origin == Origin::Cnm && document != original {
            let changed = NetworkConfig::from_saved(document.to_string().as_bytes(), &runtime.config_dir)?;
            // The user may have removed the name of a plugin, to use another project's.
            let required = changed.required_plugins();
            if has_own_protection(&changed) && values.iter().any(|value| !required.contains(&value.plugin)) {
                required_plugins::require(&mut document);
            }
        }
        let new =
            if document == original { old.clone() } else { format!("{}\n", document.pretty().trim_end()).into_bytes() };

        let invalid = || Error::config(format!("{} has changed meanwhile; repeat the command", path.display()));
        let network = match network.metadata.origin {
            Origin::Podman => podman::translate(&json!(document), &path, &runtime.config_dir)?.ok_or_else(invalid)?,
            Origin::Docker => {
                let saved: docker::DockerNetwork = serde_json::from_slice(&new).map_err(|_| invalid())?;
                docker::refuse_allow_lists(&saved.options)?;
                saved.to_cni(&runtime.config_dir)?
            }
            Origin::Cnm | Origin::Other => NetworkConfig::from_saved(&new, &runtime.config_dir)?,
        };
        Ok(Self { path, old, new, network })
    }

    pub(super) fn write(&self) -> Result<(), Error> {
        self.replace(&self.new)
    }

    pub(super) fn undo(&self) -> Result<(), Error> {
        self.replace(&self.old)
    }

    fn replace(&self, content: &[u8]) -> Result<(), Error> {
        if fs::read(&self.path).is_ok_and(|existing| existing == content) {
            return Ok(());
        }
        file::rewrite(&self.path, &self.path.with_file_name(TEMPORARY_NAME), content)
            .map_err(|error| Error::io("write", &self.path, error))
    }
}

fn set_option(document: &mut Json, value: &NewValue) {
    let mut options = match member(document, &["options"]) {
        Some(options @ Json::Object(_)) => options.clone(),
        _ => Json::Object(Vec::new()),
    };
    set(&mut options, value.key.name, value.text.as_deref().map(Json::from));
    document.set("options", options);
}

/// Updates the label `cnm.KEY` to the key's new value, if the network has that label.
fn set_label(document: &mut Json, value: &NewValue) {
    let label = format!("cnm.{}", value.key.name);
    for path in [&["labels"][..], &["nerdctlLabels"], &["args", "podman_labels"]] {
        if let Some(labels) = member(document, path).filter(|labels| !labels.values_of(&label).is_empty()) {
            set(labels, &label, value.text.as_deref().map(Json::from));
        }
    }
}

/// Sets a key in each entry of its plugin in a CNI file. Adds the plugin if the network lacks it.
fn set_key(runtime: &Runtime, network: &NetworkConfig, document: &mut Json, value: &NewValue) -> Result<(), Error> {
    let key = value.key.name;
    // Delete the key from the saved options of `create`, where it would be outdated.
    if let Some(options) = member(document, &["args", "podman_options"]) {
        options.remove(key);
    }

    let firewalls = runtime.firewalls(network)?;
    let kind = PluginKind::from_name(value.plugin);
    let is_firewall = |plugin| firewalls.contains(&plugin) && kind == PluginKind::Firewall;
    let mut indexes =
        Vec::from_iter(network.plugins.iter().positions(|plugin| plugin.kind() == kind || is_firewall(plugin)));

    let elsewhere = || {
        Error::config(format!(
            "{} cannot have {key}, because it lacks the plugin {}",
            network.file.display(),
            value.plugin
        ))
        .with_details("put that plugin into the list \"plugins\" of a .conflist file")
    };
    let is_single_plugin = !document.values_of("type").is_empty();
    match member(document, &["plugins"]) {
        _ if indexes.is_empty() && value.text.is_none() => {}
        Some(Json::Array(plugins)) => {
            // An earlier value may have added the plugin.
            let plugin_type = Json::from(value.plugin);
            if indexes.is_empty() {
                indexes.extend(plugins.iter().positions(|plugin| plugin.values_of("type") == [&plugin_type]));
            }
            if indexes.is_empty() {
                indexes.push(plugins.len());
                plugins.push(Json::Object(vec![("type".into(), plugin_type)]));
            }
            for index in indexes {
                set(plugins.get_mut(index).ok_or_else(elsewhere)?, key, value.to_json());
            }
        }
        _ if indexes == [0] && is_single_plugin => set(document, key, value.to_json()),
        _ => return Err(elsewhere()),
    }
    Ok(())
}

fn member<'a>(document: &'a mut Json, path: &[&str]) -> Option<&'a mut Json> {
    path.iter().try_fold(document, |object, key| {
        let Json::Object(members) = object else { return None };
        members.iter_mut().rfind(|(name, _)| same_key(name, key)).map(|(_, value)| value)
    })
}

fn set(object: &mut Json, key: &str, value: Option<Json>) {
    match value {
        Some(value) => object.set(key, value),
        None => object.remove(key),
    }
}
