//! Caches the resolver's data about each network, and reloads it when the network's files in `/run/cnm-dns` change.
//!
//! A network has two kinds of files:
//! - The local file, which the plugin `dnsname` writes, has the network's DNS settings and its containers on this host.
//! - For an overlay, `overlay-agent` writes more files, with the containers of other hosts.
//!
//! When a query arrives, the resolver checks the files with stat(2). After each check, it relies on the cache for up to
//! 100 ms, unless a plugin reports a change. If a file cannot be read, its cached content stays in use, and the next
//! check tries again.
//!
//! Queries do not depend on inotify, because each user may have only a few inotify instances. While inotify watches a
//! network for its virtual addresses, it names the changed file, which saves the check of all the others.

pub(crate) mod foreign_addresses;

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirEntry, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use model::KernelError;
use model::errno::ENOENT;
use resolver_client::{Directory, NetworkFile, read_file};
use system::log;

use crate::network::NetworkIndex;

/// Two changes of a file within this time can get the same modification time.
const MTIME_GRANULARITY: Duration = Duration::from_millis(20);
/// After checking a network's files, the resolver pauses the checks and uses its cache. The pause is the check's
/// duration times this factor: 24 ms after a check of 1 ms, so that the checks take 4 % of the time.
const PAUSE_FACTOR: u32 = 24;
/// The shortest pause between two checks of a network's files.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// The longest pause between two checks of a network's files.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// How often the files of remote containers are examined although their directory is unchanged. A file is overwritten
/// in place if `/run` is full.
const LISTING_INTERVAL: Duration = Duration::from_secs(1);

/// The metadata by which a change or replacement of a file or directory is detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileVersion {
    inode: u64,
    size: u64,
    modified: Option<SystemTime>,
    /// Whether the file was modified less than `MTIME_GRANULARITY` ago. A second write within that time may leave the
    /// modification time unchanged, and so go unnoticed.
    ///
    /// This field makes sure that such a write is read later. Once the file is older, its `FileVersion` has `false`
    /// here, and so differs from the cached version. The resolver then reads the file once more.
    pub(crate) is_recent: bool,
}

impl FileVersion {
    /// Returns the version of the file at a path. `None` if it does not exist.
    pub(crate) fn of(path: &Path) -> Result<Option<Self>, KernelError> {
        Ok(unless_missing(path, fs::metadata(path))?.as_ref().map(Self::new))
    }

    fn new(metadata: &Metadata) -> Self {
        let modified = metadata.modified().ok();
        let is_recent = modified.and_then(|time| time.elapsed().ok()).is_some_and(|age| age < MTIME_GRANULARITY);
        Self { inode: metadata.ino(), size: metadata.len(), modified, is_recent }
    }
}

/// Returns the `outcome` of reading `path`, or `None` if that path does not exist.
fn unless_missing<T>(path: &Path, outcome: io::Result<T>) -> Result<Option<T>, KernelError> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(KernelError::io(format!("read {}", path.display()), &error)),
    }
}

/// The last content read from a file of container names, with the file's metadata at that time.
#[derive(Debug, Default)]
struct IndexedFile {
    version: Option<FileVersion>,
    lines: String,
}

/// A network and the files from which it was read.
#[derive(Debug)]
struct WatchedNetwork {
    network: Rc<NetworkIndex>,
    /// The file that lists the network's containers on this host.
    local: IndexedFile,
    /// The stat(2) metadata of the directory that lists the remote containers, as of the last read.
    hosts_version: Option<FileVersion>,
    /// When that directory was last listed.
    listed_at: Instant,
    /// The files with the containers of other hosts. The key is the file's name.
    hosts: HashMap<OsString, IndexedFile>,
    /// Until this time, the cached network is used without checking its files. `Networks::expire` sets it to `None`
    /// when a plugin reports a change on the resolver's control socket.
    fresh_until: Option<Instant>,
    /// Why the last check of the network's files has failed.
    error: Option<KernelError>,
}

#[derive(Debug)]
pub(crate) struct Networks {
    directory: Directory,
    watched: RefCell<HashMap<String, WatchedNetwork>>,
}

impl Networks {
    pub(crate) fn new(directory: Directory) -> Self {
        Self { directory, watched: RefCell::default() }
    }

