//! The files of `cnm install`: writes them, keeps the plugins that they replace, and records all for `cnm uninstall`.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cni::{Code, Error};
use networks::repair::adopt::REPLACED;
use serde::{Deserialize, Serialize};
use system::file::{self, Access, Durability};
use system::programs::is_own_binary;

/// The file with the [`Record`], below `share`.
const RECORD: &str = "cnm/installed.json";
/// The name of a file while it is written.
const NEW_FILE: &str = ".cnm-new";

/// Something to install.
pub(crate) enum Item<'a> {
    /// A binary under several names, which plugins of other projects may have, too.
    Plugins { source: PathBuf, directory: &'a Path, names: &'a [&'a str] },
    /// A binary with a name that only cnm uses.
    Binary { source: PathBuf, path: PathBuf },
    /// A text file.
    Text { path: PathBuf, text: String },
}

/// What all installations since the last `cnm uninstall` have created. The paths are without `--root`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The files of [`Item::Plugins`].
    plugins: BTreeSet<PathBuf>,
    /// All other files.
    files: BTreeSet<PathBuf>,
    /// The directories that did not exist.
    directories: BTreeSet<PathBuf>,
}

/// The installed files of a host, or those below `--root`.
pub(crate) struct Installation {
    root: Option<PathBuf>,
    record_file: PathBuf,
    record: Record,
}

/// The directory `share` that belongs to a directory of commands.
pub(crate) fn share_directory(bin_dir: &Path) -> PathBuf {
    bin_dir.with_file_name("share")
}

