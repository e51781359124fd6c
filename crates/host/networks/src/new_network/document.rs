//! Edits the JSON of a `.conflist`. Code that only reads a network uses `cni_runtime::views`.
//!
//! An edited list becomes either the network's file, or one container's copy, which is saved with the container's CNI
//! result.

use std::collections::BTreeMap;
use std::path::Path;

use cni_protocol::Error;
use cni_protocol::json::{Json, same_key};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::{CNM, CREATED_BY, mark_plugin_as_own};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::required_plugins;
use model::keys::{bridge, host_local, portmap, tuning};
use serde_json::{Map, Value, json};

use crate::readable::Readable;

/// The key in a conflist's `args` object that stores a container's `--gw-priority`.
const GATEWAY_PRIORITY: &str = "gateway_priority";
/// The key in a conflist's `args` object that stores the sysctls from one container's `--driver-opt`.
///
/// The sysctls are applied by the plugin `tuning`, but its configuration mixes them with the network's sysctls. This
/// key shows which of them belong to the container.
const ENDPOINT_SYSCTLS: &str = "endpoint_sysctls";

/// The editable JSON of a `.conflist`. Code outside the module `new_network` edits it only through methods.
#[derive(Debug, Clone)]
pub struct Conflist {
    pub(super) json: Value,
    /// The position of the main plugin.
    main_index: usize,
}

/// The options of `cnm connect` that apply to one container: its gateway priority and its sysctls.
pub(crate) struct EndpointSettings {
    pub(crate) gateway_priority: Option<i64>,
    pub(crate) sysctls: BTreeMap<String, String>,
}

impl EndpointSettings {
    /// Reads a container's gateway priority and sysctls from the conflist that was saved with its CNI result. Invalid
    /// values count as missing.
    pub(crate) fn read(config: &[u8]) -> Self {
        let conflist: Value = serde_json::from_slice(config).unwrap_or_default();
        let args = &conflist["args"];
        Self {
            gateway_priority: args[GATEWAY_PRIORITY].as_i64(),
            sysctls: serde_json::from_value(args[ENDPOINT_SYSCTLS].clone()).unwrap_or_default(),
        }
    }
}

impl Conflist {
    /// Wraps the JSON of a generated conflist. Its first plugin must be the main plugin.
    pub(super) const fn new(json: Value) -> Self {
        Self { json, main_index: 0 }
    }

    /// Returns an editable copy of an existing network's conflist.
    pub fn from_network(network: &NetworkConfig) -> Result<Self, Error> {
        let mut document = Json::parse(&network.bytes)?;
        // Normalise the key `plugins`, which the file may spell in another case, like `Plugins`.
        document.set("plugins", Json::Array(network.plugins.iter().map(|plugin| plugin.conf.clone()).collect()));
        Ok(Self { json: json!(document), main_index: network.main_plugin_index() })
    }

