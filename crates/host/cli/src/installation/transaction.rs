//! Writes the files of `cnm install` as one transaction: if one file fails, all replaced files are restored.
//!
//! All new files are first written to a staging directory next to their destinations, and then renamed. A runtime that
//! starts a plugin meanwhile gets the old or the new binary, and never the error "text file busy".

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cni_protocol::Error;
use system::file;

/// The staging subdirectory. It holds the new files, and the old files for a rollback.
const STAGING: &str = ".cnm-install";
/// The errors that mean that a hard link is impossible. A file system without hard links returns EPERM or EOPNOTSUPP.
const CANNOT_LINK: [ErrorKind; 4] =
    [ErrorKind::CrossesDevices, ErrorKind::PermissionDenied, ErrorKind::TooManyLinks, ErrorKind::Unsupported];

/// The content of a file to install.
pub(crate) enum Content {
    /// A copy of the binary at the given path.
    Binary(PathBuf),
    /// A copy of the binary at the given path. If the binary is installed under several names on one file system, the
    /// names are hard links to one copy.
    SharedBinary(PathBuf),
    /// A text file with this content.
    Text(String),
    /// A hard link to the file at the given path, or else a copy.
    Link(PathBuf),
    /// A symlink to the given path.
    Symlink(PathBuf),
}

/// A file that was written to the temporary path `new`, and waits to be renamed to its destination `path`.
struct Staged {
    path: PathBuf,
    new: PathBuf,
    /// The replaced file, kept for a rollback. `None` if `path` did not exist.
    old: Option<PathBuf>,
}

/// Installs a group of files: either all of them, or none.
pub(super) struct Transaction {
    /// The modification time that all written files get.
    ///
    /// A plugin can call its IPAM plugin in-process instead of executing it, if both are copies of the same binary. It
    /// recognises such copies by their equal size and modification time, so all copies must get the same time.
    time: SystemTime,
    staged: Vec<Staged>,
    /// How many of the `staged` files have been renamed to their destinations.
    committed: usize,
    /// The destination directories in which the temporary subdirectory `.cnm-install` was created.
    directories: BTreeSet<PathBuf>,
    /// The directories that this transaction has created, parents first. A rollback deletes them.
    created_directories: Vec<PathBuf>,
    /// Maps the source path of each [`Content::SharedBinary`] to its latest copy, to which further names are
    /// hard-linked.
    shared_copies: BTreeMap<PathBuf, PathBuf>,
}

impl Transaction {
    /// Runs a transaction. The closure `stage_files` passes each file to [`Self::stage`], and this function then
    /// renames the files to their destinations. After a failure, it restores all files and directories.
    pub(super) fn run(stage_files: impl FnOnce(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        let mut transaction = Self {
            time: SystemTime::now(),
            staged: Vec::new(),
            committed: 0,
            directories: BTreeSet::new(),
            created_directories: Vec::new(),
            shared_copies: BTreeMap::new(),
        };
        let Err(error) = stage_files(&mut transaction).and_then(|()| transaction.commit()) else {
            transaction.delete_staging().unwrap_or_else(|error| eprintln!("warning: {error}"));
            return Ok(());
        };

        Err(error.with_details(match transaction.roll_back() {
            Ok(()) => "nothing was changed".to_owned(),
            Err(second) => format!("the rollback failed, too: {second}; run the command again to install all files"),
        }))
    }

    /// Writes a file to the staging directory, and creates missing parent directories. `path` itself is not changed
    /// yet.
    pub(super) fn stage(&mut self, path: &Path, content: &Content) -> Result<(), Error> {
        self.try_stage(path, content).map_err(|error| match content {
            Content::Binary(source) | Content::SharedBinary(source) if !source.exists() => {
                Error::io("read", source, error)
            }
            _ => Error::io("install", path, error),
        })
    }

    /// Writes the new file to `.cnm-install/new-NAME` in the directory of `path`. If `path` exists, keeps the old file
    /// as `.cnm-install/old-NAME`.
    fn try_stage(&mut self, path: &Path, content: &Content) -> io::Result<()> {
        let directory = parent(path);
        if self.directories.insert(directory.to_owned()) {
            self.create_directory(directory)?;
            delete_staging(directory)?;
            fs::create_dir(directory.join(STAGING))?;
        }
        let temporary = |prefix: &str| {
            directory.join(STAGING).join(format!("{prefix}-{}", path.file_name().unwrap_or_default().display()))
        };

        let new = temporary("new");
        let old = temporary("old");
        match content {
            Content::Binary(source) => self.copy_binary(source, &new),
            Content::SharedBinary(source) => self.share_binary(source, &new),
            Content::Text(text) => self.write(&new, 0o644, |file| file.write_all(text.as_bytes())),
            Content::Link(original) => link_or_copy(original, &new),
            Content::Symlink(target) => symlink(target, &new),
        }?;
        let old = match link_or_copy(path, &old) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            linked => linked.map(|()| Some(old))?,
        };
        self.staged.push(Staged { path: path.to_owned(), new, old });
        Ok(())
    }

