//! Finds the *successors*: the plugins that take the place of cnm's plugins, usually the CNI reference plugins.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_protocol::json::Node;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::own_keys;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{Runtime, parse_supported_versions};
use installed_runtimes::InstalledRuntime;
use plugin_process::delegate;
use system::file::{is_failed_read, is_same_file};
use system::programs::is_own_binary;

/// The successors in one plugin search path.
pub(super) struct Successors<'a> {
    pub(super) runtime: Runtime,
    /// The plugin directory of cnm's package, if the package is about to be removed.
    removed_directory: Option<&'a Path>,
    by_name: BTreeMap<String, Successor>,
    /// The CNI versions that other projects' plugins support, by the path of the binary.
    versions: BTreeMap<PathBuf, Vec<String>>,
}

/// The binary that will run under a plugin's name, such as `bridge`, after cnm's plugins are uninstalled.
#[derive(Clone, PartialEq)]
pub(super) enum Successor {
    /// Another project's plugin, at this path.
    Foreign(PathBuf),
    /// cnm's plugin stays installed, because `cnm uninstall` has no earlier plugin of this name to restore.
    StillCnm,
    /// No binary: cnm's plugin is removed with its package.
    Removed,
    /// No directory in cnm's plugin search path has this plugin. It is assumed to be another project's.
    Unknown,
    /// A binary of this name cannot be read, for this reason.
    Unreadable(String),
}

impl<'a> Successors<'a> {
    pub(super) fn new(runtime: Runtime, removed_directory: Option<&'a Path>) -> Self {
        Self { runtime, removed_directory, by_name: BTreeMap::new(), versions: BTreeMap::new() }
    }

    pub(super) fn find(&mut self, name: &str) -> Successor {
        let Self { runtime, removed_directory, by_name, .. } = self;
        by_name
            .entry(name.to_owned())
            .or_insert_with(|| find_successor(&runtime.path, *removed_directory, name))
            .clone()
    }

    /// Returns the successors for a network of cnm's driver for podman or Docker, and `None` for another network. The
    /// drivers choose the plugins themselves, and prefer cnm's.
    pub(super) fn of_driver(&self, network: &NetworkConfig) -> Option<Self> {
        if !matches!(network.metadata.origin, Origin::Podman | Origin::Docker) {
            return None;
        }
        let mut runtime = self.runtime.clone();
        runtime.path = Runtime::from_environment().path;
        Some(Self::new(runtime.for_network(network).into_owned(), self.removed_directory))
    }

    /// Whether the network uses cnm's driver for podman or Docker, and that driver is being removed with the package.
    pub(super) fn loses_driver(&self, network: &NetworkConfig) -> bool {
        self.removed_directory.is_some() && matches!(network.metadata.origin, Origin::Podman | Origin::Docker)
    }

