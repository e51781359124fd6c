//! Reads the network configurations in `/etc/cni/net.d`, in the same way as the Go library libcni 1.3.
//!
//! A `.conflist` file defines a network as a list of plugins. A subdirectory with the network's name can hold further
//! plugins for that list, one in each `*.conf` file. A `.conf` or `.json` file directly in `/etc/cni/net.d` defines a
//! network with a single plugin.

mod directory;
pub(crate) mod mention;
mod parsed;

use std::fs;
use std::io;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Code, Error, Version};
use itertools::Itertools;
use serde_json::{Value, json};
use system::file::is_failed_read;

pub use self::directory::{Directory, first_file, read_candidates, read_directory};
use crate::id::{is_prefix_of, short_id};
use crate::metadata::{Metadata, Origin, mark_plugin_as_own};
use crate::plugin_kind::PluginKind;

/// The name that selects the default network in `docker run --network`. No new network can have this name.
pub const RESERVED_NETWORK_NAME: &str = "default";
/// The creation time of a network without a file: Go's zero time, as Docker prints it.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// A network: a list of plugins with a name.
#[derive(Debug, Clone, PartialEq)]
pub struct NetworkConfig {
    /// The network's name, from the key `name`.
    pub name: String,
    /// The CNI version of the requests to the plugins. An empty string means 0.1.0.
    ///
    /// The keys `cniVersions` and `cniVersion` offer versions, and cnm takes the highest one that it supports. If cnm
    /// supports none of them, this is the unchanged value of `cniVersion`.
    pub version: String,
    /// `disableCheck`: CHECK succeeds without calling the plugins.
    pub disable_check: bool,
    /// `disableGC`: GC does nothing.
    pub disable_gc: bool,
    /// The plugins in the order in which ADD calls them. Never empty.
    pub plugins: Vec<Plugin>,
    /// The configuration that is saved with each attachment, because DEL may come after the file was deleted.
    pub bytes: Vec<u8>,
    /// The path of the configuration file. Empty for a built-in network, and for the copy of a configuration that the
    /// runtime saved at ADD.
    pub file: PathBuf,
    /// Whether the network has no file in cnm's configuration directory, and is known only from the copy of its
    /// configuration that the runtime saved at ADD. The file may have been deleted, or the runtime may use another
    /// directory.
    pub is_from_cached_result: bool,
    /// The network's id, labels and driver options, and the program that created the network.
    pub metadata: Metadata,
}

/// The configuration of one CNI plugin in a network's list of plugins.
#[derive(Debug, Clone, PartialEq)]
pub struct Plugin {
    /// `type`: the name of the plugin's executable.
    pub name: String,
    /// The JSON object that configures this plugin, such as one element of `plugins` in a `.conflist` file.
    pub conf: Json,
    /// The names of the capabilities that the plugin's configuration enables.
    pub capabilities: Vec<String>,
}

impl NetworkConfig {
    /// Reads a list of plugins (`.conflist`).
    ///
    /// # Errors
    /// If the configuration is invalid. The message does not name the file.
    pub fn from_list(bytes: &[u8], file: &Path) -> Result<Self, Error> {
        let document = parse_file(bytes)?;
        let conf = Node::root(&document);
        let name = conf.required_text("name")?.to_owned();
        cni_protocol::validate_network_name(&name)?;

        let mut plugins = conf.list("plugins")?.iter().map(Plugin::parse).collect::<Result<Vec<_>, _>>()?;
        let mut bytes = bytes.to_vec();
        if !read_flag(&conf, "loadOnlyInlinedPlugins")? {
            let plugins_from_files = plugins_in_directory(&file.with_file_name(&name))?;
            if !plugins_from_files.is_empty() {
                plugins.extend(plugins_from_files);
                bytes = with_all_plugins(&document, &plugins);
            }
        }
        if plugins.is_empty() {
            return Err(Error::config(format!(
                "no plugins: add them to the list \"plugins\", or as .conf files to the directory {name}/ next to this \
                 file"
            )));
        }

        let firewall = plugins.iter().find(|plugin| plugin.may_enforce_allow_lists());
        Ok(Self {
            version: choose_version(&conf)?,
            disable_check: read_flag(&conf, "disableCheck")?,
            disable_gc: read_flag(&conf, "disableGC")?,
            metadata: Metadata::parse(&name, &bytes).with_live_keys(firewall.map(|plugin| &plugin.conf)),
            name,
            plugins,
            bytes,
            file: file.to_owned(),
            is_from_cached_result: false,
        })
    }

