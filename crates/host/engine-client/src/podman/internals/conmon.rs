//! Finds the containers of podman and CRI-O. Both start the program conmon for each running container.
//!
//! Any process can write what it likes into its command line. So cnm runs no program that is named there, except the
//! system's podman, and passes on no option that names one.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use model::Readiness;
use model::errno::is_temporary;
use serde_json::Value;
use system::file::is_same_file;
use system::programs;
use system::running::is_process_named;
use system::user_namespace::is_in_user_namespace;

use crate::container::{HealthCheck, health_of_status};
use crate::files::read_json;
use crate::podman::command::Podman;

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

/// The conmon processes of this host.
#[derive(Debug, Default)]
pub struct Conmons {
    /// The processes that were examined, by the inode of their directory in `/proc`. Unlike a process id, an inode is
    /// not reused.
    examined: HashSet<u64>,
    /// The conmon of each container, with its inode.
    by_container: BTreeMap<String, (u64, Conmon)>,
}

impl Conmons {
    /// Lists the conmon processes.
    #[must_use]
    pub fn list() -> Self {
        let mut conmons = Self::default();
        conmons.refresh();
        conmons
    }

    /// Updates the list. Only new processes are examined: conmon forks after its start, so an old one stays what it is.
    pub fn refresh(&mut self) {
        let Ok(entries) = fs::read_dir("/proc") else { return };
        let mut existing = HashSet::new();
        for entry in entries.flatten() {
            existing.insert(entry.ino());
            if !self.examined.contains(&entry.ino()) {
                self.examine(&entry.path(), entry.ino());
            }
        }
        self.examined.retain(|inode| existing.contains(inode));
        self.by_container.retain(|_, (inode, _)| existing.contains(inode));
    }

    /// Adds a process if it is a container's conmon. After a failed read, the next refresh examines it again.
    fn examine(&mut self, process: &Path, inode: u64) {
        match fs::read_to_string(process.join("comm")) {
            Err(error) if is_temporary(&error) => return,
            Ok(name) if name.trim_end() == "conmon" => {
                let Some(conmon) = Conmon::read(process) else { return };
                if let Some(id) = conmon.container_id().cloned()
                    && let Some((replaced, _)) = self.by_container.insert(id, (inode, conmon))
                {
                    // During a restart, a container has two conmons, and either may be the one that stays.
                    self.examined.remove(&replaced);
                }
            }
            _ => {}
        }
        self.examined.insert(inode);
    }

    /// Returns the conmon of the container with this id.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Conmon> {
        self.by_container.get(id).map(|(_, conmon)| conmon)
    }

    /// Returns the conmon of each container.
    pub fn iter(&self) -> impl Iterator<Item = &Conmon> {
        self.by_container.values().map(|(_, conmon)| conmon)
    }
}

impl Conmon {
    fn read(process: &Path) -> Option<Self> {
        if !is_hosts_conmon(process.to_str()?) {
            return None;
        }
        let mut words = system::running::read_words(process.join("cmdline")).ok()?;
        // `podman run --pidfile` passes on a relative path. `join` leaves an absolute one as it is.
        if let Some(pid_file) = words.iter_mut().skip_while(|word| *word != "-p").nth(1) {
            *pid_file = process.join("cwd").join(&*pid_file).to_string_lossy().into_owned();
        }
        Some(Self(words))
    }

    /// Returns the values of an option.
    fn values(&self, option: &str) -> impl Iterator<Item = &String> {
        self.0.windows(2).filter(move |pair| pair[0] == option).map(|pair| &pair[1])
    }

    /// Returns the container's name.
    #[must_use]
    pub fn container_name(&self) -> Option<&String> {
        self.values("-n").next()
    }

    fn pid_file(&self) -> Option<&String> {
        self.values("-p").next()
    }

    /// Returns the id of the container's process. `None` if the process is not created yet, or has ended.
    pub fn container_pid(&self) -> io::Result<Option<u32>> {
        let content = match self.pid_file().map(fs::read_to_string) {
            Some(Ok(content)) => content,
            Some(Err(error)) if is_temporary(&error) => return Err(error),
            _ => return Ok(None),
        };
        let Ok(pid) = content.trim().parse() else { return Ok(None) };
        Ok(fs::exists(format!("/proc/{pid}"))?.then_some(pid))
    }

    /// Returns the host's file that is mounted at `/etc/resolv.conf` in the container, from the container's OCI
    /// configuration. `None` if there is none, or it is unknown.
    #[must_use]
    pub fn resolv_conf(&self) -> Option<PathBuf> {
        let bundle = Path::new(self.values("-b").next()?);
        let configuration: Value = read_json(&bundle.join("config.json"))?;
        let mount =
            configuration["mounts"].as_array()?.iter().rfind(|mount| mount["destination"] == "/etc/resolv.conf")?;
        Some(mount["source"].as_str()?.into())
    }

    /// Returns the health in the log of the container's checks. `None` if the log is not at its usual place.
    ///
    /// Reading the log takes microseconds, whereas a run of podman takes a tenth of a second. But the log's format is
    /// private, so it only decides when to ask podman.
    #[must_use]
    pub fn last_health(&self) -> Option<Readiness> {
        // The PID file is `CONTAINER/userdata/pidfile`.
        let log = Path::new(self.pid_file()?).parent()?.with_file_name("healthcheck.log");
        Some(health_of_status(&read_json::<HealthCheck>(&log)?.status))
    }

    /// Returns how long ago the container's process was created. `None` if that is unknown.
    #[must_use]
    pub fn process_age(&self) -> Option<Duration> {
        fs::metadata(self.pid_file()?).ok()?.modified().ok()?.elapsed().ok()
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
    // Rootless podman's networks are in another network namespace than its conmons.
    let is_users = is_in_user_namespace()
        && is_same_file(Path::new(&format!("{process}/ns/user")), Path::new("/proc/self/ns/user"));
    (is_users || is_process_named(process, "conmon"))
        && user_ids.is_some_and(|ids| ids.split_whitespace().all(|id| id == "0"))
        && program.file_name().is_some_and(|name| name.to_string_lossy().starts_with("conmon"))
        && is_same_file(Path::new(&format!("{process}/root")), Path::new("/"))
}