    /// Returns the conflist as compact JSON, the form in which it is saved with a container's CNI result.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.json.to_string().into_bytes()
    }

    /// Returns the indented JSON for the network's file.
    pub(crate) fn to_file_text(&self) -> String {
        serde_json::to_string_pretty(&Readable(&self.json)).unwrap_or_default() + "\n"
    }

    /// Converts the conflist to a `NetworkConfig` in memory, without writing a file.
    pub fn to_network(&self, config_dir: &Path) -> Result<NetworkConfig, Error> {
        NetworkConfig::from_saved(&self.to_bytes(), config_dir)
    }

    /// Whether two conflists have the same plugins and settings, apart from what `mark_created_by_cnm` adds.
    pub(crate) fn has_same_plugins(&self, other: &Self) -> bool {
        let mut lists = [self.clone(), other.clone()];
        lists.iter_mut().for_each(Self::mark_plugins);
        lists[0].json["plugins"] == lists[1].json["plugins"]
    }

    /// Whether the main plugin has an IPAM plugin, which gives the containers addresses.
    pub(crate) fn has_ipam(&self) -> bool {
        !self.main_plugin()["ipam"].is_null()
    }

    /// Returns the main plugin's configuration keys that affect all containers of the network. Omits `args`,
    /// `capabilities` and `dns`, and keeps only `ranges` from the `ipam` object.
    pub(crate) fn network_wide_keys(&self) -> Map<String, Value> {
        let mut keys = self.main_plugin().as_object().cloned().unwrap_or_default();
        keys.remove("capabilities");
        keys.remove("dns");
        keys.remove("args");
        if let Some(ipam) = keys.remove("ipam") {
            keys.insert(host_local::RANGES.name.to_owned(), ipam[host_local::RANGES.name].clone());
        }
        keys
    }

    /// Marks the network as created by `cnm network create`.
    pub(crate) fn mark_created_by_cnm(&mut self) {
        self.json[CREATED_BY] = json!(CNM);
        // CRI-O calls GC when it starts, and lists only its own containers as valid. Without `disableGC`, that would
        // disconnect the containers of all other runtimes.
        self.json["disableGC"] = json!(true);
        self.mark_plugins();
    }

    fn mark_plugins(&mut self) {
        self.enable_stable_addresses();
        // Keep runtimes from running the network with another project's plugins.
        // `Json` has no conversion from `Value`, and parses whatever `Value` prints.
        if let Ok(mut document) = Json::parse(&self.to_bytes()) {
            required_plugins::require(&mut document);
            self.json = json!(document);
        }
        // Tell the main plugin that cnm has created the network, also if another runtime calls the plugin.
        mark_plugin_as_own(kind_of(self.main_plugin()), self.main_plugin_mut());
    }

    /// Sets `ipam.args.stableAddresses`, with which `host-local` gives a restarted container its previous address.
    ///
    /// The key is stored in the network's file, so that it also applies when a runtime such as nerdctl calls the
    /// plugins without cnm.
    fn enable_stable_addresses(&mut self) {
        let ipam = &self.main_plugin()["ipam"];
        if kind_of(ipam) == PluginKind::HostLocal && ipam["args"].is_null() {
            self.main_plugin_mut()["ipam"]["args"] = json!({host_local::STABLE_ADDRESSES.name: true});
        }
    }

    /// Marks the network as created by podman or Docker, by saving the engine's `id` for it under `id_key`. Also saves
    /// the user's `options`, so that `cnm network inspect` can show them.
    pub(crate) fn mark_created_by_engine(&mut self, id_key: &str, id: &str, options: &BTreeMap<String, String>) {
        self.json[id_key] = json!(id);
        // cnm reads every network's options from `podman_options`, a key that podman 4 defined. So use that key for
        // Docker's networks, too.
        self.json["args"]["podman_options"] = json!(options);
        // Keep libcni from appending the plugin files in `/etc/cni/net.d/NETWORK` to a Docker or podman network.
        self.json["loadOnlyInlinedPlugins"] = json!(true);
    }

    /// Removes the plugin `portmap` from a Docker network, because Docker publishes ordinary ports itself. `portmap`
    /// stays only if it has `"ingress": true`.
    ///
    /// If `portmap` stays, it is moved to the end of the list. `dnsname` then runs before it, and registers the
    /// container's DNS names even if `portmap` fails.
    pub(crate) fn publish_only_ingress_ports(&mut self) {
        if let Some(plugins) = self.json["plugins"].as_array_mut() {
            plugins.retain(|plugin| kind_of(plugin) != PluginKind::Portmap || plugin[portmap::INGRESS.name] == true);
            plugins.sort_by_key(|plugin| kind_of(plugin) == PluginKind::Portmap);
        }
    }

    /// Declares a capability for the plugins of one kind.
    pub(crate) fn add_capability(&mut self, kind: PluginKind, capability: &str) {
        for plugin in self.plugins_mut(kind) {
            plugin["capabilities"][capability] = json!(true);
        }
    }

    /// Whether one of the plugins has a capability.
    #[must_use]
    pub fn has_capability(&self, capability: &str) -> bool {
        self.json["plugins"].as_array().into_iter().flatten().any(|plugin| plugin["capabilities"][capability] == true)
    }

    /// Sets the directory in which `host-local` saves its reservations. Does nothing for other IPAM plugins.
    pub(crate) fn set_reservation_directory(&mut self, directory: &Path) {
        if kind_of(&self.main_plugin()["ipam"]) == PluginKind::HostLocal {
            self.main_plugin_mut()["ipam"][host_local::DATA_DIR.name] = json!(directory);
        }
    }

    /// Whether the gateway mode `routed` or `trustedInterfaces` opens published ports at the containers' addresses.
    pub(crate) fn has_direct_clients(&self) -> bool {
        let plugin = self.main_plugin();
        let modes = [bridge::GATEWAY_MODE_IPV4.name, bridge::GATEWAY_MODE_IPV6.name];
        modes.iter().any(|key| plugin[key] == "routed") || !plugin[bridge::TRUSTED_INTERFACES.name].is_null()
    }

    /// Adds a host interface to the bridge's `trustedInterfaces`.
    pub(crate) fn add_trusted_interface(&mut self, name: &str) {
        let interfaces = &mut self.main_plugin_mut()[bridge::TRUSTED_INTERFACES.name];
        if !interfaces.as_array().is_some_and(|names| names.contains(&json!(name))) {
            push(interfaces, json!(name));
        }
    }

    /// Keeps `vxlan-overlay` from setting `net.ipv4.ip_forward`.
    pub(crate) fn skip_ip_forward(&mut self) {
        self.main_plugin_mut()["runtimeConfig"] = json!({"skipIpForward": true});
    }

    /// Saves one container's `--gw-priority`.
    pub(crate) fn set_gateway_priority(&mut self, priority: i32) {
        self.json["args"][GATEWAY_PRIORITY] = json!(priority);
    }

    /// Adds one container's sysctls to the configuration of the plugin `tuning`. Appends that plugin to the conflist if
    /// it is missing.
    pub(crate) fn add_endpoint_sysctls(&mut self, sysctls: &Map<String, Value>) {
        if sysctls.is_empty() {
            return;
        }

        if let Some(plugins) = self.json["plugins"].as_array_mut()
            && plugins.iter().all(|plugin| kind_of(plugin) != PluginKind::Tuning)
        {
            plugins.push(json!({"type": "tuning"}));
        }
        for tuning in self.plugins_mut(PluginKind::Tuning) {
            for (name, value) in sysctls {
                tuning[tuning::SYSCTL.name][name] = value.clone();
            }
        }
        self.json["args"][ENDPOINT_SYSCTLS] = json!(sysctls);
    }

    pub(super) fn main_plugin(&self) -> &Value {
        &self.json["plugins"][self.main_index]
    }

    pub(super) fn main_plugin_mut(&mut self) -> &mut Value {
        &mut self.json["plugins"][self.main_index]
    }

    pub(super) fn plugins_mut(&mut self, kind: PluginKind) -> impl Iterator<Item = &mut Value> {
        self.json["plugins"].as_array_mut().into_iter().flatten().filter(move |plugin| kind_of(plugin) == kind)
    }
}

/// Returns the kind of the plugin or IPAM plugin that an object configures.
pub(super) fn kind_of(plugin: &Value) -> PluginKind {
    // The key `type` is case-insensitive. If it occurs in several spellings, take the last one.
    let member = plugin.as_object().into_iter().flatten().rfind(|(key, _)| same_key(key, "type"));
    member.and_then(|(_, name)| name.as_str()).map_or(PluginKind::Other, PluginKind::from_name)
}

/// Appends an entry to a JSON array. Creates the array if it is missing.
pub(super) fn push(list: &mut Value, entry: Value) {
    match list.as_array_mut() {
        Some(entries) => entries.push(entry),
        None => *list = json!([entry]),
    }
}

/// Lets tests examine the JSON.
#[cfg(test)]
impl std::ops::Deref for Conflist {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.json
    }
}
