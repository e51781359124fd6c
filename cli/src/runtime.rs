//! The directories that `cnm` uses like a container runtime (configurations, plugins, results), and the execution of plugins.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cni::{Code, Error};
use model::LockMode;
use plugin::delegate;
use serde_json::Value;
use system::lock::{self, lock_file};
use system::process::{Call, Limits, is_root, run};

use crate::cache::{Attachment, Cache, attached_to};
use crate::configuration::{Directory, Network, PREDEFINED, Plugin, find_network, read_directory};
use crate::docker_engine;
use crate::id::SHORT_ID;
use crate::misspelling::most_similar;
use crate::podman::folders::state_folder;
use crate::podman::saved::add_networks;

/// The default of `NETCONFPATH`.
const CONFIGURATIONS: &str = "/etc/cni/net.d";
/// The default of `CNI_PATH`: where containerd, podman, nerdctl and the packages of Debian have plugins.
const PLUGINS: &str = "/opt/cni/bin:/usr/local/libexec/cni:/usr/local/lib/cni:/usr/libexec/cni:/usr/lib/cni";
/// What to do if a network does not exist.
const LIST_ADVICE: &str = "`cnm network ls` lists all";
/// Time limit for a plugin that lists its keys. Some plugins do not know `--keys` and wait for something else.
const KEYS_TIME_LIMIT: Duration = Duration::from_secs(2);

/// The directories of configurations, plugins and results.
#[derive(Debug, Clone)]
pub(crate) struct Runtime {
    /// `NETCONFPATH`.
    pub(crate) configurations: PathBuf,
    /// `CNI_PATH`: folders, separated by `:`.
    pub(crate) path: String,
    pub(crate) cache: Cache,
}

/// The `CNI_*` variables that name a container and its interface. All are empty for GC and STATUS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ContainerVariables {
    pub(crate) container_id: String,
    pub(crate) netns: String,
    pub(crate) ifname: String,
    pub(crate) args: String,
}

impl Runtime {
    /// Reads `NETCONFPATH` and `CNI_PATH`.
    pub(crate) fn from_environment() -> Self {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self {
            configurations: variable("NETCONFPATH").unwrap_or_else(|| CONFIGURATIONS.to_owned()).into(),
            path: variable("CNI_PATH").unwrap_or_else(default_path),
            cache: Cache::new(state_folder()),
        }
    }

    /// Finds the executable of a plugin.
    ///
    /// # Errors
    /// If no folder of `CNI_PATH` has it.
    pub(crate) fn find(&self, plugin: &Plugin) -> Result<PathBuf, Error> {
        delegate::find(&self.path, &plugin.kind).map_err(|error| match own_plugins() {
            Ok(program) if program.exists() => {
                error.with_details("run `cnm install`, which installs the plugins of cnm")
            }
            _ => error,
        })
    }

    /// Whether a plugin of this type is installed.
    pub(crate) fn has_plugin(&self, kind: &str) -> bool {
        delegate::find(&self.path, kind).is_ok()
    }

