//! Chooses between cnm's plugins and other projects' plugins of the same names.
//!
//! Normally, the first binary with the plugin's name in `CNI_PATH` is executed. It shadows the binaries of the same
//! name in later directories. But three kinds of networks need cnm's plugins: overlays, networks with a
//! [configuration key that only cnm supports](own_keys), and those that [say so](crate::required_plugins).

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_protocol::json::Node;
use derive_more::Display;
use itertools::Itertools;
use plugin_process::delegate;
use system::file::is_failed_read;

use crate::cache::SavedResult;
use crate::configuration::NetworkConfig;
use crate::endpoint::{LinkState, Locator};
use crate::own_keys::{self, OwnKey};
use crate::plugin_kind::PluginKind;
use crate::runtime::{Runtime, UNIQUE_PLUGIN, is_copy_of_unique_plugin};

/// Whose binary `CNI_PATH` has for a plugin's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PluginOrigin {
    /// The binary is cnm's.
    Own,
    /// The binary is another project's.
    Foreign,
    /// No directory has a binary of this name.
    NotInstalled,
}

/// Keys in a network's configuration that would have no effect, because `CNI_PATH` selects another project's plugin,
/// which does not support them.
#[derive(Debug, Display)]
#[display("{} is not cnm's plugin, and ignores {}", binary.display(), own_keys::join_names(keys))]
pub struct IgnoredKeys {
    /// The plugin's binary.
    pub binary: PathBuf,
    /// The keys that the plugin would ignore. Never empty.
    pub keys: Vec<OwnKey>,
}

