//! Reads and writes libcni's result cache, `/var/lib/cni/results`, which has one file for each attachment.
//!
//! The files have the names and the format that Go's libcni uses. So `cnm` can detach what podman, cnitool and other
//! users of that library have attached, and those programs can detach what `cnm` has attached.

mod pod_dns;
mod saved_result;
mod tracker;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cni_protocol::{Code, Error};
use system::file::{self, Access, Durability, is_failed_read};

use crate::configuration::mention::may_mention;

pub use pod_dns::PodDns;
pub use saved_result::{Object, SavedInterface, SavedResult, attached_to};
pub use tracker::{Changes, Tracker};

/// The key in `SavedResult::capabilities` that cnm's Docker driver sets while Docker is still starting the container.
/// Its value is a deadline in Unix time. Until then, a missing network namespace does not mean that the container was
/// deleted. The key is not passed to plugins.
pub const STARTING_UNTIL: &str = "dockerStartingUntil";

/// The time that Docker may take to start a container. A half-started container can have addresses and a saved result,
/// but no network namespace yet. Within this time, cnm does not treat them as stale.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the current Unix time in seconds.
pub fn unix_time() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// libcni's result cache, including the subdirectories of Multus and cri-dockerd.
#[derive(Debug, Clone)]
pub struct Cache {
    directory: PathBuf,
}

/// The saved results and the invalid files in the result cache.
#[derive(Debug, Default)]
pub struct CacheContent {
    /// The valid saved results, sorted by the paths of their files.
    pub saved_results: Vec<SavedResult>,
    /// The duplicate saved results of pods that Multus has connected.
    ///
    /// The runtime calls Multus, and Multus delegates the work to the plugins of another network. Both the runtime and
    /// Multus save a result, so the pod's first interface is saved twice. This list has the runtime's copies, and
    /// `saved_results` has Multus's copies.
    pub delegated: Vec<SavedResult>,
    /// Files that cannot be used, and the reasons.
    pub invalid_files: Vec<(PathBuf, String)>,
    /// The error of one of the `invalid_files` that may hold a valid saved result, because only its reading has failed.
    read_error: Option<Error>,
}

impl CacheContent {
    /// Fails if a running container may be missing from `saved_results`, because its file could not be read.
    pub fn check_complete(&self) -> Result<(), Error> {
        self.read_error.clone().map_or(Ok(()), Err)
    }

    /// Moves the duplicates that Multus causes from `saved_results` to `delegated`.
    ///
    /// The runtime's copy is recognised by the plugin `multus` in its saved configuration.
    fn separate_delegated(mut self) -> Self {
        let interface = |saved: &SavedResult| format!("{}:{}", saved.id.container, saved.id.ifname);
        let mut seen = BTreeSet::new();
        let mut saved_twice = BTreeSet::new();
        for saved in &self.saved_results {
            if !seen.insert(interface(saved)) {
                saved_twice.insert(interface(saved));
            }
        }

        let is_delegated = |saved: &mut SavedResult| saved_twice.contains(&interface(saved)) && saved.is_from_multus();
        self.delegated = self.saved_results.extract_if(.., is_delegated).collect();
        self
    }
}

