//! Caches the resolver's data about each network, and reloads it when the network's files in `/run/cnm-dns` change.
//!
//! A network has two kinds of files:
//! - The *local file*, which the plugin `dnsname` writes, has the network's DNS settings and its containers on this
//!   host. The file is named after the network; a very long network name is replaced by its hash.
//! - For an overlay, `overlay-agent` writes one more file for each remote host, with that host's containers.
//!
//! When a query arrives, the resolver checks the files with stat(2). After each check, it relies on the cache for up to
//! 100 ms, unless a plugin reports a change.
//!
//! The resolver does not use inotify, because each user may have only a few inotify instances, and because it would
//! still need the stat(2) checks after an overflow of the inotify queue.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use dns::{Directory, NetworkFile};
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
    is_recent: bool,
}

impl FileVersion {
    /// Returns the version of the file at a path. `None` if it does not exist.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        fs::metadata(path).ok().as_ref().map(Self::new)
    }

    /// Whether the file is old enough that any further change gets a different modification time.
    pub(crate) const fn is_settled(self) -> bool {
        !self.is_recent
    }

    fn new(metadata: &Metadata) -> Self {
        let modified = metadata.modified().ok();
        let is_recent = modified.and_then(|time| time.elapsed().ok()).is_some_and(|age| age < MTIME_GRANULARITY);
        Self { inode: metadata.ino(), size: metadata.len(), modified, is_recent }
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
    /// The file that lists the network's containers on this host. Its first line has the network's DNS settings.
    local: IndexedFile,
    /// The stat(2) metadata of the directory that lists the remote containers, as of the last read.
    hosts_version: Option<FileVersion>,
    /// One file for each remote host, which lists that host's containers. The key is the file's name.
    hosts: HashMap<OsString, IndexedFile>,
    /// Until this time, the cached network is used without checking its files. `Networks::expire` sets it to `None`
    /// when a plugin reports a change on the resolver's control socket.
    fresh_until: Option<Instant>,
}

/// The networks of this host.
#[derive(Debug)]
pub(crate) struct Networks {
    directory: Directory,
    /// The cached networks, by file name.
    watched: RefCell<HashMap<String, WatchedNetwork>>,
}

impl Networks {
    pub(crate) fn new(directory: Directory) -> Self {
        Self { directory, watched: RefCell::default() }
    }

    /// Expires the cache, so that each network's files are checked at its next use. Forgets the removed networks.
    pub(crate) fn expire(&self) {
        let names: HashSet<String> = self.directory.list_networks().unwrap_or_default().into_iter().collect();
        self.watched.borrow_mut().retain(|name, watched| {
            watched.fresh_until = None;
            names.contains(name)
        });
    }

    /// Returns a network's DNS data, or `None` if the network has no containers on this host or its file is unreadable.
    ///
    /// `name` identifies the network's file. It is the network's name, or a hash of it if the name is very long.
    pub(crate) fn get(&self, name: &str) -> Option<Rc<NetworkIndex>> {
        let mut by_name = self.watched.borrow_mut();
        let start = Instant::now();
        if let Some(watched) = by_name.get(name).filter(|watched| watched.fresh_until.is_some_and(|end| start < end)) {
            return Some(Rc::clone(&watched.network));
        }

        let was_loaded = by_name.contains_key(name);
        let mut watched = by_name.remove(name).unwrap_or_else(|| WatchedNetwork::new(name));
        if let Err(error) = watched.refresh_local(&self.directory, name) {
            // Do not log `NotFound`: the file is deleted with the network's last container.
            //
            // Log other errors only once, not at every query. The first failure drops the network from the cache, so
            // `was_loaded` is false for the following ones.
            if was_loaded && error.kind() != io::ErrorKind::NotFound {
                log::warn(format!("cannot read the container DNS names of network {name}: {error}"));
            }
            return None;
        }
        watched.refresh_hosts(&self.directory.hosts_of(name));
        let pause = (start.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        watched.fresh_until = Some(Instant::now() + pause);

        let network = Rc::clone(&watched.network);
        by_name.insert(name.to_owned(), watched);
        Some(network)
    }

    /// Calls [`Networks::get`] for each name, and returns the networks in the order in which a query searches them. As
    /// in Docker, they are sorted by name, with internal networks last.
    pub(crate) fn get_all(&self, names: &[String]) -> Vec<Rc<NetworkIndex>> {
        let mut networks: Vec<Rc<NetworkIndex>> = names.iter().filter_map(|name| self.get(name)).collect();
        networks.sort_by(|one, other| (one.internal, &one.name).cmp(&(other.internal, &other.name)));
        networks
    }
}

impl WatchedNetwork {
    fn new(name: &str) -> Self {
        let network = Rc::new(NetworkIndex::new(name));
        let local = IndexedFile::default();
        Self { network, local, hosts_version: None, hosts: HashMap::new(), fresh_until: None }
    }

