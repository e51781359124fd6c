//! The key `acceptPublishedPorts`, whose current value holds for running containers, too.
//!
//! A network has one value in the kernel. So CHECK and REPAIR must not pass the values that were saved with each
//! container: the oldest container would undo a change.

use std::collections::HashMap;
use std::path::Path;

use cni::json::{Json, Node};
use model::ACCEPT_PUBLISHED_PORTS;

use crate::cache::Cache;
use crate::configuration::{Directory, NetworkConfig, read_directory};
use crate::plugin_kind::PluginKind;

/// The value of the key in a network. `None` if it is not set.
pub fn setting_of(network: &NetworkConfig) -> Option<Json> {
    let firewall = network.plugin(PluginKind::Firewall)?;
    Some(Node::root(&firewall.conf).get(ACCEPT_PUBLISHED_PORTS).ok()??.value().clone())
}

/// Whether the value in a configuration is the network's current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Certainty {
    /// It is from the network's file.
    Current,
    /// It is a saved value, because the network's file is missing, invalid or elsewhere.
    MayBeOutdated,
}

/// The current configurations of networks, which are read when they are first needed.
#[derive(Debug, Default)]
pub(crate) struct CurrentNetworks {
    files: Option<Directory>,
    /// The configurations in the saved results of each network, the newest first.
    saved: HashMap<String, Vec<NetworkConfig>>,
}

impl CurrentNetworks {
    /// Gives a saved configuration the value in the network's file. Without a file in `directory`, as with nerdctl and
    /// Nomad, it is the value of the network's newest container.
    pub(crate) fn update(&mut self, network: &mut NetworkConfig, directory: &Path, cache: &Cache) -> Certainty {
        let Some(firewall) = network.plugins.iter().position(|plugin| plugin.kind() == PluginKind::Firewall) else {
            return Certainty::Current;
        };
        let files = self.files.get_or_insert_with(|| read_directory(directory).unwrap_or_default());
        let mut current = files.networks.iter().find(|file| !file.is_built_in() && is_same_network(file, network));
        let certainty = if current.is_some() { Certainty::Current } else { Certainty::MayBeOutdated };
        if current.is_none() {
            let saved = self.saved.entry(network.name.clone());
            let saved = saved.or_insert_with_key(|name| read_saved(name, directory, cache));
            current = saved.iter().find(|other| is_same_network(other, network));
        }

        let value = setting_of(current.unwrap_or(network));
        let conf = &mut network.plugins[firewall].conf;
        match value {
            Some(value) => conf.set(ACCEPT_PUBLISHED_PORTS, value),
            None => conf.remove(ACCEPT_PUBLISHED_PORTS),
        }
        certainty
    }
}

/// The configurations in the saved results of a network, the newest first.
fn read_saved(network: &str, directory: &Path, cache: &Cache) -> Vec<NetworkConfig> {
    let mut attachments = cache.read_network(network).unwrap_or_default().attachments;
    attachments.sort_by_cached_key(|attachment| cache.saved_at(attachment));
    attachments.dedup_by(|one, other| one.config == other.config);
    attachments.iter().rev().filter_map(|one| NetworkConfig::from_saved(&one.config, directory).ok()).collect()
}

/// Whether two configurations describe one network. Networks of two runtimes may have the same name.
fn is_same_network(first: &NetworkConfig, second: &NetworkConfig) -> bool {
    first.name == second.name && first.driver_conf().bridge() == second.driver_conf().bridge()
}
