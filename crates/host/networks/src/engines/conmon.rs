//! Finds the containers of podman and CRI-O. Both start the program conmon for each running container.
//!
//! Any process can write what it likes into its command line. So cnm runs no program that is named there, except the
//! system's podman, and passes on no option that names one.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use system::file::is_same_file;
use system::process::{Call, Limits};
use system::programs;
use system::running::processes_named;

/// The most bytes that a podman command may print.
const MAX_OUTPUT: usize = 256 << 20;
/// The options of podman that select where it stores its containers, networks and events, and in which format.
const STORAGE_OPTIONS: [&str; 10] = [
    "--root",
    "--runroot",
    "--tmpdir",
    "--imagestore",
    "--volumepath",
    "--storage-driver",
    "--db-backend",
    "--network-config-dir",
    "--network-backend",
    "--events-backend",
];
/// Another such option. It is a flag, so its value is in the same word.
const TRANSIENT_STORE: &str = "--transient-store=";
/// The keys of `--storage-opt` that name further stores of images. Beside `--root`, podman ignores those in its files.
const STORE_KEYS: [&str; 3] = ["imagestore", "additionalimagestore", "additionallayerstore"];

/// The command line of a conmon process.
#[derive(Debug)]
pub struct Conmon(Vec<String>);

/// The system's podman with one storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Podman {
    /// Which of the system's podmans has started the container. `None` stands for the first one.
    program: Option<PathBuf>,
    /// The options that select the storage.
    options: Vec<String>,
}

impl Conmon {
    /// Lists the conmon processes of this host.
    #[must_use]
    pub fn list() -> Vec<Self> {
        let processes = processes_named("conmon").into_iter().filter(|process| is_hosts_conmon(process));
        let lines = processes.filter_map(|process| fs::read_to_string(format!("{process}/cmdline")).ok());
        lines.map(|line| Self(line.split('\0').map(str::to_owned).collect())).collect()
    }

    /// Returns the values of an option.
    pub fn values(&self, option: &str) -> impl Iterator<Item = &String> {
        self.0.windows(2).filter(move |pair| pair[0] == option).map(|pair| &pair[1])
    }

    /// Returns the container's id. `None` for the conmon of `podman exec`.
    #[must_use]
    pub fn container_id(&self) -> Option<&String> {
        if self.0.iter().any(|word| word == "-e") { None } else { self.values("-c").next() }
    }

    /// Returns the podman that owns the container, from the options with which conmon will call
    /// `podman container cleanup`. `None` for CRI-O's containers.
    #[must_use]
    pub fn podman(&self) -> Option<Podman> {
        let named = self.values("--exit-command").next()?;
        let program = programs::system_paths("podman").find(|path| path.as_os_str() == named.as_str() && path.exists());
        let mut words = self.values("--exit-command-arg").take_while(|word| *word != "container");
        let mut options = Vec::new();
        while let Some(word) = words.next() {
            if word.starts_with(TRANSIENT_STORE) {
                options.push(word.clone());
            } else if STORAGE_OPTIONS.contains(&word.as_str()) {
                options.extend([word.clone(), words.next()?.clone()]);
            } else if word == "--storage-opt"
                && let Some(value) = words.next().filter(|value| names_store(value))
            {
                options.extend([word.clone(), value.clone()]);
            }
        }
        Some(Podman { program, options })
    }
}

/// Whether a value of `--storage-opt`, like `overlay.imagestore=/srv/images`, sets only one of [`STORE_KEYS`].
fn names_store(option: &str) -> bool {
    let Some((key, path)) = option.split_once('=') else { return false };
    let key = key.split_once('.').map_or(key, |(_driver, key)| key);
    STORE_KEYS.contains(&key) && !path.contains('=')
}

/// Whether a process runs a binary called conmon, as root, and in this host's file system.
fn is_hosts_conmon(process: &str) -> bool {
    let status = fs::read_to_string(format!("{process}/status")).unwrap_or_default();
    let user_ids = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    let program = fs::read_link(format!("{process}/exe")).unwrap_or_default();
    user_ids.is_some_and(|ids| ids.split_whitespace().all(|id| id == "0"))
        && program.file_name().is_some_and(|name| name.to_string_lossy().starts_with("conmon"))
        && is_same_file(Path::new(&format!("{process}/root")), Path::new("/"))
}

impl Podman {
    /// Whether `podman events` can report anything.
    #[must_use]
    pub fn keeps_events(&self) -> bool {
        self.options.windows(2).all(|pair| pair != ["--events-backend", "none"])
    }

    /// Calls `work` with the call of a subcommand.
    ///
    /// # Errors
    /// If podman is not in one of the system's directories.
    pub fn with_call<T>(&self, arguments: &[&str], work: impl FnOnce(Call<'_>) -> T) -> Result<T, Error> {
        // Rootless, podman runs with the rights of the user who has set `PATH`.
        let search = || {
            if is_rootless_podman() {
                programs::find("podman", "podman").ok()
            } else {
                programs::find_in_system("podman")
            }
        };
        let program = self.program.clone().or_else(search).ok_or_else(|| {
            Error::config("podman is not in /usr/bin or /usr/local/bin; create a symbolic link to it in /usr/local/bin")
        })?;
        let arguments = Vec::from_iter(self.options.iter().map(String::as_str).chain(arguments.iter().copied()));
        Ok(work(Call { arguments: &arguments, ..Call::new(&program) }))
    }

    /// Runs a subcommand, and returns its output. It needs a timeout, because podman waits for the lock of each
    /// container, which a hung process may hold.
    pub fn run(&self, arguments: &[&str], timeout: Duration) -> Result<String, Error> {
        let limits = Limits { output: MAX_OUTPUT, time: Some(timeout) };
        Ok(self.with_call(arguments, |call| programs::run_call(&Call { limits, ..call }))??)
    }
}