    /// Reloads the network's settings and local containers if their file has changed. Fails with `NotFound` if that
    /// file does not exist.
    fn refresh_local(&mut self, directory: &Directory, name: &str) -> io::Result<()> {
        // A network's file is named `NAME`, or `NAME%int` if the network is internal.
        let [regular_path, internal_path] = directory.network_paths(name);
        let regular_version = FileVersion::of(&regular_path);
        let internal = regular_version.is_none();
        let path = if internal { internal_path } else { regular_path };
        let version = regular_version.or_else(|| FileVersion::of(&path)).ok_or(io::ErrorKind::NotFound)?;

        // If the file was written a moment ago, a second write may have left its modification time unchanged. So if a
        // plugin has reported a change, reread such a file even if its metadata is the same. A plugin's report sets
        // `fresh_until` to `None`.
        let may_have_changed = version.is_recent && self.fresh_until.is_none();
        if self.local.version == Some(version) && self.network.internal == internal && !may_have_changed {
            return Ok(());
        }

        let text = fs::read_to_string(path)?;
        let (first_line, lines) = text.split_once('\n').unwrap_or((&text, ""));
        let settings = NetworkFile::parse(first_line);
        // COMPAT(0.1.0): releases up to 0.1.0 did not save the network's DNS domain. Infer a missing domain from the
        // containers' names.
        let domain = directory.read_domain(name).or_else(|| NetworkFile::parse(&text).domain_of_earlier_release());

        let network = Rc::make_mut(&mut self.network);
        network.gateways = settings.gateways;
        network.upstream_servers = settings.upstream_servers;
        network.internal = internal;
        network.domain = domain.filter(|domain| !domain.is_empty());
        network.replace_containers(&self.local.lines, lines);
        self.local = IndexedFile { version: Some(version), lines: lines.to_owned() };
        Ok(())
    }

    /// Reloads the changed files that list remote containers. `overlay-agent` replaces these files by rename(2), which
    /// updates the directory's modification time. So an unchanged directory means that no file has changed.
    fn refresh_hosts(&mut self, directory: &Path) {
        let version = FileVersion::of(directory);
        if version == self.hosts_version {
            return;
        }
        self.hosts_version = version;

        let network = Rc::make_mut(&mut self.network);
        let capacity = self.hosts.len();
        // `unlisted` starts with all known files. Each file that is still listed moves back to `self.hosts`.
        let mut unlisted = std::mem::replace(&mut self.hosts, HashMap::with_capacity(capacity));
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let name = entry.file_name();
            // Find the file's cached state. It is already in `self.hosts` if readdir(3) returns the name a second time,
            // which can happen when the file is replaced during the listing.
            let mut file = unlisted.remove(&name).or_else(|| self.hosts.remove(&name)).unwrap_or_default();
            file.refresh(entry.metadata().ok().as_ref().map(FileVersion::new), || entry.path(), network);
            self.hosts.insert(name, file);
        }