impl Runtime {
    /// Returns a `Runtime` whose `CNI_PATH` finds the right plugins for `network`.
    ///
    /// If the network needs cnm's plugins, their directory is moved before the directories that have other projects'
    /// plugins of the same names. The main plugin inherits this `CNI_PATH`, and uses it to find its IPAM plugin.
    pub fn for_network(&self, network: &NetworkConfig) -> Cow<'_, Self> {
        let Some(path) = self.reorder_path(network) else { return Cow::Borrowed(self) };
        let mut runtime = self.clone();
        runtime.path = path;
        Cow::Owned(runtime)
    }

    /// Returns a `Runtime` whose `CNI_PATH` finds the right plugins for the DEL of `saved`.
    ///
    /// DEL should run the same plugins as ADD did, so that each plugin deletes the rules that it has created. If
    /// another project's plugin has connected the container, `CNI_PATH` therefore keeps its original order. Otherwise
    /// the result is the same as from [`Runtime::for_network`], which may move cnm's plugin directory forward.
    pub(crate) fn for_detaching(&self, network: &NetworkConfig, saved: &SavedResult) -> Cow<'_, Self> {
        let runtime = self.for_network(network);
        let main_plugin = network.main_plugin();
        let changes_main_plugin =
            runtime.path != self.path && runtime.find(main_plugin).ok() != self.find(main_plugin).ok();
        if changes_main_plugin && has_foreign_link(&Locator::default(), saved) {
            return Cow::Borrowed(self);
        }
        runtime
    }

    /// Reorders `CNI_PATH` for a network that needs cnm's plugins, so that no other project's plugin of the same name
    /// is found first. Only cnm's directory moves, and no further than necessary.
    ///
    /// Returns `None` if the network does not need cnm's plugins, if they are not installed, or if they already come
    /// first.
    fn reorder_path(&self, network: &NetworkConfig) -> Option<String> {
        let mut plugin_names: BTreeSet<&str> =
            own_keys::used_by_network(network).iter().map(|key| key.plugin).collect();
        if network.main_plugin().kind() == PluginKind::Overlay {
            plugin_names.insert(UNIQUE_PLUGIN);
        }
        let required = network.required_plugins().into_iter();
        plugin_names.extend(required.filter(|name| self.find_foreign_plugin(name).is_some()));
        if plugin_names.is_empty() {
            return None;
        }

        let mut directories: Vec<&str> = self.path.split(':').filter(|directory| !directory.is_empty()).collect();
        let own_index = directories.iter().position(|directory| {
            plugin_names.iter().all(|name| self.is_own_plugin_binary(&Path::new(directory).join(name)))
        })?;

        // Another directory must not shadow cnm's IPAM plugin either, so add the network's IPAM plugin to the names.
        plugin_names.extend(network.ipam().and_then(|ipam| ipam.name()));
        let shadowing_index = directories[..own_index]
            .iter()
            .position(|directory| plugin_names.iter().any(|name| Path::new(directory).join(name).is_file()))?;

        let own_directory = directories.remove(own_index);
        directories.insert(shadowing_index, own_directory);
        Some(directories.join(":"))
    }

    /// Returns a network's cnm-only configuration keys that would be ignored, because another project's plugin of the
    /// same name comes first in `CNI_PATH`.
    pub fn find_ignored_keys(&self, network: &NetworkConfig) -> Vec<IgnoredKeys> {
        let mut ignored = Vec::new();
        for keys in own_keys::used_by_network(network).chunk_by(|key, next| key.plugin == next.plugin) {
            if let Some(binary) = self.find_foreign_plugin(keys[0].plugin) {
                ignored.push(IgnoredKeys { binary, keys: keys.to_vec() });
            }
        }
        for plugin in network.plugins.iter().filter(|plugin| plugin.is_renamed_firewall_with_lists()) {
            let keys = own_keys::used_by_plugin("firewall", &Node::root(&plugin.conf));
            if !keys.is_empty()
                && let Some(binary) = self.find_foreign_plugin(&plugin.name)
            {
                ignored.push(IgnoredKeys { binary, keys });
            }
        }
        ignored
    }

    /// Fails if [`Runtime::find_ignored_keys`] finds a key.
    ///
    /// # Errors
    /// If a key would be ignored. The error has `Code::Internal`, as for a missing plugin, because the configuration
    /// itself is valid.
    pub fn refuse_ignored_keys(&self, network: &NetworkConfig) -> Result<(), Error> {
        let ignored = self.find_ignored_keys(network);
        if ignored.is_empty() {
            return Ok(());
        }

        let mut advice = format!(
            "run `cnm install`, add the directory of cnm's plugins to CNI_PATH, or remove these keys from network {}",
            network.name
        );
        if network.file.is_file() {
            advice += &format!(" ({})", network.file.display());
        }
        Err(Error::internal(ignored.iter().join("; ")).with_details(advice))
    }

    /// The first plugin with this name in `CNI_PATH`, if it is another project's plugin.
    pub fn find_foreign_plugin(&self, name: &str) -> Option<PathBuf> {
        delegate::find(&self.path, name).ok().filter(|binary| !self.is_own_plugin_binary(binary))
    }

    /// Finds out whose binary is executed for the plugin `name`.
    ///
    /// # Errors
    /// If a directory of `CNI_PATH` cannot be searched, or the binary cannot be asked.
    pub fn plugin_origin(&self, name: &str) -> Result<PluginOrigin, Error> {
        if name.contains('/') {
            return Ok(PluginOrigin::NotInstalled);
        }
        for directory in self.path.split(':').filter(|directory| !directory.is_empty()) {
            let binary = Path::new(directory).join(name);
            match binary.metadata() {
                Ok(file) if file.is_file() => {
                    let keys = self.supported_keys_of_binary(&binary)?;
                    return Ok(if keys.is_some() { PluginOrigin::Own } else { PluginOrigin::Foreign });
                }
                Err(error) if is_failed_read(&error) => return Err(Error::io("read", &binary, error)),
                _ => {}
            }
        }
        Ok(PluginOrigin::NotInstalled)
    }

    /// Whether a file is known to be one of cnm's plugins.
    pub(crate) fn is_own_plugin_binary(&self, binary: &Path) -> bool {
        if binary.metadata().is_err_and(|error| !is_failed_read(&error)) {
            return false;
        }
        // If the quick test fails, execute the file with `--keys`, to which only cnm's plugins respond.
        is_copy_of_unique_plugin(binary) || matches!(self.supported_keys_of_binary(binary), Ok(Some(_)))
    }
}

/// Whether the attachment has a link that another project's plugin has created. False if the link does not exist.
pub fn has_foreign_link(locator: &Locator, saved: &SavedResult) -> bool {
    let endpoint = locator.locate(saved);
    endpoint.link_state == LinkState::Foreign && endpoint.link.is_some()
}