    /// Expires the cache, so that each network's files are checked at its next use. Forgets the removed networks.
    pub(crate) fn expire(&self) {
        let names: Result<HashSet<String>, _> = self.directory.list_networks().map(HashSet::from_iter);
        self.watched.borrow_mut().retain(|name, watched| {
            watched.fresh_until = None;
            // After an error, keep the network: `get` also notices if it was removed.
            names.as_ref().ok().is_none_or(|names| names.contains(name))
        });
    }

    /// Reloads one of a network's files with remote containers, and postpones the next check of its other files. The
    /// caller must watch all of the network's files, and report each change by this function or [`Networks::expire`].
    pub(crate) fn reload_host(&self, name: &str, file_name: &OsStr) {
        let mut by_name = self.watched.borrow_mut();
        let Some(watched) = by_name.get_mut(name) else { return };
        if watched.fresh_until.is_none() || watched.error.is_some() {
            watched.fresh_until = None;
            return;
        }

        let path = self.directory.hosts_of(name).join(file_name);
        let file = watched.hosts.entry(file_name.to_owned()).or_default();
        let outcome = file.refresh(&path, fs::metadata(&path), Rc::make_mut(&mut watched.network));
        // After a failure, `get` tries again and logs the error.
        watched.fresh_until = outcome.ok().map(|()| Instant::now() + MAX_PAUSE);
    }

    /// Whether the last check of some network's files has failed, so that its data may be outdated.
    pub(crate) fn has_failed(&self) -> bool {
        self.watched.borrow().values().any(|watched| watched.error.is_some())
    }

    /// Returns a network's DNS data, or `None` if the network has no containers on this host.
    ///
    /// # Errors
    /// If the network's file cannot be read, and this process has never read it.
    pub(crate) fn get(&self, name: &str) -> Result<Option<Rc<NetworkIndex>>, KernelError> {
        let mut by_name = self.watched.borrow_mut();
        let start = Instant::now();
        if let Some(watched) = by_name.get(name).filter(|watched| watched.fresh_until.is_some_and(|end| start < end)) {
            return watched.index().map(Some);
        }

        let mut watched = by_name.remove(name).unwrap_or_else(|| WatchedNetwork::new(name));
        let local_outcome = watched.refresh_local(&self.directory, name);
        if local_outcome.as_ref().is_err_and(|error| error.errno == ENOENT) {
            return Ok(None);
        }
        let hosts_outcome = watched.refresh_hosts(&self.directory.hosts_of(name));
        let error = local_outcome.and(hosts_outcome).err();

        // Log only the first of several failures in a row, and repeat only that check without a pause.
        if let Some(error) = &error
            && watched.error.is_none()
        {
            log::warn(format!("cannot update the container DNS names of network {name}: {error}; trying again"));
            watched.fresh_until = None;
        } else {
            let pause = (start.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
            watched.fresh_until = Some(Instant::now() + pause);
        }
        watched.error = error;

        let network = watched.index();
        by_name.insert(name.to_owned(), watched);
        network.map(Some)
    }

    /// Calls [`Networks::get`] for each name, and returns the networks in the order in which a query searches them.
    pub(crate) fn get_all(&self, names: &[String]) -> Result<Vec<Rc<NetworkIndex>>, KernelError> {
        let mut networks: Vec<Rc<NetworkIndex>> = Vec::with_capacity(names.len());
        for name in names {
            networks.extend(self.get(name)?);
        }
        networks.sort_by(|one, other| one.search_order().cmp(&other.search_order()));
        Ok(networks)
    }
}

impl WatchedNetwork {
    fn new(name: &str) -> Self {
        let network = Rc::new(NetworkIndex::new(name));
        let local = IndexedFile::default();
        let hosts = HashMap::new();
        Self { network, local, hosts_version: None, listed_at: Instant::now(), hosts, fresh_until: None, error: None }
    }

    /// Returns the network as it was last read. Fails if its local file has never been read.
    fn index(&self) -> Result<Rc<NetworkIndex>, KernelError> {
        match &self.error {
            Some(error) if self.local.version.is_none() => Err(error.clone()),
            _ => Ok(Rc::clone(&self.network)),
        }
    }

