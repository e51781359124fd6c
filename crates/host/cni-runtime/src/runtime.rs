//! Finds and executes CNI plugins as a container runtime does. Also locates and locks the runtime's files: the network
//! configurations, and the CNI cache.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cni_protocol::{Code, Command, Error};
use model::LockMode;
use model::errno::is_temporary;
use plugin_process::delegate;
use serde_json::Value;
use system::file::copy_identity;
use system::lock::{self, lock_file};
pub use system::user_namespace::is_rootless_podman;

use crate::batch::Batch;
use crate::cache::{Cache, CacheContent, SavedResult};
use crate::configuration::{NetworkConfig, Plugin};

/// The default of `NETCONFPATH`.
const CONFIG_DIR: &str = "/etc/cni/net.d";
/// The default of `CNI_PATH`: the plugin directories of containerd, podman, nerdctl and Debian's packages.
pub const DEFAULT_CNI_PATH: &str =
    "/opt/cni/bin:/usr/local/libexec/cni:/usr/local/lib/cni:/usr/libexec/cni:/usr/lib/cni";

/// The name of a plugin that only cnm provides. A directory that contains this plugin is therefore known to hold cnm's
/// plugins.
pub const UNIQUE_PLUGIN: &str = "vxlan-overlay";

/// Reads the present form of a saved network, if an engine stores it outside of the configuration directory.
pub type ReadEngineNetwork = fn(&Runtime, &NetworkConfig) -> Result<Option<NetworkConfig>, Error>;

/// The context for calling CNI plugins: the directories with network configurations, plugins and saved results.
#[derive(Debug, Clone)]
pub struct Runtime {
    /// `NETCONFPATH`: the directory with the network configurations.
    pub config_dir: PathBuf,
    /// `CNI_PATH`: directories, separated by `:`.
    pub path: String,
    /// The CNI cache, which has the configuration and the result of each ADD.
    pub cache: Cache,
    /// The plugin processes that are reused between calls. `None` unless [`Runtime::batched`] has created this runtime.
    batch: Option<Arc<Mutex<Batch>>>,
    /// Whether the plugins of an ADD or DEL share one process.
    pub(crate) has_chain_process: bool,
    warning_handler: Option<fn(&str)>,
    pub(crate) read_engine_network: ReadEngineNetwork,
}

/// The `CNI_*` variables that name a container and its interface. All are empty for GC and STATUS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerVariables {
    /// `CNI_CONTAINERID`.
    pub container_id: String,
    /// `CNI_NETNS`.
    pub netns: String,
    /// `CNI_IFNAME`.
    pub ifname: String,
    /// `CNI_ARGS`.
    pub args: String,
}

impl Runtime {
    /// Creates a runtime from the environment variables `NETCONFPATH` and `CNI_PATH`, or from their defaults.
    pub fn from_environment() -> Self {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self {
            config_dir: variable("NETCONFPATH").unwrap_or_else(|| CONFIG_DIR.to_owned()).into(),
            path: variable("CNI_PATH").unwrap_or_else(default_path),
            cache: Cache::new(state_directory()),
            batch: None,
            has_chain_process: false,
            warning_handler: None,
            read_engine_network: |_, _| Ok(None),
        }
    }

    /// Passes the warnings of this runtime and its copies to `handler`. Without a handler, warnings are discarded.
    ///
    /// The handler gets each warning at once. If warnings were part of an action's return value, they would be lost
    /// when the action fails later. Yet a warning often explains such a failure.
    #[must_use]
    pub fn with_warning_handler(self, handler: fn(&str)) -> Self {
        Self { warning_handler: Some(handler), ..self }
    }

    /// Lets [`Runtime::current_network`] find the networks of engines.
    #[must_use]
    pub fn with_engine_networks(self, read_engine_network: ReadEngineNetwork) -> Self {
        Self { read_engine_network, ..self }
    }

    /// Lets cnm's plugins share one process for each ADD and DEL, which is faster.
    #[must_use]
    pub fn with_chain_process(&self) -> Self {
        Self { has_chain_process: true, ..self.clone() }
    }

    /// Reports that something is wrong, although the action continues.
    pub fn warn(&self, message: impl Display) {
        self.report(&format!("warning: {message}"));
    }

    /// Reports that the action does something that the user may not expect, although nothing is wrong.
    pub fn note(&self, message: impl Display) {
        self.report(&format!("note: {message}"));
    }

    fn report(&self, warning: &str) {
        if let Some(handler) = self.warning_handler {
            handler(warning);
        }
    }

    /// Warns that each of `files` is ignored. An entry is a file's path and the reason why the file is invalid. This
    /// process warns about each file only once.
    pub fn warn_of_invalid_files(&self, files: &[(PathBuf, String)]) {
        static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
        let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
        for (file, reason) in files {
            if warned.insert(file.clone()) {
                self.warn(format!("{} is ignored: {reason}", file.display()));
            }
        }
    }

