//! The file operations of the plugin `host-local`. The operations form a trait, so that tests can make each of them
//! fail.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::{AT_FDCWD, OFlag};
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::{TimeSpec, TimeValLike};

use crate::boot::nanoseconds;

/// The limit for reading the file of a reserved address, in bytes. Such a file holds a container id and an interface
/// name. Even the longest id fits, because the kernel limits the size of the environment variable `CNI_CONTAINERID`.
const MAX_CONTENT: u64 = 256 * 1024;

/// The result of stat(2) for a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stat {
    pub(crate) device: u64,
    pub(crate) inode: u64,
    /// The modification time, in nanoseconds since 1970.
    pub(crate) modified: i64,
    /// The number of hard links. It is 0 if the file was deleted while it was open.
    pub(crate) links: u64,
}

impl From<fs::Metadata> for Stat {
    fn from(data: fs::Metadata) -> Self {
        let modified = nanoseconds(data.mtime(), data.mtime_nsec());
        Self { device: data.dev(), inode: data.ino(), modified, links: data.nlink() }
    }
}

/// The system calls on files. The default methods make the real calls.
pub(crate) trait FileSystem {
    /// Opens the network's lock file, and creates it if it is missing.
    fn open_lock(&self, path: &Path) -> io::Result<File> {
        // Open the file read-only and with the mode 0750, like the reference plugin. `OpenOptions::create` works only
        // with write access, so pass `O_CREAT` through `custom_flags`.
        OpenOptions::new().read(true).mode(0o750).custom_flags(OFlag::O_CREAT.bits()).open(path)
    }

    /// Takes the lock with flock(2). Gives up after 30 seconds.
    fn lock(&self, file: &File) -> io::Result<()> {
        system::lock::lock_file(file)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(path)
    }

    /// Returns inode and modification time of a path.
    fn stat(&self, path: &Path) -> io::Result<Stat> {
        fs::metadata(path).map(Stat::from)
    }

    /// Returns inode and modification time of an open file.
    fn stat_file(&self, file: &File) -> io::Result<Stat> {
        file.metadata().map(Stat::from)
    }

    /// Sets the modification time, in nanoseconds since 1970.
    fn set_modified(&self, path: &Path, modified: i64) -> io::Result<()> {
        let time = TimeSpec::nanoseconds(modified);
        Ok(utimensat(AT_FDCWD, path, &TimeSpec::UTIME_OMIT, &time, UtimensatFlags::FollowSymlink)?)
    }

    fn open(&self, path: &Path) -> io::Result<File> {
        // `O_NONBLOCK`: if the path is a FIFO, open(2) must not wait for its writer.
        OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)
    }

    /// Opens an existing file for reading and writing, without truncating it.
    fn open_to_update(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)
    }

    /// Opens an existing file for appending.
    fn open_to_append(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().append(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)
    }

    /// Waits until a file or directory is on the disk.
    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    /// Creates an empty file, or empties an existing one.
    fn create(&self, path: &Path) -> io::Result<File> {
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
    }

    /// Returns the content of a newly opened file. If the file is smaller than 1 KiB, this needs only one read(2) call.
    fn read(&self, mut file: &File) -> io::Result<Vec<u8>> {
        let mut buffer = [0; 1024];
        let length = file.read(&mut buffer)?;
        let mut content = buffer[..length].to_vec();
        if length == buffer.len() {
            file.take(MAX_CONTENT).read_to_end(&mut content)?;
        }
        Ok(content)
    }

    /// Writes to a new file, or appends to a file.
    fn write(&self, mut file: &File, content: &[u8]) -> io::Result<()> {
        file.write_all(content)
    }

    /// Fills `buffer` with the bytes at `offset`. Fails if the file is too short.
    fn read_at(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        file.read_exact_at(buffer, offset)
    }

    /// Overwrites a part of a file.
    fn write_at(&self, file: &File, content: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(content, offset)
    }

    /// Renames a file, and replaces an existing file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    /// Calls `each` with the name of every entry in a directory. Skips names that are not valid UTF-8.
    fn list(&self, directory: &Path, each: &mut dyn FnMut(&str)) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            if let Some(name) = entry?.file_name().to_str() {
                each(name);
            }
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HostFiles;

impl FileSystem for HostFiles {}

/// Returns the `outcome` of an operation on a file, or `None` if that file does not exist.
pub(crate) fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}
