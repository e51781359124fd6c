//! Keeps the saved results in memory, for a daemon, and reads only the files that have changed.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use cni_protocol::Error;
use system::file::is_failed_read;

use super::{Cache, SavedResult};

/// How often the files are examined while one is invalid. libcni writes a file in place, so it may be incomplete.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A directory that has changed within this time may change again without a new modification time.
const MTIME_GRANULARITY: Duration = Duration::from_millis(20);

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

/// A file's inode, length and modification time.
type Version = (u64, u64, SystemTime);

#[derive(Debug)]
struct File {
    version: Version,
    /// `None` if the file is invalid.
    saved: Option<SavedResult>,
}

/// A copy of the saved results.
#[derive(Debug)]
pub struct Tracker {
    cache: Cache,
    /// The files of each result directory, by name.
    directories: [HashMap<OsString, File>; 3],
    /// The modification times of the directories when they were last read completely.
    read_times: Option<[Option<SystemTime>; 3]>,
    retry_at: Option<Instant>,
}

impl Tracker {
    /// Returns an empty tracker. Its first refresh reports all saved results as added.
    #[must_use]
    pub fn new(cache: Cache) -> Self {
        Self { cache, directories: Default::default(), read_times: None, retry_at: None }
    }

    /// Reads the files that have changed.
    pub fn refresh(&mut self) -> Changes {
        let mut changes = Changes::default();
        let times = self.cache.modification_times();
        if self.read_times == Some(times) && self.retry_at.is_none_or(|time| Instant::now() < time) {
            return changes;
        }
        let is_recent = |time: &SystemTime| time.elapsed().is_ok_and(|age| age < MTIME_GRANULARITY);
        let is_settled = !times.iter().flatten().any(is_recent);

        for (path, files) in self.cache.result_directories().iter().zip(&mut self.directories) {
            if let Err(error) = refresh_directory(path, files, &mut changes) {
                changes.error = Some(Error::io("read", path, error));
            }
        }
        self.read_times = (is_settled && changes.error.is_none()).then_some(times);
        let has_invalid_file = self.directories.iter().flat_map(HashMap::values).any(|file| file.saved.is_none());
        self.retry_at = has_invalid_file.then(|| Instant::now() + RETRY_INTERVAL);
        changes
    }

    /// Returns the saved results as of the last refresh, in no order.
    pub fn saved_results(&self) -> impl Iterator<Item = &SavedResult> {
        self.directories.iter().flat_map(HashMap::values).filter_map(|file| file.saved.as_ref())
    }

    /// Whether a saved result is one of the [duplicates](super::CacheContent::delegated) that Multus causes.
    #[must_use]
    pub fn is_delegated(&self, saved: &SavedResult) -> bool {
        let has_same_interface =
            |other: &&SavedResult| other.id.container == saved.id.container && other.id.ifname == saved.id.ifname;
        saved.is_from_multus() && self.saved_results().filter(has_same_interface).count() > 1
    }
}

fn refresh_directory(path: &Path, files: &mut HashMap<OsString, File>, changes: &mut Changes) -> io::Result<()> {
    let entries: Vec<DirEntry> = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<io::Result<_>>()?,
    };

    let mut former_files = std::mem::replace(files, HashMap::with_capacity(entries.len()));
    for entry in entries {
        let name = entry.file_name();
        let mut file = former_files.remove(&name);
        match read_if_changed(&entry, file.as_ref()) {
            Ok(None) => {}
            Ok(Some(new_file)) => {
                changes.added.extend(new_file.saved.clone());
                changes.removed.extend(file.replace(new_file).and_then(|file| file.saved));
            }
            Err(error) if is_failed_read(&error) => changes.error = Some(Error::io("read", entry.path(), error)),
            Err(_) => changes.removed.extend(file.take().and_then(|file| file.saved)),
        }
        files.extend(file.map(|file| (name, file)));
    }
    changes.removed.extend(former_files.into_values().filter_map(|file| file.saved));
    Ok(())
}

fn read_if_changed(entry: &DirEntry, known: Option<&File>) -> io::Result<Option<File>> {
    let metadata = entry.metadata()?;
    let version = (metadata.ino(), metadata.len(), metadata.modified()?);
    if known.is_some_and(|file| file.version == version) {
        return Ok(None);
    }
    Ok(Some(File { version, saved: SavedResult::from_bytes(&fs::read(entry.path())?).ok() }))
}

#[cfg(test)]
mod tests {
    use model::AttachmentId;

    use super::*;

    #[test]
    fn each_change_is_reported_once() {
        let directory = tempfile::tempdir().unwrap();
        let cache = Cache::new(directory.path());
        let mut tracker = Tracker::new(cache.clone());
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
        assert_eq!(refresh(), (vec![one], vec![moved]));
        cache.remove(&two).unwrap();
        assert_eq!(refresh(), (vec![two], vec![]));
    }
}