    /// Executes a plugin and returns its stdout. `command` is that of a [`cni::Command`], or [`cni::REPAIR`], which is no command of
    /// the CNI specification.
    ///
    /// # Errors
    /// The error of the plugin, with the names of the plugin and the command.
    pub(crate) fn call(
        &self,
        command: &str,
        plugin: &Plugin,
        request: &Value,
        container: &ContainerVariables,
    ) -> Result<Vec<u8>, Error> {
        let variables = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", &container.container_id),
            ("CNI_NETNS", &container.netns),
            ("CNI_IFNAME", &container.ifname),
            ("CNI_ARGS", &container.args),
            ("CNI_PATH", &self.path),
        ];
        self.find(plugin)
            .and_then(|program| delegate::execute(&program, &variables, request.to_string().as_bytes()))
            .map_err(|error| error.context(format!("{} ({command})", plugin.kind)))
    }

    /// The configuration keys that a plugin supports, or `None` if it does not list them. The reference plugins do not.
    pub(crate) fn keys_of(&self, kind: &str) -> Option<Vec<String>> {
        let program = delegate::find(&self.path, kind).ok()?;
        let limits = Limits { time: Some(KEYS_TIME_LIMIT), ..Limits::default() };
        // With CNI variables, a plugin that does not know `--keys` would execute a command.
        let variables = ["CNI_COMMAND", "CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME", "CNI_ARGS", "CNI_PATH"]
            .map(|name| (name, ""));
        let call = Call { arguments: &["--keys"], variables: &variables, limits, ..Call::new(&program) };
        let output = run(&call).ok().filter(|output| output.status.success())?;
        let keys: Vec<String> = String::from_utf8(output.stdout).ok()?.lines().map(str::to_owned).collect();
        let is_key = |key: &String| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.');
        (!keys.is_empty() && keys.iter().all(is_key)).then_some(keys)
    }

    /// All networks. Prints a warning for each file that cannot be used.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub(crate) fn networks(&self) -> Result<Vec<Network>, Error> {
        let found = self.read_networks()?;
        warn_of_invalid_files(&found.invalid_files);
        Ok(found.networks)
    }

    /// Reads the networks in `NETCONFPATH`, and those of podman 5 and Docker. Prints no warnings.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub(crate) fn read_networks(&self) -> Result<Directory, Error> {
        let mut found = read_directory(&self.configurations)?;
        add_networks(&mut found, &self.configurations);
        docker_engine::saved::add_networks(&mut found, &self.configurations);
        Ok(found)
    }

    /// The network with this name or id.
    ///
    /// # Errors
    /// Code 7, with the most similar name.
    pub(crate) fn network(&self, argument: &str) -> Result<Network, Error> {
        let networks = self.networks()?;
        self.find_network(&networks, argument).cloned().ok_or_else(|| self.missing(&networks, argument))
    }

    /// Like [`Runtime::network`], for commands that use a network instead of cleaning up after it.
    ///
    /// # Errors
    /// Code 7, with the most similar name, or else the command that creates the network.
    pub(crate) fn needed_network(&self, argument: &str) -> Result<Network, Error> {
        self.network(argument).map_err(|error| {
            if error.details != LIST_ADVICE || argument == PREDEFINED || cni::validate_network_name(argument).is_err() {
                return error;
            }
            error.with_details(format!("{LIST_ADVICE}, `cnm network create {argument}` creates it"))
        })
    }

    /// Finds a network by its name or the beginning of its id. Short beginnings, like `db`, are also names of networks: that of a deleted
    /// one, whose containers are still connected, does not mean another network.
    fn find_network<'a>(&self, networks: &'a [Network], argument: &str) -> Option<&'a Network> {
        let is_deleted = || {
            let attachments = self.cache.read().unwrap_or_default().attachments;
            attached_to(&attachments, argument).next().is_some()
        };
        let is_certain = |network: &Network| network.name == argument || argument.len() >= SHORT_ID || !is_deleted();
        find_network(networks, argument).filter(|network| is_certain(network))
    }

    /// The error if there is no such network.
    fn missing(&self, networks: &[Network], argument: &str) -> Error {
        let names: Vec<&str> = networks.iter().map(|network| network.name.as_str()).collect();
        let msg = format!("there is no network {argument} in {}", self.configurations.display());
        Error::config(msg).with_details(match most_similar(argument, &names) {
            Some(similar) => format!("did you mean {similar}? {LIST_ADVICE}"),
            None => LIST_ADVICE.to_owned(),
        })
    }

    /// Finds a network like [`Runtime::network`], and locks it to connect a container (see [`lock_network`]).
    ///
    /// # Errors
    /// If there is no such network, or another command has been removing it for too long.
    pub(crate) fn lock_network(&self, argument: &str) -> Result<(Network, File), Error> {
        let name = self.needed_network(argument)?.name;
        let lock = lock_network(&name, LockMode::Shared)?;
        // Another command may have removed it before it was locked.
        let mut networks = self.networks()?;
        match networks.iter().position(|network| network.name == name) {
            Some(index) => Ok((networks.swap_remove(index), lock)),
            None => Err(self.missing(&networks, &name)),
        }
    }

    /// The name of the network with this name or id. If there is none, the argument itself: its file may be deleted.
    pub(crate) fn network_name(&self, argument: &str) -> String {
        let found = self.read_networks().unwrap_or_default();
        self.find_network(&found.networks, argument).map_or_else(|| argument.to_owned(), |network| network.name.clone())
    }

    /// Prevents that other `cnm` commands create or remove networks, until the returned file is closed. Creates the directory of the
    /// networks if it does not exist.
    ///
    /// # Errors
    /// If the directory cannot be created, or another command has the lock for too long.
    pub(crate) fn lock_configurations(&self) -> Result<File, Error> {
        let directory = &self.configurations;
        let failed = |what: &str, error: &io::Error| {
            Error::new(Code::Io, format!("cannot {what} {}: {error}", directory.display()))
        };
        fs::create_dir_all(directory).map_err(|error| failed("create", &error))?;
        let file = File::open(directory).map_err(|error| failed("open", &error))?;
        lock_file(&file).map_err(|error| failed("lock", &error))?;
        Ok(file)
    }

    /// All attachments. Prints a warning for each file that is not valid.
    ///
    /// # Errors
    /// If the files cannot be read.
    pub(crate) fn attachments(&self) -> Result<Vec<Attachment>, Error> {
        let found = self.cache.read()?;
        warn_of_invalid_files(&found.invalid_files);
        Ok(found.attachments)
    }

    /// All attachments, or `None` if only root can read them. Then it prints a warning.
    ///
    /// # Errors
    /// If root cannot read the files.
    pub(crate) fn readable_attachments(&self) -> Result<Option<Vec<Attachment>>, Error> {
        match self.attachments() {
            Err(error) if error.code == Code::Io && !is_root() => {
                eprintln!("warning: endpoints are not shown: {error}");
                Ok(None)
            }
            attachments => attachments.map(Some),
        }
    }
}