    /// Returns a copy of the runtime that starts each of cnm's plugins only once, and sends further calls to the
    /// running process. This speeds up commands that visit many containers or networks. The processes run until the
    /// copy is dropped.
    #[must_use]
    pub fn batched(&self) -> Self {
        Self { batch: Some(self.batch.clone().unwrap_or_default()), ..self.clone() }
    }

    /// Like [`Runtime::batched`], but the returned runtime always starts its own plugin processes, even if `self`
    /// already has some. This lets several threads call the same plugin in parallel.
    pub(crate) fn with_own_batch(&self) -> Self {
        let batch = self.batch().map(|batch| batch.without_processes()).unwrap_or_default();
        Self { batch: Some(Arc::new(Mutex::new(batch))), ..self.clone() }
    }

    pub(crate) fn batch(&self) -> Option<MutexGuard<'_, Batch>> {
        Some(self.batch.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Finds the executable of a plugin.
    ///
    /// # Errors
    /// If no directory of `CNI_PATH` has the plugin.
    pub fn find(&self, plugin: &Plugin) -> Result<PathBuf, Error> {
        delegate::find(&self.path, &plugin.name).map_err(|error| match multicall_binary_path() {
            Ok(program) if program.exists() => error.with_details("run `cnm install`, which installs cnm's plugins"),
            _ => error,
        })
    }

    /// Whether a plugin of this type is installed.
    pub fn has_plugin(&self, plugin_name: &str) -> bool {
        delegate::find(&self.path, plugin_name).is_ok()
    }

    /// Executes a plugin and returns its stdout. `command` is the name of a [`cni_protocol::Command`], or cnm's
    /// extension [`cni_protocol::REPAIR`].
    ///
    /// # Errors
    /// If the plugin cannot be executed, or reports an error. The plugin's name and the command are added to the
    /// error's message.
    pub fn call(
        &self,
        command: &str,
        plugin: &Plugin,
        request: &Value,
        container: &ContainerVariables,
    ) -> Result<Vec<u8>, Error> {
        let variables = self.variables(command, container);
        // ADD and DEL must not see the cached lists of a batch.
        let is_batched = self.batch.is_some()
            && ![Command::Add, Command::Del].map(Command::as_str).contains(&command)
            && self.is_own_plugin(&plugin.name);

        let output = self.find(plugin).and_then(|program| {
            let batch = if is_batched { self.batch() } else { None };
            let output = batch.and_then(|mut batch| batch.call(&program, &variables, request));
            output.unwrap_or_else(|| delegate::execute(&program, &variables, request.to_string().as_bytes()))
        });
        output.map_err(|error| error.context(format!("{} ({command})", plugin.name)))
    }

    /// Returns the `CNI_*` environment variables for a plugin call.
    pub(crate) fn variables<'a>(
        &'a self,
        command: &'a str,
        container: &'a ContainerVariables,
    ) -> [(&'a str, &'a str); 6] {
        [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", &container.container_id),
            ("CNI_NETNS", &container.netns),
            ("CNI_IFNAME", &container.ifname),
            ("CNI_ARGS", &container.args),
            ("CNI_PATH", &self.path),
        ]
    }

    /// Whether the installed plugin of this type is cnm's. Only cnm's plugins can list their configuration keys.
    pub fn is_own_plugin(&self, plugin_name: &str) -> bool {
        delegate::find(&self.path, plugin_name).is_ok_and(|binary| self.is_own_plugin_binary(&binary))
    }

    /// Asks a plugin which configuration keys it supports. Returns `None` if the plugin is not installed, or cannot
    /// list its keys. The CNI reference plugins, for example, cannot.
    pub fn supported_keys(&self, plugin_name: &str) -> Option<Vec<String>> {
        self.supported_keys_of_binary(&delegate::find(&self.path, plugin_name).ok()?).ok().flatten()
    }

    /// The configuration keys that a plugin's binary supports, or `None` if it does not list them.
    pub(crate) fn supported_keys_of_binary(&self, program: &Path) -> Result<Option<Vec<String>>, Error> {
        let Some(mut batch) = self.batch() else { return ask_for_keys(program) };
        if let Some(keys) = batch.keys.get(program) {
            return Ok(keys.clone());
        }
        let keys = ask_for_keys(program)?;
        batch.keys.insert(program.to_owned(), keys.clone());
        Ok(keys)
    }

