//! Gives a running container's configuration the current values of the [live keys](model::keys::live).
//!
//! A check or repair uses the configuration that was saved at the container's ADD. But all containers of a network
//! share the rules for these keys, so an old value would undo a change for the whole network. The network's file is the
//! source. Without a valid file, the last known values stay.

use std::sync::Arc;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Code, Error};
use model::keys::vxlan_overlay::PEERS;
use model::{ALLOW_LIST_KEYS, AllowLists, keys};

pub use crate::batch::LiveValues;
use crate::configuration::{NetworkConfig, Plugin, read_candidates, read_directory};
use crate::plugin_kind::PluginKind;
use crate::runtime::Runtime;

impl Runtime {
    /// Reads the file of a network that was saved at a container's ADD, whichever engine has it.
    ///
    /// # Errors
    /// [`Code::Io`] if reading has failed. Any other code means that an engine's file is invalid.
    pub fn current_network(&self, saved: &NetworkConfig) -> Result<Option<NetworkConfig>, Error> {
        match self.read_files(&saved.name)?.iter().find(|file| file.is_same_network(saved)) {
            Some(file) => Ok(Some(file.clone())),
            None => (self.read_engine_network)(self, saved),
        }
    }

    /// Reads at least the files that may define the network `name`. A batch that has met several networks reads all
    /// files once, because each search would open them all.
    fn read_files(&self, name: &str) -> Result<Arc<[NetworkConfig]>, Error> {
        let Some(mut batch) = self.batch().filter(|batch| batch.live_values.len() > 1) else {
            return Ok(read_candidates(&self.config_dir, name)?.networks.into());
        };
        if let Some(networks) = &batch.networks {
            return Ok(networks.clone());
        }
        let networks = read_directory(&self.config_dir)?.networks.into_iter().filter(|network| !network.is_built_in());
        Ok(batch.networks.insert(networks.collect()).clone())
    }

    /// Updates the live keys in the plugins of `network`.
    ///
    /// # Errors
    /// If a value is unknown, because reading a file has failed.
    pub fn refresh(&self, network: &mut NetworkConfig) -> Result<LiveValues, Error> {
        let id = (network.metadata.id.clone(), network.bridge_name());
        let cached = self.batch().and_then(|batch| batch.live_values.get(&id).cloned());
        let live = cached.map_or_else(|| self.read_live_values(network), Ok)?;
        if let Some(mut batch) = self.batch() {
            batch.live_values.entry(id).or_insert_with(|| live.clone());
        }
        self.write_live_values(network, &live)?;
        Ok(live)
    }

    fn read_live_values(&self, network: &NetworkConfig) -> Result<LiveValues, Error> {
        let (file, mut mistake) = match self.current_network(network) {
            Ok(file) => (file, None),
            Err(error) if error.code == Code::Io => return Err(error),
            // A damaged file concerns running containers only if it was meant to restrict them.
            Err(error) if error.code == Code::Decoding && !network.has_allow_lists() => (None, None),
            Err(error) => (None, Some(error.context("the network's settings and allow-lists stay as they were"))),
        };

        let mut values = Json::Object(Vec::new());
        for (plugin, key) in keys::live() {
            let value = match file.as_ref().map(|file| self.read_from_file(file, plugin, key.name)) {
                Some(Ok(value)) => value,
                Some(Err(error)) if error.code == Code::Io => return Err(error),
                invalid => {
                    mistake = mistake.or(invalid.and_then(Result::err));
                    read_last_known(self, network, plugin, key.name)?
                }
            };
            if let Some(value) = value {
                values.set(key.name, value);
            }
        }

        let firewalls = file.as_ref().map(|file| self.firewalls(file)).transpose()?.unwrap_or_default();
        let firewall_name = firewalls.first().map_or("firewall", |plugin| &plugin.name).to_owned();
        Ok(LiveValues { values, firewall_name, has_file: file.is_some(), mistake })
    }

    /// Reads a key from a network's file. An invalid list must not reach a plugin, which would then repair nothing.
    fn read_from_file(&self, file: &NetworkConfig, plugin: &str, key: &str) -> Result<Option<Json>, Error> {
        let keep = |error: Error, what| error.context(file.file.display()).context(format!("{what} stay as they were"));
        if ALLOW_LIST_KEYS.contains(&key) {
            return Ok(self.allow_lists(file).map_err(|error| keep(error, "the allow-lists"))?.to_json(key));
        }
        if key == PEERS.name
            && let Some(overlay) = file.overlay()
        {
            overlay.peers().map_err(|error| keep(error, "the peers"))?;
        }
        Ok(file.value_of(plugin, key))
    }