impl Installation {
    /// Reads the record that belongs to `bin_dir`. It is empty if nothing is installed.
    pub(crate) fn open(root: Option<&Path>, bin_dir: &Path) -> Result<Self, Error> {
        let root = root.map(|root| std::path::absolute(root).unwrap_or_else(|_| root.into()));
        let mut installation = Self { root, record_file: PathBuf::new(), record: Record::default() };
        installation.record_file = share_directory(&installation.locate(bin_dir)).join(RECORD);

        let path = &installation.record_file;
        match fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(record) => installation.record = record,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                return Err(failed("read", path, &error).with_details("delete it, and run `cnm install` again"));
            }
        }
        Ok(installation)
    }

    /// Whether `cnm install` has installed anything.
    pub(crate) fn exists(&self) -> bool {
        !self.record.files.is_empty()
    }

    /// The absolute path that a path has below `--root`.
    pub(crate) fn locate(&self, path: &Path) -> PathBuf {
        match &self.root {
            Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
            None => std::path::absolute(path).unwrap_or_else(|_| path.into()),
        }
    }

    /// The inverse of [`Self::locate`].
    fn without_root(&self, path: &Path) -> PathBuf {
        let relative = self.root.as_ref().and_then(|root| path.strip_prefix(root).ok());
        Path::new("/").join(relative.unwrap_or(path))
    }

    /// The directories with plugins and drivers.
    pub(crate) fn plugin_directories(&self) -> BTreeSet<PathBuf> {
        self.record.plugins.iter().map(|path| self.locate(parent(path))).collect()
    }

    /// Records a directory and its parents, as far as they do not exist. [`Self::remove`] deletes them if they are
    /// empty.
    pub(crate) fn record_missing(&mut self, directory: &Path) {
        for missing in directory.ancestors().take_while(|directory| !directory.exists()) {
            self.record.directories.insert(self.without_root(missing));
        }
    }

    /// Installs the items in their order. Returns the directories to which it has moved plugins of other projects.
    pub(crate) fn install(&mut self, items: &[Item<'_>]) -> Result<BTreeSet<PathBuf>, Error> {
        let (mut plugins, mut files) = (Vec::new(), vec![self.record_file.clone()]);
        for item in items {
            match item {
                Item::Plugins { directory, names, .. } => plugins.extend(names.iter().map(|name| directory.join(name))),
                Item::Binary { path, .. } | Item::Text { path, .. } => files.push(path.clone()),
            }
        }

        // The record comes first, so that an interrupted installation can be removed.
        plugins.iter().chain(&files).for_each(|path| self.record_missing(parent(path)));
        self.record.plugins.extend(plugins.iter().map(|path| self.without_root(path)).collect::<Vec<_>>());
        self.record.files.extend(files[1..].iter().map(|path| self.without_root(path)).collect::<Vec<_>>());
        let record = serde_json::to_string_pretty(&self.record).map_err(|error| Error::internal(error.to_string()))?;
        write_text(&self.record_file, &(record + "\n"))?;

        let mut kept = BTreeSet::new();
        for path in foreign_files(&plugins)? {
            let backup = backup_path(path);
            create_directory(parent(&backup))
                .and_then(|()| link_atomically(path, &backup))
                .map_err(|error| failed("keep", path, &error))?;
            kept.insert(parent(&backup).to_owned());
        }

        for item in items {
            match item {
                Item::Plugins { source, directory, names } => {
                    copy_binary(source, directory, names.iter().map(|name| directory.join(name)))?;
                }
                Item::Binary { source, path } => copy_binary(source, parent(path), [path.clone()])?,
                Item::Text { path, text } => write_text(path, text)?,
            }
        }
        Ok(kept)
    }

    /// Removes all files, and restores the replaced plugins. Returns the paths of those.
    pub(crate) fn remove(&self) -> Result<Vec<PathBuf>, Error> {
        let plugins: Vec<PathBuf> = self.record.plugins.iter().map(|path| self.locate(path)).collect();
        // Another installer may have replaced a plugin of cnm. Then its file is newer than the backup.
        let foreign = foreign_files(&plugins)?;
        let mut restored = Vec::new();
        for path in &plugins {
            let backup = backup_path(path);
            if foreign.contains(&path) {
                remove_file(&backup)?;
            } else if backup.symlink_metadata().is_ok() {
                fs::rename(&backup, path).map_err(|error| failed("restore", path, &error))?;
                restored.push(path.clone());
            } else {
                remove_file(path)?;
            }
        }

        // The command itself comes last, so that it can be run again after a failure.
        let (commands, others): (Vec<_>, Vec<_>) = self.record.files.iter().partition(|path| path.ends_with("cnm"));
        others.into_iter().chain(commands).try_for_each(|path| remove_file(&self.locate(path)))?;
        remove_file(&self.record_file)?;

        // In reverse order, a directory comes before its parent.
        let backups = self.plugin_directories().into_iter().map(|directory| directory.join(REPLACED));
        for directory in backups.chain(self.record.directories.iter().rev().map(|path| self.locate(path))) {
            // Ignore errors: it may have files of others.
            let _ = fs::remove_dir(directory);
        }
        Ok(restored)
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn backup_path(plugin: &Path) -> PathBuf {
    parent(plugin).join(REPLACED).join(plugin.file_name().unwrap_or_default())
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> Error {
    Error::new(Code::Io, format!("cannot {verb} {}: {error}", path.display()))
}

fn remove_file(path: &Path) -> Result<(), Error> {
    file::remove(path).map_err(|error| failed("delete", path, &error))
}

/// Those of the paths at which there is something else than a binary of cnm, also a symbolic link.
fn foreign_files(paths: &[PathBuf]) -> Result<Vec<&PathBuf>, Error> {
    let mut is_own_inode = HashMap::new();
    let mut foreign = Vec::new();
    for path in paths {
        let Ok(metadata) = path.symlink_metadata() else { continue };
        let inode = (metadata.dev(), metadata.ino());
        if metadata.is_file() && !is_own_inode.contains_key(&inode) {
            is_own_inode.insert(inode, is_own_binary(path).map_err(|error| failed("read", path, &error))?);
        }
        if is_own_inode.get(&inode) != Some(&true) {
            foreign.push(path);
        }
    }
    Ok(foreign)
}

/// Creates a directory and its parents. All users can read them, whatever the umask is.
fn create_directory(directory: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = directory.ancestors().take_while(|directory| !directory.exists()).collect();
    fs::create_dir_all(directory)?;
    missing.into_iter().try_for_each(|directory| fs::set_permissions(directory, Permissions::from_mode(0o755)))
}

fn write_text(path: &Path, text: &str) -> Result<(), Error> {
    let temporary = path.with_file_name(NEW_FILE);
    create_directory(parent(path))
        .and_then(|()| file::remove(&temporary))
        .and_then(|()| file::replace(path, &temporary, text.as_bytes(), Access::Public, Durability::Synced))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o644)))
        .map_err(|error| failed("install", path, &error))
}

/// Copies a binary to several paths in a directory, as hard links.
fn copy_binary(source: &Path, directory: &Path, paths: impl IntoIterator<Item = PathBuf>) -> Result<(), Error> {
    let copy = directory.join(NEW_FILE);
    let install = || {
        create_directory(directory)?;
        // A killed process may have left a link to an installed binary, which must not be written to.
        file::remove(&copy)?;
        fs::copy(source, &copy)?;
        fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
        File::open(&copy)?.sync_all()?;

        paths.into_iter().try_for_each(|path| link_atomically(&copy, &path))
    };
    install().and(file::remove(&copy)).map_err(|error| failed("install", directory, &error))
}

/// Makes `path` a hard link to `original`.
///
/// An existing file is replaced by a rename. So a runtime that starts a plugin gets the old or the new file, and never
/// the error "text file busy".
fn link_atomically(original: &Path, path: &Path) -> io::Result<()> {
    let link = path.with_file_name(".cnm-link");
    file::remove(&link)?;
    fs::hard_link(original, &link)?;
    // The rename does nothing if both are links to the same file.
    fs::rename(&link, path).and(file::remove(&link))
}