    /// Whether a plugin supports a version of CNI. If its VERSION command fails, support is assumed.
    pub(super) fn supports_version(&mut self, binary: &Path, version: &str) -> bool {
        let query_versions = || {
            let response = delegate::execute(binary, &[("CNI_COMMAND", "VERSION")], br#"{"cniVersion":"1.0.0"}"#);
            parse_supported_versions(&response.unwrap_or_default())
        };
        let versions = self.versions.entry(binary.to_owned()).or_insert_with(query_versions);
        versions.is_empty() || version.is_empty() || versions.iter().any(|supported| supported == version)
    }

    /// Returns the reason why a container that uses the plugin `name` with this configuration still depends on cnm.
    /// Returns `None` if it does not.
    pub(super) fn find_dependency_on_cnm(&mut self, name: &str, conf: &Node<'_>) -> Option<String> {
        match self.find(name) {
            Successor::StillCnm => Some(format!(
                "it uses cnm's `{name}` plugin, and cnm has no backup of an earlier `{name}` plugin to restore"
            )),
            Successor::Removed => {
                Some(format!("its plugin `{name}` is being uninstalled with cnm, and no replacement is installed"))
            }
            Successor::Unknown => None,
            Successor::Unreadable(reason) => Some(reason),
            Successor::Foreign(_) if PluginKind::from_name(name) == PluginKind::Dhcp => Some(
                "the DHCP daemon of cnm renews its lease; the reference DHCP daemon cannot start while cnm's daemon \
                 is running"
                    .into(),
            ),
            Successor::Foreign(_) if PluginKind::from_name(name) == PluginKind::Dnsname => {
                Some("only cnm's DNS server (cnm-resolver) can resolve the container's names".into())
            }
            Successor::Foreign(_) => describe_own_keys(name, conf),
        }
    }
}

/// Determines which binary, if any, runtimes will execute for the plugin `name` after cnm is uninstalled. `path` is the
/// plugin search path, like `CNI_PATH`.
///
/// cnm's binaries in `removed_directory` still exist, but they will be deleted with the package.
fn find_successor(path: &str, removed_directory: Option<&Path>, name: &str) -> Successor {
    // If the plugin is in the directory of cnm's package, the runtime may be configured to search only that directory.
    // In that case, another project's binary in a different directory cannot be relied on as the successor.
    let is_packaged = removed_directory.is_some_and(|removed_directory| removed_directory.join(name).exists());
    for directory in path.split(':').filter(|directory| !directory.is_empty()).map(Path::new) {
        let binary = directory.join(name);
        let is_cnm_binary = match is_own_binary(&binary) {
            Ok(is_cnm_binary) => is_cnm_binary,
            Err(error) if is_failed_read(&error) => {
                return Successor::Unreadable(Error::io("read", &binary, error).to_string());
            }
            Err(_) => continue,
        };
        let is_package_directory = Some(directory) == removed_directory;
        if !is_cnm_binary {
            if is_packaged && !is_package_directory {
                continue;
            }
            return Successor::Foreign(binary);
        }
        if !is_package_directory {
            return Successor::StillCnm;
        }

        // If cnm's package has replaced another package's plugin, dpkg-divert has renamed that plugin to
        // `NAME.distrib`. It gets its name back when cnm's package is removed.
        let diverted = directory.join(format!("{name}.distrib"));
        if fs::exists(&diverted).unwrap_or_default() {
            return Successor::Foreign(diverted);
        }
        return Successor::Removed;
    }
    Successor::Unknown
}

/// Returns a message that lists the configuration keys which only cnm's plugin supports, or `None` if there are none.
pub(super) fn describe_own_keys(name: &str, conf: &Node<'_>) -> Option<String> {
    let keys = own_keys::used_by_plugin(name, conf);
    (!keys.is_empty()).then(|| format!("the reference plugin {name} ignores {}", own_keys::join_names(&keys)))
}

/// Returns another project's plugin that cnm's `plugin` hides, because a runtime searches its directory later.
///
/// # Errors
/// If a plugin cannot be read.
pub fn find_hidden_plugin(runtimes: &[InstalledRuntime], plugin: &Path) -> Result<Option<PathBuf>, Error> {
    let name = plugin.file_name().unwrap_or_default();
    for settings in runtimes.iter().filter_map(InstalledRuntime::cni) {
        let mut has_passed_plugin = false;
        for binary in settings.plugin_dirs.iter().map(|directory| directory.join(name)) {
            has_passed_plugin |= is_same_file(&binary, plugin);
            match is_own_binary(&binary) {
                Ok(false) if has_passed_plugin => return Ok(Some(binary)),
                Ok(false) => break,
                Err(error) if is_failed_read(&error) => return Err(Error::io("read", &binary, error)),
                _ => {}
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_entry_of_the_search_path_is_not_the_current_directory() {
        // Tests run in the crate's directory.
        assert!(matches!(find_successor(".", None, "Cargo.toml"), Successor::Foreign(_)));
        assert!(matches!(find_successor("/nonexistent:", None, "Cargo.toml"), Successor::Unknown));
    }
}
