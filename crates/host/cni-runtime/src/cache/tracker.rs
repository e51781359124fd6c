//! Keeps the saved results in memory, for a daemon, and reads only the files that have changed.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::SystemTime;

use cni_protocol::Error;
use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use system::file::is_failed_read;

use super::{Cache, SavedResult};

/// What has happened to the saved results since the last refresh. A replaced result is in both lists.
#[derive(Debug, Default)]
pub struct Changes {
    /// The results that are not saved any more.
    pub removed: Vec<SavedResult>,
    /// The new results.
    pub added: Vec<SavedResult>,
    /// The error of a failed read. The tracker keeps what it had read before, and the next refresh tries again.
    pub error: Option<Error>,
}

/// A copy of the saved results.
#[derive(Debug)]
pub struct Tracker {
    directories: [Directory; 3],
}

#[derive(Debug)]
struct Directory {
    path: PathBuf,
    files: HashMap<OsString, File>,
    /// Reports the changed files, with the directory's device and inode. Without it, each refresh lists the directory.
    watch: Option<(Inotify, (u64, u64))>,
    has_read_failed: bool,
}

#[derive(Debug)]
struct File {
    /// The file's inode, length and modification time.
    version: (u64, u64, SystemTime),
    /// `None` if the file is invalid.
    saved: Option<SavedResult>,
}

impl Tracker {
    /// Returns an empty tracker. Its first refresh reports all saved results as added.
    #[must_use]
    pub fn new(cache: &Cache) -> Self {
        let empty = |path| Directory { path, files: HashMap::new(), watch: None, has_read_failed: false };
        Self { directories: cache.result_directories().map(empty) }
    }

    /// Reads the files that have changed.
    pub fn refresh(&mut self) -> Changes {
        let mut changes = Changes::default();
        for directory in &mut self.directories {
            let outcome = directory.refresh(&mut changes);
            directory.has_read_failed = outcome.is_err();
            changes.error = outcome.err().or(changes.error);
        }
        changes
    }

    /// Returns the saved results as of the last refresh, in no order.
    pub fn saved_results(&self) -> impl Iterator<Item = &SavedResult> {
        self.directories.iter().flat_map(|directory| directory.files.values()).filter_map(|file| file.saved.as_ref())
    }

    /// Whether a saved result is one of the [duplicates](super::CacheContent::delegated) that Multus causes.
    #[must_use]
    pub fn is_delegated(&self, saved: &SavedResult) -> bool {
        let has_same_interface =
            |other: &&SavedResult| other.id.container == saved.id.container && other.id.ifname == saved.id.ifname;
        saved.is_from_multus() && self.saved_results().filter(has_same_interface).count() > 1
    }
}

impl Directory {
    fn refresh(&mut self, changes: &mut Changes) -> Result<(), Error> {
        let names = self.find_candidates().map_err(|error| Error::io("read", &self.path, error))?;
        let mut outcome = Ok(());
        for name in names {
            match self.read_if_changed(&name) {
                Ok(None) => {}
                Ok(Some(file)) => {
                    changes.added.extend(file.saved.clone());
                    changes.removed.extend(self.files.insert(name, file).and_then(|file| file.saved));
                }
                Err(error) if is_failed_read(&error) => outcome = Err(Error::io("read", self.path.join(name), error)),
                Err(_) => changes.removed.extend(self.files.remove(&name).and_then(|file| file.saved)),
            }
        }
        outcome
    }

    /// Returns the names of the files that may have changed.
    fn find_candidates(&mut self) -> io::Result<HashSet<OsString>> {
        let identity = match fs::metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(self.files.keys().cloned().collect()),
            metadata => metadata.map(|metadata| (metadata.dev(), metadata.ino()))?,
        };
        match self.watch.as_ref().filter(|(_, watched)| *watched == identity).and_then(|(watch, _)| read_names(watch)) {
            Some(names) if !self.has_read_failed => return Ok(names),
            Some(_) => {}
            // Ignore the error: other programs may have used up the instances of inotify.
            None => self.watch = self.start_watch().ok().map(|watch| (watch, identity)),
        }

        let listed = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.file_name()));
        listed.chain(self.files.keys().cloned().map(Ok)).collect()
    }

    fn start_watch(&self) -> nix::Result<Inotify> {
        let watch = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        // libcni writes its files in place.
        let writes = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_CLOSE_WRITE;
        watch.add_watch(&self.path, writes | AddWatchFlags::IN_MOVE | AddWatchFlags::IN_DELETE).map(|_| watch)
    }

    fn read_if_changed(&self, name: &OsStr) -> io::Result<Option<File>> {
        let path = self.path.join(name);
        let metadata = fs::metadata(&path)?;
        let version = (metadata.ino(), metadata.len(), metadata.modified()?);
        if self.files.get(name).is_some_and(|file| file.version == version) {
            return Ok(None);
        }
        Ok(Some(File { version, saved: SavedResult::from_bytes(&fs::read(path)?).ok() }))
    }
}

/// Returns the names in the pending notifications. `None` if the kernel has dropped some, or has ended the watch.
fn read_names(watch: &Inotify) -> Option<HashSet<OsString>> {
    let mut names = HashSet::new();
    loop {
        match watch.read_events() {
            Ok(events) => names.extend(events.into_iter().map(|event| event.name).collect::<Option<Vec<_>>>()?),
            Err(Errno::EAGAIN) => return Some(names),
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use model::AttachmentId;

    use super::*;

    #[test]
    fn each_change_is_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let cache = Cache::new(directory.path());
        let mut tracker = Tracker::new(&cache);
        let mut refresh = || {
            let Changes { removed, added, error } = tracker.refresh();
            assert!(error.is_none());
            (removed, added)
        };
        let [one, two] =
            ["1", "2"].map(|id| SavedResult { id: AttachmentId::new("shop", id, "eth0"), ..SavedResult::default() });
        assert_eq!(refresh(), (vec![], vec![]));

        cache.write(&one).unwrap();
        assert_eq!(refresh(), (vec![], vec![one.clone()]));
        cache.write(&two).unwrap();
        assert_eq!(refresh(), (vec![], vec![two.clone()]));
        assert_eq!(refresh(), (vec![], vec![]));

        let moved = one.with_netns("/run/netns/other");
        cache.write(&moved).unwrap();
        assert_eq!(refresh(), (vec![one.clone()], vec![moved.clone()]));
        cache.remove(&two).unwrap();
        assert_eq!(refresh(), (vec![two.clone()], vec![]));

        // The new directory may have the inode of the old one.
        fs::remove_dir_all(directory.path().join("results")).unwrap();
        cache.write(&two).unwrap();
        assert_eq!(refresh(), (vec![moved], vec![two]));
        cache.write(&one).unwrap();
        assert_eq!(refresh(), (vec![], vec![one]));
    }
}