    /// Reloads the network's settings and local containers if their file has changed. Fails with `ENOENT` if that
    /// file does not exist.
    fn refresh_local(&mut self, directory: &Directory, name: &str) -> Result<(), KernelError> {
        let [regular_path, internal_path] = directory.network_paths(name);
        let regular_version = FileVersion::of(&regular_path)?;
        let internal = regular_version.is_none();
        let path = if internal { internal_path } else { regular_path };
        let missing = || KernelError::new(format!("read {}", path.display()), ENOENT, "");
        let version = if internal { FileVersion::of(&path)? } else { regular_version };
        let version = version.ok_or_else(missing)?;

        // If a plugin has reported a change, reread a recent file even if its metadata is the same.
        let may_have_changed = version.is_recent && self.fresh_until.is_none();
        if self.local.version == Some(version) && self.network.internal == internal && !may_have_changed {
            return Ok(());
        }

        // Stop forwarding the queries of a network that has become internal, even if a read below fails.
        Rc::make_mut(&mut self.network).internal |= internal;
        let text = read_file(&path)?.ok_or_else(missing)?;
        let (first_line, lines) = text.split_once('\n').unwrap_or((&text, ""));
        let settings = NetworkFile::parse(first_line);
        let domain = directory.read_domain(name)?;
        let endpoint_mode = directory.read_endpoint_mode(name)?;

        let network = Rc::make_mut(&mut self.network);
        network.endpoint_mode = endpoint_mode;
        network.gateways = settings.gateways;
        network.upstream_servers = settings.upstream_servers;
        network.internal = internal;
        network.domain = domain.filter(|domain| !domain.is_empty());
        network.replace_containers(&self.local.lines, lines);
        self.local = IndexedFile { version: Some(version), lines: lines.to_owned() };
        Ok(())
    }

    /// Reloads the changed files that list remote containers. `overlay-agent` replaces these files by rename(2), which
    /// updates the directory's modification time. So the files of an unchanged directory are examined only
    /// after [`LISTING_INTERVAL`].
    ///
    /// # Errors
    /// If the directory or a file cannot be read. The other files are reloaded nevertheless.
    fn refresh_hosts(&mut self, directory: &Path) -> Result<(), KernelError> {
        let version = FileVersion::of(directory)?;
        let may_have_changed = self.fresh_until.is_none() && version.is_some_and(|version| version.is_recent);
        let is_due = self.listed_at.elapsed() > LISTING_INTERVAL;
        if version == self.hosts_version && self.error.is_none() && !may_have_changed && !is_due {
            return Ok(());
        }
        self.listed_at = Instant::now();
        self.hosts_version = version;
        let entries = fs::read_dir(directory).and_then(|entries| entries.collect::<io::Result<Vec<DirEntry>>>());
        let entries = unless_missing(directory, entries)?.unwrap_or_default();

        let network = Rc::make_mut(&mut self.network);
        let mut outcome = Ok(());
        // `unlisted` starts with all known files. Each file that is still listed moves back to `self.hosts`.
        let mut unlisted = std::mem::replace(&mut self.hosts, HashMap::with_capacity(entries.len()));
        for entry in entries {
            let name = entry.file_name();
            // The file is already in `self.hosts` if readdir(3) returns the name a second time, which can happen when
            // the file is replaced during the listing.
            let mut file = unlisted.remove(&name).or_else(|| self.hosts.remove(&name)).unwrap_or_default();
            outcome = outcome.and(file.refresh(&entry.path(), entry.metadata(), network));
            self.hosts.insert(name, file);
        }

        // readdir(3) can miss a file that is replaced during the listing, so check that each unlisted file is really
        // gone.
        for (name, mut file) in unlisted {
            let path = directory.join(&name);
            outcome = outcome.and(file.refresh(&path, fs::metadata(&path), network));
            if file.version.is_some() {
                self.hosts.insert(name, file);
            }
        }
        outcome
    }
}

impl IndexedFile {
    /// Rereads the file at `path` if its `metadata` has changed, and updates the network's index. A deleted file counts
    /// as empty.
    fn refresh(
        &mut self,
        path: &Path,
        metadata: io::Result<Metadata>,
        network: &mut NetworkIndex,
    ) -> Result<(), KernelError> {
        let version = unless_missing(path, metadata)?.as_ref().map(FileVersion::new);
        if version != self.version {
            let lines = read_file(path)?.unwrap_or_default();
            network.replace_containers(&self.lines, &lines);
            *self = Self { version, lines };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
