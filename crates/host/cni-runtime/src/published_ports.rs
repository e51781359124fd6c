//! Finds the current value of a network's `acceptPublishedPorts`, so that a change of it reaches running containers.
//! This key of the plugin `firewall` decides whether cnm adds accept rules for published ports to another firewall,
//! like ufw.
//!
//! When cnm checks or repairs a container, it normally uses the configuration that was saved at the container's ADD.
//! That would be wrong for this key, because all containers of a network share one set of accept rules. If the
//! administrator has changed the key since that ADD, the repair would undo the change for the whole network.
//!
//! So the value is taken from the network's configuration file. If cnm finds no valid file, it uses the last known
//! value. That is the newer of these two:
//!
//! - The value in the configuration that was saved at the network's most recent ADD.
//! - The value that a repair has applied and saved in `APPLIED_VALUES_DIRECTORY`.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, process, thread};

use cni_protocol::json::{Json, Node};
use cni_protocol::{Code, Error};
use model::ACCEPT_PUBLISHED_PORTS;
use system::file::{self, Access, Durability, is_failed_read};

use crate::cache::Cache;
use crate::configuration::{Directory, NetworkConfig, read_directory};
use crate::plugin_kind::PluginKind;

/// The directory with a file for each network whose `acceptPublishedPorts` was changed while containers ran. The file
/// holds the last applied value, which stays in force if the network's configuration file becomes unreadable.
pub const APPLIED_VALUES_DIRECTORY: &str = "/run/cnm-published-ports";

/// Returns a network's `acceptPublishedPorts`, or `None` if the key is not set.
pub fn accept_published_ports_of(network: &NetworkConfig) -> Option<Json> {
    let firewall = network.plugin(PluginKind::Firewall)?;
    Some(Node::root(&firewall.conf).get(ACCEPT_PUBLISHED_PORTS).ok()??.value().clone())
}

/// Whether a value of `acceptPublishedPorts` is known to be the network's current value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Certainty {
    /// The value was just read from the network's file.
    Current,
    /// cnm has found no valid configuration file for the network, so it uses the last known value.
    MayBeOutdated,
}

/// Looks up the current `acceptPublishedPorts` of networks. Reads the necessary files on first use, and caches them.
#[derive(Debug, Default)]
pub(crate) struct CurrentNetworks {
    /// The content of the directory with the networks' configuration files. `None` until it is first needed.
    files: Option<Directory>,
    /// For each network name, the configurations with which its containers were connected, the newest first.
    saved: HashMap<String, Vec<SavedConfig>>,
}

/// The configuration with which a container was connected.
#[derive(Debug)]
struct SavedConfig {
    network: NetworkConfig,
    saved_at: Option<SystemTime>,
}

impl CurrentNetworks {
    /// Updates `acceptPublishedPorts` in `network`, a configuration that was saved at a container's ADD, from the
    /// network's file in `directory`. There may be no valid file, for example because nerdctl and Nomad keep their
    /// configurations elsewhere.
    pub(crate) fn update(
        &mut self,
        network: &mut NetworkConfig,
        directory: &Path,
        cache: &Cache,
    ) -> Result<Certainty, Error> {
        let Some(firewall) = network.plugins.iter().position(|plugin| plugin.kind() == PluginKind::Firewall) else {
            return Ok(Certainty::Current);
        };
        let (value, certainty) = match self.find_file(network, directory)? {
            Some(file) => (accept_published_ports_of(file), Certainty::Current),
            None => (self.last_known_value(network, directory, cache)?, Certainty::MayBeOutdated),
        };

        let conf = &mut network.plugins[firewall].conf;
        match value {
            Some(value) => conf.set(ACCEPT_PUBLISHED_PORTS, value),
            None => conf.remove(ACCEPT_PUBLISHED_PORTS),
        }
        Ok(certainty)
    }

    /// Returns the valid file in `directory` that describes the saved `network`.
    pub(crate) fn find_file(
        &mut self,
        network: &NetworkConfig,
        directory: &Path,
    ) -> Result<Option<&NetworkConfig>, Error> {
        let files = match &mut self.files {
            Some(files) => files,
            unread => unread.insert(read_directory(directory)?),
        };
        Ok(files.networks.iter().find(|file| !file.is_built_in() && is_same_network(file, network)))
    }