impl Cache {
    /// Returns the cache in `directory`, which is normally `/var/lib/cni`.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into() }
    }

    /// Returns the directory of [`Cache::new`].
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn default_result_directory(&self) -> PathBuf {
        self.directory.join("results")
    }

    /// Returns the directories with saved results: Multus's directory, libcni's default directory, and cri-dockerd's
    /// directory.
    ///
    /// Multus and the runtime may each save a file under the same name. Multus's directory comes first, because only
    /// its file lists the network's real plugins.
    fn result_directories(&self) -> [PathBuf; 3] {
        [self.directory.join("multus/results"), self.default_result_directory(), self.directory.join("cache/results")]
    }

    /// Reads all saved results. There are none if the directories do not exist.
    pub fn read(&self) -> Result<CacheContent, Error> {
        self.read_files(|_| true, |_| true).map(CacheContent::separate_delegated)
    }

    /// Reads the saved results of one network.
    pub fn read_network(&self, network: &str) -> Result<CacheContent, Error> {
        let prefix = format!("{network}-");
        let mut content = self.read_files(|name| name.starts_with(&prefix), |_| true)?;
        // The file name alone is ambiguous: the prefix `web-` also matches the files of a network `web-2`.
        content.saved_results.retain(|saved| saved.id.network == network);
        Ok(content.separate_delegated())
    }

    /// Reads the saved results of one container.
    pub fn read_container(&self, id: &str) -> Result<CacheContent, Error> {
        let mut content = self.read_files(|name| name.contains(id), |_| true)?;
        content.saved_results.retain(|saved| saved.id.container == id);
        Ok(content.separate_delegated())
    }

    /// Reads at least the saved results that have one of the `texts` outside of their configuration.
    pub fn read_mentioning(&self, texts: &[&str]) -> Result<CacheContent, Error> {
        let content = self.read_files(|_| true, |bytes| texts.iter().any(|text| may_mention(bytes, text)))?;
        Ok(content.separate_delegated())
    }

    /// Whether a network has a saved result. Stops reading files at the first match. True if a failed read leaves
    /// the answer open.
    #[must_use]
    pub fn has_attachment_to(&self, network: &str) -> bool {
        let prefix = format!("{network}-");
        let is_attached = |file: PathBuf| match fs::read(file) {
            Ok(bytes) => SavedResult::from_bytes(&bytes).is_ok_and(|saved| saved.id.network == network),
            Err(error) => is_failed_read(&error),
        };
        self.result_directories().iter().any(|directory| match file::file_names(directory) {
            Ok(names) => names.iter().any(|name| name.starts_with(&prefix) && is_attached(directory.join(name))),
            Err(error) => is_failed_read(&error),
        })
    }

    fn read_files(
        &self,
        selects_name: impl Fn(&str) -> bool,
        selects_content: impl Fn(&[u8]) -> bool,
    ) -> Result<CacheContent, Error> {
        let mut files = Vec::new();
        for directory in self.result_directories() {
            let list = || fs::read_dir(&directory)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>();
            match list() {
                Ok(mut names) => {
                    names.retain(|name| selects_name(&name.to_string_lossy()));
                    files.extend(names.iter().map(|name| directory.join(name)));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(io_error(&format!("cannot read {}", directory.display()), &error)),
            }
        }
        files.sort();

        let mut content = CacheContent::default();
        for file in files {
            match fs::read(&file) {
                // Another process has deleted the file since it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    if is_failed_read(&error) {
                        content.read_error = Some(Error::io("read", &file, &error));
                    }
                    content.invalid_files.push((file, error.to_string()));
                }
                Ok(bytes) if !selects_content(&bytes) => {}
                Ok(bytes) => match SavedResult::from_bytes(&bytes) {
                    Ok(saved) => content.saved_results.push(saved),
                    Err(reason) => {
                        let advice = "the file is not a valid CNI result; delete it once its container has stopped";
                        content.invalid_files.push((file, format!("{reason}; {advice}")));
                    }
                },
            }
        }
        Ok(content)
    }

    /// Writes a saved result. If that fails, an existing file is unchanged.
    pub fn write(&self, saved: &SavedResult) -> Result<(), Error> {
        self.write_to(&self.default_result_directory().join(file_name(saved)), saved)
    }

    /// Overwrites a saved result in the first result directory that has it, which may be Multus's or cri-dockerd's.
    /// Does nothing if it is not saved any more. The file keeps its modification time, which is the time of ADD.
    pub fn update(&self, saved: &SavedResult) -> Result<(), Error> {
        let file = self.find_file(saved, |path| Ok(Some((path.to_owned(), fs::metadata(path)?.modified()?))))?;
        let Some((path, time)) = file else { return Ok(()) };
        self.write_to(&path, saved)?;
        // Ignore the error: the runtime may have deleted the file meanwhile.
        let _ = fs::File::open(&path).and_then(|file| file.set_modified(time));
        Ok(())
    }

    fn write_to(&self, path: &Path, saved: &SavedResult) -> Result<(), Error> {
        let bytes = saved.to_bytes().map_err(|error| {
            Error::internal(format!("cannot encode the CNI result as JSON: {error}"))
                .with_details("this is a bug in cnm; please report it")
        })?;
        // Go's libcni takes every file in the directory `results` for a saved result, so keep the temporary file in the
        // parent directory.
        let temporary = self.directory.join(format!(".result-{}", std::process::id()));
        // Like libcni, skip fsync: after a power failure the containers are gone, so their results are not needed.
        file::replace(path, &temporary, &bytes, Access::Private, Durability::Volatile)
            .map_err(|error| io_error(&format!("cannot save the result in {}", path.display()), &error))
    }

    /// Calls `read` for a saved result's path in each result directory, and returns the first value.
    fn find_file<T>(
        &self,
        saved: &SavedResult,
        read: impl Fn(&Path) -> io::Result<Option<T>>,
    ) -> Result<Option<T>, Error> {
        for directory in self.result_directories() {
            let path = directory.join(file_name(saved));
            match read(&path) {
                Ok(Some(value)) => return Ok(Some(value)),
                Err(error) if is_failed_read(&error) => return Err(Error::io("read", &path, error)),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Reads a saved result again. `None` if it is not saved any more.
    pub fn try_read_again(&self, saved: &SavedResult) -> Result<Option<SavedResult>, Error> {
        self.find_file(saved, |path| Ok(SavedResult::from_bytes(&fs::read(path)?).ok()))
    }

    /// Like [`Cache::try_read_again`], but also returns `None` if the file cannot be read.
    pub fn read_again(&self, saved: &SavedResult) -> Option<SavedResult> {
        self.try_read_again(saved).ok().flatten()
    }

    /// Whether a saved result still exists. True if a failed read leaves the answer open.
    pub fn contains(&self, saved: &SavedResult) -> bool {
        !matches!(self.try_saved_at(saved), Ok(None))
    }

    /// Returns the modification time of a saved result's file, or `None` if it is not saved.
    pub fn try_saved_at(&self, saved: &SavedResult) -> Result<Option<SystemTime>, Error> {
        self.find_file(saved, |path| fs::metadata(path)?.modified().map(Some))
    }

    /// Like [`Cache::try_saved_at`], but also returns `None` if the time cannot be read.
    pub fn saved_at(&self, saved: &SavedResult) -> Option<SystemTime> {
        self.try_saved_at(saved).ok().flatten()
    }

    /// Returns the modification time of each result directory, so that callers can detect added and removed saved
    /// results.
    pub fn modification_times(&self) -> [Option<SystemTime>; 3] {
        self.result_directories().map(|directory| fs::metadata(directory).ok()?.modified().ok())
    }

    /// Deletes the empty result files that a power failure has left.
    ///
    /// Files younger than a minute are kept, because libcni may still be writing them. Errors are ignored, because a
    /// remaining empty file only causes a warning.
    pub fn remove_empty_files(&self) {
        const MIN_AGE: Duration = Duration::from_secs(60);
        let is_old = |time: SystemTime| time.elapsed().map_or(true, |age| age >= MIN_AGE);
        for (path, _) in self.read().unwrap_or_default().invalid_files {
            if fs::metadata(&path).is_ok_and(|file| file.len() == 0 && file.modified().is_ok_and(is_old)) {
                let _ = file::remove(&path);
            }
        }
    }

    /// Deletes the file of a saved result, if it exists.
    pub fn remove(&self, saved: &SavedResult) -> Result<(), Error> {
        for directory in self.result_directories() {
            let path = directory.join(file_name(saved));
            file::remove(&path).map_err(|error| io_error(&format!("cannot delete {}", path.display()), &error))?;
        }
        Ok(())
    }
}

/// Returns the name of a saved result's file. The three parts need no escaping, because valid network names, container
/// ids and interface names contain no slash.
fn file_name(saved: &SavedResult) -> String {
    format!("{}-{}-{}", saved.id.network, saved.id.container, saved.id.ifname)
}

fn io_error(what: &str, error: &io::Error) -> Error {
    let details = if error.kind() == io::ErrorKind::PermissionDenied { "run cnm as root" } else { "" };
    Error::new(Code::Io, format!("{what}: {error}")).with_details(details)
}

#[cfg(test)]
mod tests;
