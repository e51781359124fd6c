//! Runs podman's commands.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use cni_protocol::{Code, Error};
use cni_runtime::runtime::is_rootless_podman;
use model::Readiness;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use system::coprocess::LineStream;
use system::process::{Call, Limits};
use system::programs;

use crate::container::{ContainerInfo, health_of_status};
use crate::json;
use crate::network::PodmanNetworkInfo;

/// The most bytes that a podman command may print.
const MAX_OUTPUT: usize = 256 << 20;

/// The names of the options that podman has refused, and that this process leaves out.
///
/// A container's conmon keeps the options of the podman that has started it. After an upgrade, podman 5 refuses
/// `--network-backend cni`, and podman 6 `--db-backend`.
static REFUSED_OPTIONS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The system's podman with one storage.
///
/// Each command needs a timeout, because podman waits for the lock of each container, which a hung process may hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Podman {
    /// Which of the system's podmans has started the container. `None` stands for the first one.
    pub(super) program: Option<PathBuf>,
    /// The options that select the storage.
    pub(super) options: Vec<String>,
}

/// A line of `podman pod ps`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodInfo {
    /// The pod's name.
    pub name: String,
    /// The id of the container that has the pod's network namespace.
    pub infra_id: String,
}

/// What podman reports about the container with an id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodmanEvent {
    /// The container has started.
    Started(String),
    /// The container has ended, or was paused or unpaused.
    Changed(String),
    /// A health check has run. podman before 4.7 reports the check when it begins, with the result of the one before.
    Checked(String, Readiness),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    #[serde(default, rename = "health_status", alias = "HealthStatus")]
    health_status: String,
}

impl Podman {
    /// Returns the directory with the containers, unless it is the default.
    pub(crate) fn storage(&self) -> Option<&Path> {
        self.options.windows(2).find(|pair| pair[0] == "--root").map(|pair| Path::new(&pair[1]))
    }

    /// Returns podman's major and minor version, or `None` if podman is not installed.
    pub(super) fn version(&self) -> Result<Option<(u32, u32)>, Error> {
        let Some(program) = self.find_program() else { return Ok(None) };
        // With this code, callers take what depends on the version as unknown, and not as missing.
        let version = programs::read_version(&program).map_err(|error| Error::new(Code::Io, error.to_string()))?;
        Ok(Some(version))
    }

    /// Lists the ids of all containers, running or not.
    pub fn container_ids(&self, timeout: Duration) -> Result<Vec<String>, Error> {
        let list = self.run(&["ps", "--all", "--quiet", "--no-trunc"], timeout)?;
        Ok(list.split_whitespace().map(str::to_owned).collect())
    }

    /// Inspects containers. Fails as a whole if one of them was removed.
    pub fn inspect(&self, ids: &[&str], timeout: Duration) -> Result<Vec<ContainerInfo>, Error> {
        self.run_json(&[&["container", "inspect"], ids].concat(), timeout)
    }

    /// Lists the pods.
    pub fn pods(&self, timeout: Duration) -> Result<Vec<PodInfo>, Error> {
        self.run_json(&["pod", "ps", "--format", "json"], timeout)
    }

    /// Inspects all networks.
    pub fn networks(&self, timeout: Duration) -> Result<Vec<PodmanNetworkInfo>, Error> {
        self.run_json(&["network", "ls", "--format", "json"], timeout)
    }

    /// Starts `podman events`. Returns `None` if this podman keeps no events, or cannot be started.
    pub fn subscribe(&self, on_event: impl Fn(PodmanEvent) + Send + 'static) -> Option<LineStream> {
        if self.options.windows(2).any(|pair| pair == ["--events-backend", "none"]) {
            return None;
        }
        // podman needs a moment to start, so ask for the events from now on.
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
        let on_line = move |line: &str| parse_event(line).into_iter().for_each(&on_event);
        let arguments = ["events", "--format", "json", "--filter", "type=container", "--since", &now];
        self.with_call(&arguments, |call| LineStream::start(&call, on_line)).ok()?.ok()
    }

    fn run_json<T: DeserializeOwned>(&self, arguments: &[&str], timeout: Duration) -> Result<T, Error> {
        let document = serde_json::from_str(&self.run(arguments, timeout)?)
            .map_err(|error| Error::new(Code::Decoding, format!("podman has printed invalid JSON: {error}")))?;
        json::parse("podman", &document)
    }

    /// Runs a subcommand, and returns its output.
    fn run(&self, arguments: &[&str], timeout: Duration) -> Result<String, Error> {
        let limits = Limits { output: MAX_OUTPUT, time: Some(timeout) };
        loop {
            let options = self.accepted_options();
            let result = self.with_call(arguments, |call| programs::run_call(&Call { limits, ..call }))?;
            let refused = result.as_ref().err().and_then(|error| find_refused_option(&options, &error.to_string()));
            let Some(name) = refused else { return Ok(result?) };
            REFUSED_OPTIONS.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
        }
    }

    /// Returns the options without the [`REFUSED_OPTIONS`] and their values.
    fn accepted_options(&self) -> Vec<&str> {
        let refused = REFUSED_OPTIONS.lock().unwrap_or_else(PoisonError::into_inner);
        let options = self.options.chunk_by(|_, next| option_name(next).is_none());
        let accepted = options.filter(|words| option_name(&words[0]).is_none_or(|name| !refused.contains(name)));
        accepted.flatten().map(String::as_str).collect()
    }

    /// Calls `work` with the call of a subcommand.
    ///
    /// # Errors
    /// If podman is not in one of the system's directories.
    fn with_call<T>(&self, arguments: &[&str], work: impl FnOnce(Call<'_>) -> T) -> Result<T, Error> {
        let program = self.find_program().ok_or_else(|| {
            Error::config("podman is not in /usr/bin or /usr/local/bin; create a symbolic link to it in /usr/local/bin")
        })?;
        let arguments = Vec::from_iter(self.accepted_options().into_iter().chain(arguments.iter().copied()));
        Ok(work(Call { arguments: &arguments, ..Call::new(&program) }))
    }

    fn find_program(&self) -> Option<PathBuf> {
        // Rootless, podman runs with the rights of the user who has set `PATH`.
        self.program.clone().or_else(|| {
            if is_rootless_podman() {
                programs::find("podman", "podman").ok()
            } else {
                programs::find_in_system("podman")
            }
        })
    }
}

/// Returns the name in a word like `--root` or `--transient-store=false`, or `None` for a value.
fn option_name(word: &str) -> Option<&str> {
    word.split('=').next().filter(|name| name.starts_with("--"))
}

/// Returns the name of the option that podman refuses with this `error`.
fn find_refused_option<'a>(options: &[&'a str], error: &str) -> Option<&'a str> {
    let refused = match error.split_once("unknown flag: ") {
        Some((_, rest)) => rest.split(' ').next()?,
        None if error.contains("unsupported network backend") => "--network-backend",
        None => return None,
    };
    // Without `--root`, podman would report on other containers.
    options.iter().filter_map(|word| option_name(word)).find(|name| *name == refused && *name != "--root")
}

fn parse_event(line: &str) -> Option<PodmanEvent> {
    let Message { id, status, health_status } = serde_json::from_str(line).ok()?;
    match status.as_str() {
        "health_status" if !health_status.is_empty() => {
            Some(PodmanEvent::Checked(id, health_of_status(&health_status)))
        }
        "start" => Some(PodmanEvent::Started(id)),
        "health_status" | "restart" | "restore" | "died" | "pause" | "unpause" => Some(PodmanEvent::Changed(id)),
        _ => None,
    }
}