    fn write_live_values(&self, network: &mut NetworkConfig, live: &LiveValues) -> Result<(), Error> {
        let value_of = |key: &str| live.values.values_of(key).pop();
        // If the network's file has gained `firewall` after this container's ADD, the plugin must run to delete the
        // lists, too.
        let concerns_lists = ALLOW_LIST_KEYS.into_iter().any(|key| value_of(key).is_some())
            || network.has_allow_lists()
            || (!network.has_plugin(PluginKind::Firewall)
                && netfilter::has_allow_lists(&network.name, network.primary_bridge_name().as_deref())?);
        let mut kinds = Vec::new();
        for plugin in &network.plugins {
            kinds.push(if concerns_lists && self.is_firewall(plugin)? { PluginKind::Firewall } else { plugin.kind() });
        }
        let has_lists_of_other_plugin =
            network.has_allow_lists() && ALLOW_LIST_KEYS.into_iter().all(|key| value_of(key).is_none());
        if concerns_lists && !has_lists_of_other_plugin && !kinds.contains(&PluginKind::Firewall) {
            let name = live.firewall_name.clone();
            let conf = Json::Object(vec![("type".into(), name.as_str().into())]);
            let index = network.main_plugin_index() + 1;
            network.plugins.insert(index, Plugin { name, conf, capabilities: Vec::new() });
            kinds.insert(index, PluginKind::Firewall);
        }

        // Give the lists to every `firewall` plugin: one without them would delete the others' rules.
        for (plugin, kind) in network.plugins.iter_mut().zip(kinds) {
            let is_renamed = plugin.kind() != kind;
            for (_, key) in keys::live().filter(|(owner, _)| PluginKind::from_name(owner) == kind) {
                match value_of(key.name) {
                    _ if is_renamed && !ALLOW_LIST_KEYS.contains(&key.name) => {}
                    // A running overlay cannot switch between static `peers` and a control plane.
                    value
                        if key.name == PEERS.name
                            && (value.is_none() || plugin.conf.values_of(key.name).is_empty()) => {}
                    Some(value) => plugin.conf.set(key.name, value.clone()),
                    None => plugin.conf.remove(key.name),
                }
            }
        }
        Ok(())
    }

    /// Returns the keys `allowTo` and `allowFrom` of a network's plugin `firewall`, whatever name it has.
    ///
    /// # Errors
    /// If a list is invalid, or a plugin with such a key cannot be identified.
    pub fn allow_lists(&self, network: &NetworkConfig) -> Result<AllowLists, Error> {
        let mut all = Vec::new();
        for firewall in self.firewalls(network)? {
            all.push(AllowLists::read(&Node::root(&firewall.conf))?);
        }
        all.dedup();
        if all.len() > 1 {
            return Err(Error::config("the plugin firewall has different allow-lists; list the plugin only once"));
        }
        Ok(all.pop().unwrap_or_default())
    }

    /// Returns the plugins whose configuration says which lists a network has.
    pub fn firewalls<'a>(&self, network: &'a NetworkConfig) -> Result<Vec<&'a Plugin>, Error> {
        let mut firewalls = Vec::new();
        for plugin in network.plugins.iter().filter(|plugin| plugin.may_enforce_allow_lists()) {
            if self.is_firewall(plugin)? {
                firewalls.push(plugin);
            }
        }
        Ok(firewalls)
    }

    /// Whether `plugin` is `firewall`, perhaps under another name. The binary of an unknown name is asked for its keys.
    fn is_firewall(&self, plugin: &Plugin) -> Result<bool, Error> {
        if plugin.kind() != PluginKind::Other {
            return Ok(plugin.kind() == PluginKind::Firewall);
        }
        // The container's runtime may have its own plugin directory.
        let Ok(binary) = self.find(plugin) else { return Ok(plugin.may_enforce_allow_lists()) };
        Ok(match self.supported_keys_of_binary(&binary)? {
            Some(keys) => keys.iter().any(|key| ALLOW_LIST_KEYS.contains(&key.as_str())),
            // Another project's plugin can have keys of the same names. Only a firewall's are meant for cnm.
            None => plugin.is_renamed_firewall_with_lists(),
        })
    }
}

/// Returns the last known value of a plugin's key: what the last ADD or repair has applied. `network` is the
/// configuration of a container's ADD.
fn read_last_known(runtime: &Runtime, network: &NetworkConfig, plugin: &str, key: &str) -> Result<Option<Json>, Error> {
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