    /// Returns the plugin that connects the container: the first one other than `loopback`, which Nomad lists first.
    #[must_use]
    pub fn main_plugin(&self) -> &Plugin {
        &self.plugins[self.main_plugin_index()]
    }

    /// The position of the [main plugin](Self::main_plugin) in the list.
    #[must_use]
    pub fn main_plugin_index(&self) -> usize {
        self.plugins.iter().position(|plugin| plugin.kind() != PluginKind::Loopback).unwrap_or(0)
    }

    /// Returns the network's first plugin of a kind.
    pub fn plugin(&self, kind: PluginKind) -> Option<&Plugin> {
        self.plugins.iter().find(|plugin| plugin.kind() == kind)
    }

    /// Whether the network has a plugin of this kind.
    pub fn has_plugin(&self, kind: PluginKind) -> bool {
        self.plugin(kind).is_some()
    }

    /// Removes the plugins of a kind, also from the configuration that is saved with an attachment.
    pub fn remove_plugin(&mut self, kind: PluginKind) -> Result<(), Error> {
        self.plugins.retain(|plugin| plugin.kind() != kind);
        self.bytes = with_all_plugins(&parse_file(&self.bytes)?, &self.plugins);
        Ok(())
    }

    /// Reads the configuration of a single plugin (`.conf` or `.json`).
    ///
    /// # Errors
    /// If the configuration is invalid. The message does not name the file.
    pub fn from_single_plugin(bytes: &[u8], file: &Path) -> Result<Self, Error> {
        let document = parse_file(bytes)?;
        let conf = Node::root(&document);
        if conf.get("type")?.is_none() && conf.get("plugins")?.is_some() {
            return Err(Error::config("this is a list of plugins: rename the file to .conflist"));
        }
        let plugin = Plugin::parse(&conf)?;
        let name = conf.required_text("name")?.to_owned();
        cni_protocol::validate_network_name(&name)?;
        let version = conf.text("cniVersion")?.unwrap_or_default().to_owned();
        let bytes = json!({"cniVersion": version, "name": name, "plugins": [document]}).to_string().into_bytes();
        let metadata = Metadata::parse(&name, &bytes);
        let file = file.to_owned();
        Ok(Self {
            name,
            version,
            disable_check: false,
            disable_gc: false,
            plugins: vec![plugin],
            bytes,
            file,
            is_from_cached_result: false,
            metadata,
        })
    }

    /// Parses the copy of a network's configuration that the runtime saved at ADD.
    ///
    /// Go's libcni leaves the plugins of the network's subdirectory in `directory` out of the saved copy, so this
    /// function reads them from their files.
    pub fn from_saved(bytes: &[u8], directory: &Path) -> Result<Self, Error> {
        if let Some(network) = parsed::find(bytes, directory) {
            return Ok(network);
        }
        let is_list = Node::root(&Json::parse(bytes)?).get("plugins")?.is_some();
        let read = if is_list { Self::from_list } else { Self::from_single_plugin };
        // The file name `saved` is a dummy: the parser uses only the path's directory, to find the plugin files.
        let network = Self { file: PathBuf::new(), ..read(bytes, &directory.join("saved"))? };
        parsed::remember(bytes, &network);
        Ok(network)
    }