    /// Locks the configuration directory, so that no other `cnm` command creates or removes a network until the
    /// returned file is closed. Creates the directory if it is missing.
    ///
    /// # Errors
    /// If the directory cannot be created, or another command has the lock for too long.
    pub fn lock_configurations(&self) -> Result<File, Error> {
        let directory = &self.config_dir;
        fs::create_dir_all(directory).map_err(|error| Error::io("create", directory, error))?;
        let file = File::open(directory).map_err(|error| Error::io("open", directory, error))?;
        lock_file(&file).map_err(|error| Error::io("lock", directory, error))?;
        Ok(file)
    }

    /// Reads all saved results, and warns of each invalid file.
    pub fn saved_results(&self) -> Result<Vec<SavedResult>, Error> {
        Ok(self.take_valid_results(self.cache.read()?))
    }

    /// Like [`Runtime::saved_results`], but fails if a running container may be missing from the list. For callers that
    /// delete what no container uses.
    pub fn complete_saved_results(&self) -> Result<Vec<SavedResult>, Error> {
        let content = self.cache.read()?;
        content.check_complete()?;
        Ok(self.take_valid_results(content))
    }

    /// Reads the saved results of one network, without reading the other networks' files.
    pub fn saved_results_of(&self, network: &str) -> Result<Vec<SavedResult>, Error> {
        Ok(self.take_valid_results(self.cache.read_network(network)?))
    }

    /// Returns the saved results in `content`, and warns of each invalid file.
    pub fn take_valid_results(&self, content: CacheContent) -> Vec<SavedResult> {
        self.warn_of_invalid_files(&content.invalid_files);
        content.saved_results
    }
}

/// Runs a plugin's binary with `--keys`. Fails if the outcome does not show whether the plugin supports that option.
fn ask_for_keys(program: &Path) -> Result<Option<Vec<String>>, Error> {
    delegate::try_ask_for_keys(program).or_else(|error| {
        // Another project's plugin may block on the unknown option, but cnm's plugin can only be slow.
        let is_slow = error.kind() == io::ErrorKind::TimedOut && is_copy_of_unique_plugin(program);
        let has_failed = is_slow || is_temporary(&error);
        if has_failed { Err(Error::io("execute", program, error)) } else { Ok(None) }
    })
}

/// Returns the CNI versions that a plugin lists in its response to VERSION. Empty if the response is invalid.
pub fn parse_supported_versions(response: &[u8]) -> Vec<String> {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let versions = response["supportedVersions"].as_array().into_iter().flatten();
    versions.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Whether a file has the same size and modification time as the [`UNIQUE_PLUGIN`] in its directory. Such a file is one
/// of cnm's plugins, which are all copies or links of one binary.
pub(crate) fn is_copy_of_unique_plugin(binary: &Path) -> bool {
    let Ok(metadata) = binary.metadata() else { return false };
    let unique = binary.with_file_name(UNIQUE_PLUGIN).metadata();
    unique.is_ok_and(|unique| copy_identity(&unique) == copy_identity(&metadata))
}

/// Locks a network until the returned file is closed. Connecting a container needs a shared lock; removing the network
/// or its stale state needs an exclusive lock. To avoid deadlocks, a command that also locks a sandbox must lock the
/// network first.
///
/// # Errors
/// [`Code::TryAgain`] if another command has the lock for too long.
pub fn lock_network(name: &str, mode: LockMode) -> Result<File, Error> {
    lock::lock_network(name, mode).map_err(|error| Error::new(Code::TryAgain, error.to_string()))
}

/// Returns the path of `cnm-plugins`, the multicall binary with all plugins, which `cargo install` puts next to `cnm`.
fn multicall_binary_path() -> io::Result<PathBuf> {
    std::env::current_exe().and_then(fs::canonicalize).map(|cnm| cnm.with_file_name("cnm-plugins"))
}

/// Returns the directory in which libcni and the plugins save their state.
///
/// This is normally `/var/lib/cni`. Under rootless podman, the user cannot write there, so it is `/run/cni`.
///
/// `/run` is writable in that case because podman runs the plugins in its own mount and network namespaces, and mounts
/// a user-owned directory over `/run`. The state is lost when podman deletes that network namespace, because podman
/// deletes the directory with it.
pub fn state_directory() -> &'static Path {
    Path::new(if is_rootless_podman() { "/run/cni" } else { "/var/lib/cni" })
}

/// Returns the default `CNI_PATH`. The directory of the running `cnm` binary comes first if it contains plugins.
fn default_path() -> String {
    let program = std::env::current_exe().ok();
    // Recognise a plugin directory by `host-local`. Names like `host` and `bridge` would also match unrelated programs
    // in /usr/bin.
    let cnm_directory =
        program.as_deref().and_then(Path::parent).filter(|directory| directory.join("host-local").exists());
    cnm_directory
        .and_then(Path::to_str)
        .map_or_else(|| DEFAULT_CNI_PATH.to_owned(), |cnm_directory| format!("{cnm_directory}:{DEFAULT_CNI_PATH}"))
}