    fn last_known_value(
        &mut self,
        network: &NetworkConfig,
        directory: &Path,
        cache: &Cache,
    ) -> Result<Option<Json>, Error> {
        let saved = match self.saved.entry(network.name.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(read_saved(&network.name, directory, cache)?),
        };
        let Some(newest) = saved.iter().find(|saved| is_same_network(&saved.network, network)) else {
            return Ok(accept_published_ports_of(network));
        };

        let applied_file = applied_value_path(network);
        let applied_at = match fs::metadata(&applied_file).and_then(|metadata| metadata.modified()) {
            Err(error) if is_failed_read(&error) => return Err(Error::io("read", &applied_file, error)),
            time => time.ok(),
        };
        // If `applied_file` does not exist, `applied_at` is `None`, which is less than any time.
        if applied_at <= newest.saved_at {
            return Ok(accept_published_ports_of(&newest.network));
        }
        // Treat a damaged file as `"acceptPublishedPorts": false`, which opens no port.
        match fs::read_to_string(&applied_file) {
            Err(error) if is_failed_read(&error) => Err(Error::io("read", &applied_file, error)),
            Ok(text) if text.trim() == "null" => Ok(None),
            text => Ok(Some(Json::Bool(text.is_ok_and(|text| text.trim() == "true")))),
        }
    }
}

/// Saves the `acceptPublishedPorts` of `network` in a file in [`APPLIED_VALUES_DIRECTORY`]. A repair calls this
/// function with the configuration that it applies.
///
/// `saved_value` is the value that the key had at the repaired container's ADD. The file is created only when the
/// applied value differs from `saved_value`. Once the file exists, every call rewrites it.
pub(crate) fn save_applied_value(network: &NetworkConfig, saved_value: Option<&Json>) {
    let value = accept_published_ports_of(network);
    let applied_file = applied_value_path(network);
    if value.as_ref() == saved_value && matches!(applied_file.try_exists(), Ok(false)) {
        return;
    }
    let content = value.unwrap_or(Json::Null).pretty();
    // Use a unique temporary name: several threads and processes may repair containers of the same network.
    let temporary =
        Path::new(APPLIED_VALUES_DIRECTORY).join(format!(".{}-{:?}", process::id(), thread::current().id()));
    // Ignore errors: the caller is repairing a container, and must continue even if /run is full or read-only.
    let _ = file::replace(&applied_file, &temporary, content.as_bytes(), Access::Public, Durability::Volatile);
}

/// Returns the path of the file that holds a network's last applied `acceptPublishedPorts`. The file's name includes
/// the bridge, because networks of two runtimes may have the same name.
fn applied_value_path(network: &NetworkConfig) -> PathBuf {
    let name = format!("{}@{}", network.name, network.bridge_name().unwrap_or_default());
    Path::new(APPLIED_VALUES_DIRECTORY).join(name.replace('/', "_"))
}

/// Returns the configurations with which a network's containers were connected, the newest first.
fn read_saved(network: &str, directory: &Path, cache: &Cache) -> Result<Vec<SavedConfig>, Error> {
    let content = cache.read_network(network)?;
    content.check_complete()?;
    let mut saved_results = Vec::new();
    for saved in content.saved_results {
        saved_results.push((cache.try_saved_at(&saved)?, saved));
    }
    saved_results.sort_by_key(|(saved_at, _)| *saved_at);
    saved_results.reverse();
    saved_results.dedup_by(|(_, one), (_, other)| one.config == other.config);

    let mut configs = Vec::new();
    for (saved_at, saved) in saved_results {
        match NetworkConfig::from_saved(&saved.config, directory) {
            Ok(network) => configs.push(SavedConfig { network, saved_at }),
            Err(error) if error.code == Code::Io => return Err(error),
            Err(_) => {}
        }
    }
    Ok(configs)
}

/// Whether two configurations describe one network. It also compares the bridges, because networks of two runtimes may
/// have the same name.
fn is_same_network(first: &NetworkConfig, second: &NetworkConfig) -> bool {
    first.name == second.name && first.driver_conf().bridge() == second.driver_conf().bridge()
}
