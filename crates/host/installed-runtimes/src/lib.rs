//! Finds out where the installed container runtimes look for plugins, from their settings and defaults.
//!
//! A runtime is executed only for its version or its settings. Other commands change the host: `podman info` creates
//! podman's storage, and fixes its network backend.

mod containerd;
mod crio;
pub mod ignored_keys;
pub mod podman;
pub mod remedy;
mod settings;

use std::path::PathBuf;
use std::time::SystemTime;

use cni_protocol::Error;
use cni_runtime::configuration::{NetworkConfig, first_file};
use cni_runtime::runtime::Runtime;
use system::file::is_same_file;
use system::running::{processes_named, start_time};

/// The default directory of network files, in all runtimes.
const NETWORK_DIR: &str = "/etc/cni/net.d";

/// A runtime whose settings cnm can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum RuntimeKind {
    /// containerd's CRI service, which kubelet uses. `ctr` and nerdctl call plugins themselves.
    Containerd,
    /// CRI-O.
    #[strum(to_string = "CRI-O")]
    Crio,
    /// Root's podman.
    Podman,
}

impl RuntimeKind {
    /// Returns when the runtime's newest daemon has started, or `None` if none runs.
    pub fn find_last_start(self) -> Option<SystemTime> {
        let processes = match self {
            Self::Containerd => containerd::list_processes(),
            Self::Crio => processes_named(crio::PROGRAM),
            Self::Podman => return None,
        };
        processes.iter().filter_map(|process| start_time(process).ok()).max()
    }
}

/// A runtime on this host.
#[derive(Debug)]
pub struct InstalledRuntime {
    /// Which runtime it is.
    pub kind: RuntimeKind,
    /// How the runtime connects containers, or why that is unknown.
    pub backend: Result<NetworkBackend, Error>,
}

/// How a runtime connects containers.
#[derive(Debug, PartialEq, Eq)]
pub enum NetworkBackend {
    /// It executes CNI plugins.
    Cni(CniSettings),
    /// podman executes netavark, which finds further drivers in these directories.
    Netavark(Vec<PathBuf>),
    /// podman executes a netavark that is too old for further drivers. The settings apply after a switch to CNI.
    NetavarkWithoutDrivers(CniSettings),
    /// podman refuses every command, because this file selects CNI, which this podman lacks.
    MissingCni(PathBuf),
    /// containerd's CRI service is disabled, as in Docker's packages.
    Disabled,
}

/// Where a runtime finds CNI plugins and networks.
#[derive(Debug, PartialEq, Eq)]
pub struct CniSettings {
    /// The plugin directories, in the order of the search. Never empty.
    pub plugin_dirs: Vec<PathBuf>,
    /// The directory of the network files.
    pub network_dir: PathBuf,
    /// Whether the runtime uses only the first file of its network directory.
    uses_first_file_only: bool,
    /// A file that has changed since the daemon's start. The other fields then describe the daemon after a restart.
    unread_file: Option<PathBuf>,
    containerd_syntax: Option<containerd::Syntax>,
}

/// Finds the runtimes that are installed or running. Needs root.
pub fn find() -> Vec<InstalledRuntime> {
    [RuntimeKind::Containerd, RuntimeKind::Crio, RuntimeKind::Podman].into_iter().flat_map(find_of_kind).collect()
}

/// Like [`find`], for one kind of runtime. A host can run several instances of containerd.
pub fn find_of_kind(kind: RuntimeKind) -> Vec<InstalledRuntime> {
    let backends = match kind {
        RuntimeKind::Containerd => containerd::find_backends(),
        RuntimeKind::Crio => Vec::from_iter(crio::find_backend()),
        RuntimeKind::Podman => Vec::from_iter(podman::find_backend()),
    };
    backends.into_iter().map(|backend| InstalledRuntime { kind, backend }).collect()
}

impl InstalledRuntime {
    /// Returns the runtime's settings, if it is known to execute CNI plugins.
    pub fn cni(&self) -> Option<&CniSettings> {
        match &self.backend {
            Ok(NetworkBackend::Cni(settings)) => Some(settings),
            _ => None,
        }
    }
}

impl CniSettings {
    fn new(plugin_dirs: Vec<PathBuf>, network_dir: Option<PathBuf>) -> Self {
        let network_dir = network_dir.unwrap_or_else(|| NETWORK_DIR.into());
        Self { plugin_dirs, network_dir, uses_first_file_only: false, unread_file: None, containerd_syntax: None }
    }

    /// Fails if the running daemon may have other settings, because it has not read its files again.
    pub fn check_in_force(&self) -> Result<(), Error> {
        let Some(file) = &self.unread_file else { return Ok(()) };
        Err(Error::config(format!("{} has changed since its start", file.display())).with_details("restart containerd"))
    }

    /// Returns a copy of `runtime` that finds the same plugins as the installed runtime.
    pub fn apply_to(&self, runtime: &Runtime) -> Runtime {
        let mut runtime = runtime.clone();
        runtime.path = Vec::from_iter(self.plugin_dirs.iter().map(|directory| directory.to_string_lossy())).join(":");
        runtime
    }

    /// Whether the runtime may connect containers to a network.
    pub fn may_use(&self, network: &NetworkConfig) -> bool {
        let is_in_directory = network.file.parent().is_some_and(|parent| is_same_file(parent, &self.network_dir));
        if network.is_built_in() || network.is_from_cached_result || !is_in_directory {
            return false;
        }
        if !self.uses_first_file_only {
            return true;
        }

        let Ok(Some(first)) = first_file(&self.network_dir) else { return true };
        // Multus calls the plugins of other files.
        is_same_file(&first, &network.file) || first.to_string_lossy().contains("multus")
    }
}