/// Locks a network until the returned file is closed: shared to connect a container, exclusively to remove the network or what is
/// left in it. A command that also locks a sandbox must lock the network first.
///
/// # Errors
/// Code 11 if another command has the lock for too long.
pub(crate) fn lock_network(name: &str, mode: LockMode) -> Result<File, Error> {
    lock::lock_network(name, mode).map_err(|error| Error::new(Code::TryAgain, error.to_string()))
}

/// The executable with all plugins, which `cargo install` puts beside `cnm`.
///
/// # Errors
/// If the kernel does not tell where `cnm` is.
pub(crate) fn own_plugins() -> io::Result<PathBuf> {
    std::env::current_exe().and_then(fs::canonicalize).map(|cnm| cnm.with_file_name("cnm-plugins"))
}

/// The usual folders of plugins. The folder of `cnm` comes first if it has plugins.
fn default_path() -> String {
    let program = std::env::current_exe().ok();
    // `host` and `bridge` are also names of other programs in /usr/bin, but `host-local` is not.
    let own = program.as_deref().and_then(Path::parent).filter(|folder| folder.join("host-local").exists());
    own.and_then(Path::to_str).map_or_else(|| PLUGINS.to_owned(), |own| format!("{own}:{PLUGINS}"))
}

/// Prints a warning for each file, also if it is read several times.
fn warn_of_invalid_files(files: &[(PathBuf, String)]) {
    static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    for (file, reason) in files {
        if warned.insert(file.clone()) {
            eprintln!("warning: {} is ignored: {reason}", file.display());
        }
    }
}
