//! Finds a network's allow-lists and the plugins that enforce them, and gives a repair the current lists.

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};
use model::{ALLOW_LIST_KEYS, AllowLists};

use crate::configuration::{NetworkConfig, Plugin};
use crate::plugin_kind::PluginKind;
use crate::runtime::Runtime;

/// The start of the error for a mistake in the lists of a network with running containers.
const LISTS_STAY: &str = "the allow-lists stay as they were";

impl NetworkConfig {
    /// Returns the keys `allowTo` and `allowFrom` of the plugins that may be `firewall`. Unlike
    /// [`Runtime::allow_lists`], it executes no plugin, so the keys may be another project's.
    ///
    /// # Errors
    /// If a list is invalid, or the plugin is listed several times with different lists.
    pub fn allow_lists(&self) -> Result<AllowLists, Error> {
        read_lists(self.plugins.iter().filter(|plugin| plugin.may_enforce_allow_lists()))
    }

    /// Whether the network may have an allow-list, even an invalid one.
    pub fn has_allow_lists(&self) -> bool {
        self.allow_lists() != Ok(AllowLists::default())
    }
}

fn read_lists<'a>(firewalls: impl IntoIterator<Item = &'a Plugin>) -> Result<AllowLists, Error> {
    let mut all = Vec::new();
    for firewall in firewalls {
        all.push(AllowLists::read(&Node::root(&firewall.conf))?);
    }
    all.dedup();
    if all.len() > 1 {
        return Err(Error::config("the plugin firewall has different allow-lists; list the plugin only once"));
    }
    Ok(all.pop().unwrap_or_default())
}

impl Runtime {
    /// Returns the keys `allowTo` and `allowFrom` of a network's plugin `firewall`, whatever name it has.
    ///
    /// # Errors
    /// If a list is invalid, or a plugin with such a key cannot be identified.
    pub fn allow_lists(&self, network: &NetworkConfig) -> Result<AllowLists, Error> {
        read_lists(self.find_list_holders(network)?)
    }

    /// Updates `allowTo` and `allowFrom` in `network`, a configuration that was saved at a container's ADD. Returns the
    /// mistake in the network's file if the earlier lists stay because of it.
    ///
    /// # Errors
    /// If the lists are unknown, because reading a file has failed.
    pub fn refresh_allow_lists(&self, network: &mut NetworkConfig) -> Result<Option<Error>, Error> {
        let Some(mut batch) = self.batch() else { return self.batched().refresh_allow_lists(network) };
        let in_directory = batch.networks.find_file(network, &self.config_dir)?.cloned();
        // Asking a plugin for its keys needs the batch, too.
        drop(batch);
        let current = in_directory.map(Ok).or_else(|| (self.read_engine_network)(self, network).transpose());
        update(self, network, current)
    }

    /// Returns the plugins whose configuration says which lists a network has.
    fn find_list_holders<'a>(&self, network: &'a NetworkConfig) -> Result<Vec<&'a Plugin>, Error> {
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

    /// Writes `lists` into a network's firewalls. If it needs one and has none, adds the plugin `firewall_name`.
    fn set_allow_lists(
        &self,
        network: &mut NetworkConfig,
        lists: &AllowLists,
        firewall_name: &str,
    ) -> Result<(), Error> {
        // Removing the lists of a plugin that the file had gained since the container's ADD needs that plugin, too.
        let has_work = lists.restricts()
            || !self.allow_lists(network).is_ok_and(|saved| saved == *lists)
            || (!network.has_plugin(PluginKind::Firewall)
                && netfilter::has_allow_lists(&network.name, network.bridge_name().as_deref())?);
        if !has_work {
            return Ok(());
        }

        // Every firewall must get the lists: one without them would delete them.
        let mut has_firewall = false;
        for plugin in &mut network.plugins {
            if self.is_firewall(plugin)? {
                lists.write(&mut plugin.conf);
                has_firewall = true;
            }
        }
        if !has_firewall {
            let mut conf = Json::Object(vec![("type".into(), firewall_name.into())]);
            lists.write(&mut conf);
            let firewall = Plugin { name: firewall_name.into(), conf, capabilities: Vec::new() };
            network.plugins.insert(network.main_plugin_index() + 1, firewall);
        }
        Ok(())
    }
}

/// Updates the lists in `network`, a configuration that was saved at a container's ADD, to those in `current`, the
/// network's file.
///
/// Without a valid file, the lists that were last applied stay. Returns the file's mistake, if it has one.
fn update(
    runtime: &Runtime,
    network: &mut NetworkConfig,
    current: Option<Result<NetworkConfig, Error>>,
) -> Result<Option<Error>, Error> {
    let mut firewall_name = "firewall";
    let mistake = match &current {
        Some(Ok(current)) => {
            let firewalls = runtime.find_list_holders(current)?;
            if let Some(firewall) = firewalls.first() {
                firewall_name = &firewall.name;
            }
            match read_lists(firewalls) {
                Ok(lists) => return runtime.set_allow_lists(network, &lists, firewall_name).map(|()| None),
                Err(error) => Some(error.context(current.file.display())),
            }
        }
        Some(Err(error)) => Some(error.clone()),
        None => None,
    };
    if let Some(lists) = netfilter::applied_allow_lists(&network.name, network.bridge_name().as_deref())? {
        runtime.set_allow_lists(network, &lists, firewall_name)?;
    }
    // A network without lists may have an invalid file for other reasons, which do not concern a running container.
    let concerns_lists =
        |error: &Error| network.has_allow_lists() || ALLOW_LIST_KEYS.iter().any(|key| error.msg.contains(key));
    Ok(mistake.filter(concerns_lists).map(|error| error.context(LISTS_STAY)))
}

/// Returns an error for each plugin of another project that would ignore a running container's lists.
pub(crate) fn find_ignored(runtime: &Runtime, network: &NetworkConfig) -> Vec<Error> {
    if !network.has_allow_lists() {
        return Vec::new();
    }
    let mut ignored = runtime.find_ignored_keys(network);
    ignored.retain(|ignored| ignored.keys.iter().any(|key| ALLOW_LIST_KEYS.contains(&key.name)));
    let advice = "let the network use cnm's plugin firewall";
    ignored.iter().map(|ignored| Error::config(ignored.to_string()).with_details(advice)).collect()
}

/// Whether a repair's `error` says that the lists in the network's file cannot be read. No container can then start.
#[must_use]
pub fn is_list_mistake(error: &Error) -> bool {
    error.msg.contains(LISTS_STAY)
}