    fn copy_binary(&self, source: &Path, path: &Path) -> io::Result<()> {
        self.write(path, 0o755, |file| io::copy(&mut File::open(source)?, file).map(drop))
    }

    /// Creates `path` as a hard link to an already staged copy of `source`. Copies `source` if that is not possible.
    fn share_binary(&mut self, source: &Path, path: &Path) -> io::Result<()> {
        if let Some(copy) = self.shared_copies.get(source) {
            match fs::hard_link(copy, path) {
                Err(error) if CANNOT_LINK.contains(&error.kind()) => {}
                linked => return linked,
            }
        }

        self.shared_copies.insert(source.to_owned(), path.to_owned());
        self.copy_binary(source, path)
    }

    fn write(&self, path: &Path, mode: u32, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let mut file = File::create_new(path)?;
        fill(&mut file)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.set_modified(self.time)?;
        file.sync_all()
    }

    /// Creates a directory and its parents. All users can read them, whatever the umask is.
    fn create_directory(&mut self, directory: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = directory.ancestors().take_while(|directory| !directory.exists()).collect();
        for directory in missing.into_iter().rev() {
            fs::create_dir(directory)?;
            self.created_directories.push(directory.to_owned());
            fs::set_permissions(directory, Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    /// Renames the staged files to their destinations, in the order in which they were staged.
    ///
    /// [`Self::run`] calls this at the end. Call it earlier if some files must be in place before the others are
    /// staged. A rollback restores those files, too.
    pub(super) fn commit(&mut self) -> Result<(), Error> {
        while let Some(Staged { path, new, .. }) = self.staged.get(self.committed) {
            fs::rename(new, path).map_err(|error| Error::io("install", path, error))?;
            self.committed += 1;
        }
        Ok(())
    }

    fn roll_back(&self) -> Result<(), Error> {
        for Staged { path, old, .. } in self.staged[..self.committed].iter().rev() {
            let restored = old.as_ref().map_or_else(|| file::remove(path), |old| fs::rename(old, path));
            restored.map_err(|error| Error::io("restore", path, error))?;
        }
        self.delete_staging()?;
        self.created_directories.iter().rev().try_for_each(|directory| remove_if_empty(directory))
    }

    fn delete_staging(&self) -> Result<(), Error> {
        self.directories.iter().try_for_each(|directory| {
            delete_staging(directory).map_err(|error| Error::io("delete", directory.join(STAGING), error))
        })
    }
}

/// Creates `path` as a hard link to the file or symlink `original`. On a file system without hard links, creates a copy
/// with the same owner, permissions and modification time.
fn link_or_copy(original: &Path, path: &Path) -> io::Result<()> {
    match fs::hard_link(original, path) {
        Err(error) if CANNOT_LINK.contains(&error.kind()) => {}
        linked => return linked,
    }

    let metadata = original.symlink_metadata()?;
    if metadata.is_symlink() {
        return symlink(fs::read_link(original)?, path);
    }
    let mut copy = File::create_new(path)?;
    io::copy(&mut File::open(original)?, &mut copy)?;
    let created = copy.metadata()?;
    if (created.uid(), created.gid()) != (metadata.uid(), metadata.gid()) {
        fchown(&copy, Some(metadata.uid()), Some(metadata.gid()))?;
    }
    copy.set_permissions(metadata.permissions())?;
    copy.set_modified(metadata.modified()?)?;
    copy.sync_all()
}

/// Returns the metadata of a file or symlink, or `None` if it does not exist.
pub(super) fn find_metadata(path: &Path) -> Result<Option<Metadata>, Error> {
    match path.symlink_metadata() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        metadata => metadata.map(Some).map_err(|error| Error::io("read", path, error)),
    }
}

/// Whether `path` is a hard link of the file with the metadata `file`. Symbolic links are not followed.
pub(super) fn is_link_of(file: &Metadata, path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|other| (other.dev(), other.ino()) == (file.dev(), file.ino()))
}

/// Deletes the temporary files in a directory, including any that a killed installation has left.
pub(super) fn delete_staging(directory: &Path) -> io::Result<()> {
    let staging = directory.join(STAGING);
    if staging.exists() { fs::remove_dir_all(staging) } else { Ok(()) }
}

/// Deletes a directory, unless it has files or is a mount point.
pub(super) fn remove_if_empty(directory: &Path) -> Result<(), Error> {
    // These errors mean that there is no empty directory to delete. A mount point gives `ResourceBusy`.
    const KEPT: [ErrorKind; 4] =
        [ErrorKind::NotFound, ErrorKind::DirectoryNotEmpty, ErrorKind::ResourceBusy, ErrorKind::NotADirectory];
    match fs::remove_dir(directory) {
        Err(error) if !KEPT.contains(&error.kind()) => Err(Error::io("delete", directory, error)),
        _ => Ok(()),
    }
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}