        // readdir(3) can miss a file that is replaced during the listing, so check that each unlisted file is really
        // gone.
        for (name, mut file) in unlisted {
            let path = directory.join(&name);
            file.refresh(FileVersion::of(&path), || path, network);
            if file.version.is_some() {
                self.hosts.insert(name, file);
            }
        }
    }
}

impl IndexedFile {
    /// Rereads the file if its metadata has changed, and updates the network's index. A deleted file counts as empty.
    fn refresh(&mut self, version: Option<FileVersion>, path: impl FnOnce() -> PathBuf, network: &mut NetworkIndex) {
        if version != self.version {
            let lines = fs::read_to_string(path()).unwrap_or_default();
            network.replace_containers(&self.lines, &lines);
            *self = Self { version, lines };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use cnm_tests::{Host, eventually};
    use dns::RemoteEntry;

    use super::*;

    /// Runs a test with the network `web`, which has no containers.
    fn with_network(test: impl FnOnce(&Directory, &Networks) + Send) {
        Host::new().enter(|| {
            let directory = Directory::unlocked();
            directory.create().unwrap();
            fs::write(&directory.network_paths("web")[0], "10.1.0.1\n").unwrap();
            test(&directory, &Networks::new(Directory::unlocked()));
        });
    }

    fn db(host: u8, number: u8) -> RemoteEntry {
        let (host, addresses) = ([192, 0, 2, host].into(), vec![[10, 1, 2, number].into()]);
        RemoteEntry { host, round_trip: Duration::ZERO, id: "one".into(), addresses, names: vec!["db".into()] }
    }

    #[track_caller]
    fn assert_db_has(networks: &Networks, numbers: &[u8]) {
        let expected: Vec<IpAddr> = numbers.iter().map(|number| [10, 1, 2, *number].into()).collect();
        eventually(&format!("db has {expected:?}"), || {
            let network = networks.get("web").unwrap();
            let ips: Vec<IpAddr> = network.resolve("db").into_iter().flatten().map(|address| address.ip).collect();
            if ips == expected { Ok(()) } else { Err(format!("{ips:?}")) }
        });
    }

    #[test]
    fn as_root_names_of_other_hosts_are_right_after_each_of_many_changes() {
        with_network(|directory, networks| {
            for number in 10..40 {
                directory.set_remote("web", &[db(2, number)], |_| false).unwrap();
                assert_db_has(networks, &[number]);
            }
        });
    }

    #[test]
    fn as_root_deleted_files_and_directories_take_their_names_with_them() {
        with_network(|directory, networks| {
            directory.set_remote("web", &[db(2, 7), db(3, 7)], |_| false).unwrap();
            assert_db_has(networks, &[7, 7]);
            directory.set_remote("web", &[db(3, 7)], |_| false).unwrap();
            assert_db_has(networks, &[7]);
            directory.remove_remote_except([]).unwrap();
            assert_db_has(networks, &[]);
            directory.set_remote("web", &[db(2, 8)], |_| false).unwrap();
            assert_db_has(networks, &[8]);

            fs::remove_file(&directory.network_paths("web")[0]).unwrap();
            networks.expire();
            assert!(networks.watched.borrow().is_empty() && networks.get("web").is_none());
        });
    }

    #[test]
    fn as_root_a_change_does_not_read_the_files_of_other_hosts() {
        with_network(|directory, networks| {
            directory.set_remote("web", &[db(2, 7)], |_| false).unwrap();
            let file = fs::File::options().write(true).open(directory.hosts_of("web").join("192.0.2.2")).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            assert_db_has(networks, &[7]);

            // Other content with the same version shows whether the file is read again.
            std::os::unix::fs::FileExt::write_at(&file, b"9", "@192.0.2.2/one 10.1.2.".len() as u64).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            directory.change_remote("web", &[], &[db(3, 8)]).unwrap();
            fs::write(&directory.network_paths("web")[0], "10.1.0.1\nc0ffee 10.1.2.1  db,tag\n").unwrap();
            assert_db_has(networks, &[1, 7, 8]);
        });
    }
}