    /// Parses the network's CNI version.
    ///
    /// # Errors
    /// [`Code::IncompatibleVersion`] if the version is unknown.
    pub fn known_version(&self) -> Result<Version, Error> {
        if self.version.is_empty() {
            return Ok(Version::V0_1_0);
        }
        Version::from_text(&self.version).ok_or_else(|| {
            let msg = format!("network {}: cniVersion {:?} is unknown", self.name, self.version);
            Error::new(Code::IncompatibleVersion, msg)
                .with_details(format!("change cniVersion to one of these: {}", Version::ALL.iter().join(", ")))
        })
    }

    /// Whether this is one of cnm's built-in networks `bridge`, `host` and `none`.
    pub fn is_built_in(&self) -> bool {
        self.file.as_os_str().is_empty() && !self.is_from_cached_result
    }

    /// Returns the modification time of the network's file.
    pub fn modified(&self) -> Option<SystemTime> {
        fs::metadata(&self.file).and_then(|file| file.modified()).ok()
    }

    /// Returns the network's creation time, like `2026-12-18T16:38:19Z`. This is the modification time of its file.
    pub fn created(&self) -> String {
        self.modified().map_or_else(|| NO_TIME.to_owned(), |time| humantime::format_rfc3339_seconds(time).to_string())
    }
}

impl Plugin {
    fn parse(conf: &Node<'_>) -> Result<Self, Error> {
        let name = conf.required_text("type")?.to_owned();
        // Read `ipam.type` and `dns` only to validate them: libcni refuses a file if they have the wrong JSON type.
        if let Some(ipam) = conf.object("ipam")? {
            ipam.text("type")?;
        }
        conf.object("dns")?;
        let mut capabilities = Vec::new();
        if let Some(declared) = conf.object("capabilities")? {
            for (name, _) in declared.entries()? {
                if declared.flag(name)? {
                    capabilities.push(name.to_owned());
                }
            }
        }
        Ok(Self { name, conf: conf.value().clone(), capabilities })
    }

    /// Returns which of the known plugins this is.
    pub fn kind(&self) -> PluginKind {
        PluginKind::from_name(&self.name)
    }

    /// Whether this is the plugin `firewall`, or has an allow-list under an unknown name, as a renamed `firewall` does.
    pub fn may_enforce_allow_lists(&self) -> bool {
        self.kind() == PluginKind::Firewall || (self.kind() == PluginKind::Other && self.has_allow_list_key())
    }

    pub(crate) fn has_allow_list_key(&self) -> bool {
        model::ALLOW_LIST_KEYS.iter().any(|key| !self.conf.values_of(key).is_empty())
    }

    /// Whether this plugin has an allow-list, and a name like `site-firewall`.
    pub(crate) fn is_renamed_firewall_with_lists(&self) -> bool {
        self.kind() == PluginKind::Other
            && self.may_enforce_allow_lists()
            && PluginKind::from_similar_name(&self.name) == PluginKind::Firewall
    }

    /// Returns the JSON for the plugin's stdin: the plugin's configuration plus the network's name and CNI version.
    pub fn request(&self, network: &NetworkConfig) -> Value {
        let mut request = json!(self.conf);
        request["name"] = json!(network.name);
        request["cniVersion"] = json!(network.version);
        if network.metadata.origin != Origin::Other {
            mark_plugin_as_own(self.kind(), &mut request);
        }
        request
    }
}

/// Finds the network whose name is `argument`, or else the only network whose id starts with `argument`.
pub fn find_network<'a>(networks: &'a [NetworkConfig], argument: &str) -> Option<&'a NetworkConfig> {
    let by_id = networks.iter().filter(|network| is_prefix_of(argument, &network.metadata.id));
    networks.iter().find(|network| network.name == argument).or_else(|| by_id.exactly_one().ok())
}

/// Finds a network by its name, its full id, or the short id that `cnm ls` prints. Other id prefixes do not match, so
/// commands can use this to test whether a name is free.
pub fn find_exact_network<'a>(networks: &'a [NetworkConfig], argument: &str) -> Option<&'a NetworkConfig> {
    find_network(networks, argument)
        .filter(|NetworkConfig { name, metadata, .. }| [name, &metadata.id, short_id(&metadata.id)].contains(&argument))
}

