//! Replaces, deletes and lists files.

pub mod run_files;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use model::errno::is_temporary;
use nix::sys::statvfs::statvfs;
use nix::unistd::geteuid;

use crate::user_namespace::is_in_user_namespace;

/// Whether a file's content is unknown after this error. It is known that there is nothing to read if the path does not
/// lead to a file, or if the file is not meant for this user.
#[must_use]
pub fn is_failed_read(error: &io::Error) -> bool {
    if error.kind() == ErrorKind::PermissionDenied {
        return geteuid().is_root() && !is_in_user_namespace();
    }
    is_temporary(error)
}

/// Who may read a new file. The same access applies to any parent directories that are created with the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Only the file's owner can read it.
    Private,
    /// All users can read the file, unless the umask forbids that.
    Public,
}

/// Whether a new file must survive a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The file may be missing or empty after a power failure. This suffices for files that describe running
    /// containers, which do not survive the failure either.
    Volatile,
    /// The file and its name are on the disk when [`replace`] returns.
    Synced,
}

/// Creates or replaces a file atomically, so that readers never see a part of it. Creates missing directories.
///
/// The content is written to `temporary` first, which must be on the same file system. No other process may use that
/// path at the same time.
///
/// # Errors
/// If the file cannot be written. An existing file is then unchanged, with one exception: [`Durability::Synced`] syncs
/// the directory after the file has been replaced, and that step can fail, too.
pub fn replace(
    path: &Path,
    temporary: &Path,
    content: &[u8],
    access: Access,
    durability: Durability,
) -> io::Result<()> {
    let write_then_rename = || {
        let mode = if access == Access::Private { 0o600 } else { 0o666 };
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(temporary)?;
        file.write_all(content)?;
        if durability == Durability::Volatile {
            return fs::rename(temporary, path);
        }

        file.sync_all()?;
        fs::rename(temporary, path)?;
        File::open(parent(path))?.sync_all()
    };

    let mut written = write_then_rename();
    if written.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        written = create_directory(parent(path), access, durability).and_then(|()| write_then_rename());
    }

    // Ignore a failed clean-up: the write error is more useful.
    written.inspect_err(|_| drop(fs::remove_file(temporary)))
}

/// Like a synced [`replace`], for another program's file, which keeps its owner and mode.
pub fn rewrite(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    let existing = fs::metadata(path)?;
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(temporary)?;
    std::os::unix::fs::fchown(&file, Some(existing.uid()), Some(existing.gid()))
        .and_then(|()| file.set_permissions(existing.permissions()))
        .inspect_err(|_| drop(fs::remove_file(temporary)))?;
    replace(path, temporary, content, Access::Private, Durability::Synced)
}

/// Overwrites a file in place with shorter content, which needs no free disk space. A reader may see a mixture of old
/// and new lines, so use it only if [`replace`] finds the disk full.
///
/// # Errors
/// If the file does not exist, or is shorter than the content.
pub fn shrink(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    let length = usize::try_from(file.metadata()?.len()).unwrap_or_default();
    if length < content.len() {
        return Err(ErrorKind::StorageFull.into());
    }

    // Pad with newlines, so that no fragment of an old line remains if this process is killed before the truncation.
    let mut padded = content.to_vec();
    padded.resize(length, b'\n');
    file.write_all(&padded)?;
    file.set_len(content.len() as u64)
}

/// Creates a directory and its parents.
pub fn create_directory(path: &Path, access: Access, durability: Durability) -> io::Result<()> {
    let mode = if access == Access::Private { 0o700 } else { 0o777 };
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    if durability == Durability::Synced {
        path.ancestors().try_for_each(|directory| File::open(parent(directory))?.sync_all())?;
    }
    Ok(())
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Deletes a file. It is no error if the file does not exist.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(()),
        removed => removed,
    }
}

/// Whether two paths lead to the same file.
#[must_use]
pub fn is_same_file(first: &Path, second: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    identity(first).is_some_and(|first| Some(first) == identity(second))
}

/// Returns a file's size and modification time (seconds, nanoseconds). Comparing these values shows cheaply whether two
/// files are copies of the same cnm binary.
///
/// This works because `cnm install` gives all copies of the binary the same modification time. If another program
/// overwrites one of the copies, that file's time changes, and the file stops matching the others.
#[must_use]
pub fn copy_identity(file: &fs::Metadata) -> (u64, i64, i64) {
    (file.size(), file.mtime(), file.mtime_nsec())
}

/// Returns the names of all files in a directory, sorted. Empty if the directory does not exist. Names that are not
/// UTF-8 are skipped.
pub fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().into_string());
    }
    names.sort();
    Ok(names)
}

/// Fails with `ENOSPC` if the file system of a path is full. The path need not exist yet.
pub fn check_free_space(path: &Path) -> io::Result<()> {
    const PLENTY: u64 = 256;
    let Some((directory, space)) = path.ancestors().find_map(|path| Some((path, statvfs(path).ok()?))) else {
        return Ok(());
    };
    if space.blocks_available() > PLENTY && space.files_available() > PLENTY {
        return Ok(());
    }

    // File systems keep reserves, of which root may use some, so only a write gives certainty.
    let file = File::options().write(true).custom_flags(nix::libc::O_TMPFILE).open(directory);
    match file.and_then(|mut file| file.write_all(&[0; 4096])) {
        Err(error) if error.kind() == ErrorKind::StorageFull => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_creates_the_directory_and_leaves_no_temporary_file() {
        let root = tempfile::tempdir().unwrap();
        let (path, temporary) = (root.path().join("a/b/file"), root.path().join("a/new"));
        for (content, durability) in [("first, longer", Durability::Synced), ("second", Durability::Volatile)] {
            replace(&path, &temporary, content.as_bytes(), Access::Private, durability).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
        assert_eq!(file_names(&root.path().join("a")).unwrap(), ["b"]);
        assert_eq!([&*path, parent(&path)].map(|path| path.metadata().unwrap().mode() & 0o777), [0o600, 0o700]);
    }

    #[test]
    fn a_failed_replace_leaves_no_temporary_file() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("directory");
        fs::create_dir(&path).unwrap();
        replace(&path, &root.path().join("new"), b"x", Access::Public, Durability::Synced).unwrap_err();
        assert_eq!(file_names(root.path()).unwrap(), ["directory"]);
    }
}
