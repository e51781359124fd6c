//! Small files about running containers, which plugins and commands must find wherever they run.
//!
//! The files are in `/run`. If that is full, read-only or not the host's, they are in a directory on the disk.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::{Access, Durability, create_directory, file_names, remove};
use crate::lock::HOST_LOCK;
use crate::user_namespace::run_path;

/// A directory in `/run`, and its substitute.
#[derive(Debug, Clone, Copy)]
pub struct RunFiles {
    /// The directory in `/run`.
    pub preferred: &'static str,
    /// The directory on the disk.
    pub fallback: &'static str,
}

impl RunFiles {
    fn directories(self) -> [PathBuf; 2] {
        [run_path(self.preferred), self.fallback.into()]
    }

    /// Writes a file in place, so a reader may see only a part of it.
    pub fn write(self, name: &str, content: &[u8]) -> io::Result<()> {
        let [preferred, fallback] = self.directories();
        if has_host_run() && write_or_remove(&preferred, name, content).is_ok() {
            return Ok(());
        }
        write_or_remove(&fallback, name, content)
    }

    /// Reads a file. `None` if neither directory has it.
    pub fn read(self, name: &str) -> io::Result<Option<Vec<u8>>> {
        for directory in self.directories() {
            match fs::read(directory.join(name)) {
                Err(error) if is_absent(&error) => {}
                content => return content.map(Some),
            }
        }
        Ok(None)
    }

    /// Deletes the files from both directories, except from a read-only one.
    pub fn remove(self, names: &[String]) -> io::Result<()> {
        for directory in self.directories() {
            for name in names {
                match remove(&directory.join(name)) {
                    Err(error) if is_absent(&error) || error.kind() == ErrorKind::ReadOnlyFilesystem => {}
                    removed => removed?,
                }
            }
        }
        Ok(())
    }

    /// Returns the names of the files in both directories.
    pub fn names(self) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for directory in self.directories() {
            match file_names(&directory) {
                Err(error) if is_absent(&error) => {}
                listed => names.extend(listed?),
            }
        }
        Ok(names)
    }
}

/// Whether `error` means that this process can never have written the file. For example, the plugins of a rootless
/// runtime cannot read root's directories.
#[must_use]
pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::NotADirectory)
}

/// Whether this process is known to see the host's `/run`.
///
/// cnm's Kubernetes pod has a private `/run`, into which the host's lock file `/run/cnm.lock` is mounted. So if `/run`
/// and the lock file are on different file systems, `/run` is not the host's.
#[must_use]
pub fn has_host_run() -> bool {
    match fs::metadata(HOST_LOCK) {
        Ok(lock) => fs::metadata("/run").is_ok_and(|run| run.dev() == lock.dev()),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

fn write_or_remove(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let path = directory.join(name);
    let write = || File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?.write_all(content);
    let mut written = write();
    if written.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        written = create_directory(directory, Access::Private, Durability::Volatile).and_then(|()| write());
    }
    // Ignore a failed clean-up: the write error is more useful.
    written.inspect_err(|_| drop(remove(&path)))
}