/// Returns the files in a directory that have one of the `extensions`, sorted by name.
///
/// A directory that is missing, or that the user may not read, counts as empty. containerd makes `/etc/cni/net.d`
/// readable only by root, and other users must still be able to list their own networks.
fn list_files(directory: &Path, extensions: &[&str]) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), NotFound | PermissionDenied) && !is_failed_read(&error) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| {
        path.extension().is_some_and(|extension| extensions.iter().any(|wanted| extension == *wanted)) && !path.is_dir()
    });
    files.sort();
    Ok(files)
}

/// Reads the plugin files (`*.conf`) in a network's subdirectory.
fn plugins_in_directory(directory: &Path) -> Result<Vec<Plugin>, Error> {
    let read = |path: &PathBuf| {
        let bytes = fs::read(path).map_err(|error| read_error(&error))?;
        Plugin::parse(&Node::root(&parse_file(&bytes)?))
    };
    list_files(directory, &["conf"])
        .map_err(|error| read_error(&error).context(directory.display()))?
        .iter()
        .map(|path| read(path).map_err(|error| error.context(path.display())))
        .collect()
}

/// Converts an error of reading a configuration. Only a [failed read](is_failed_read) gets [`Code::Io`].
fn read_error(error: &io::Error) -> Error {
    Error::new(if is_failed_read(error) { Code::Io } else { Code::InvalidConfig }, error.to_string())
}

/// Returns `None` for a configuration that is missing or invalid.
///
/// # Errors
/// [`Code::Io`] if the configuration is unknown, because reading it has failed.
pub fn ok_unless_unreadable<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.code == Code::Io => Err(error),
        result => Ok(result.ok()),
    }
}

/// Returns a self-contained copy of a `.conflist` that lists all `plugins`, including plugins that came from separate
/// files. DEL can then run without these files.
fn with_all_plugins(document: &Json, plugins: &[Plugin]) -> Vec<u8> {
    let mut document = document.clone();
    document.set("loadOnlyInlinedPlugins", true.into());
    document.set("plugins", Json::Array(plugins.iter().map(|plugin| plugin.conf.clone()).collect()));
    document.to_string().into_bytes()
}

/// Parses the JSON of a configuration file. An empty file gets an error that shows the expected form.
fn parse_file(bytes: &[u8]) -> Result<Json, Error> {
    if bytes.trim_ascii().is_empty() {
        return Err(Error::new(Code::Decoding, "the file is empty, expected a CNI configuration as a JSON object"));
    }
    Json::parse(bytes)
}

/// Reads a boolean. Like libcni, also accepts the case-insensitive strings "true" and "false".
fn read_flag(conf: &Node<'_>, key: &str) -> Result<bool, Error> {
    match conf.get(key)?.map(|node| node.value()) {
        Some(Json::String(text)) if text.eq_ignore_ascii_case("true") => Ok(true),
        Some(Json::String(text)) if text.eq_ignore_ascii_case("false") => Ok(false),
        _ => conf.flag(key),
    }
}

fn choose_version(conf: &Node<'_>) -> Result<String, Error> {
    let cni_version = conf.text("cniVersion")?.unwrap_or_default();
    let cni_versions = conf.strings("cniVersions")?;
    let highest = cni_versions.into_iter().chain([cni_version]).filter_map(Version::from_text).max();
    Ok(highest.map_or_else(|| cni_version.to_owned(), |version| version.as_str().to_owned()))
}

/// Returns the kinds of the plugins in a saved configuration, even if the rest of the configuration is invalid.
pub(crate) fn saved_plugin_kinds(bytes: &[u8]) -> Vec<PluginKind> {
    let config: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let plugins = config["plugins"].as_array().map_or(std::slice::from_ref(&config), Vec::as_slice);
    plugins.iter().filter_map(|plugin| plugin["type"].as_str()).map(PluginKind::from_name).collect()
}

#[cfg(test)]
mod tests;
