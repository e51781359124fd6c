//! Installs cnm's files for `cnm install`, and removes them for `cnm uninstall`. With the option `--root DIR`, both
//! commands work on the directory tree below `DIR` instead of `/`.
//!
//! cnm's plugins may have the same names as another project's, such as `bridge`. Such a plugin is backed up in the
//! subdirectory `replaced-by-cnm` before it is replaced, and `cnm uninstall` restores it.

mod backups;
pub(crate) mod binaries;
pub(crate) mod daemons;
pub(crate) mod hidden;
pub(crate) mod next_steps;
pub(crate) mod previous;
mod stored;
mod transaction;
pub(crate) mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_runtime::runtime::UNIQUE_PLUGIN;
use networks::repair::mark_endpoints::REPLACED;
use serde::{Deserialize, Serialize};
use system::file::{self, is_same_file};

use backups::{backup_path, find_foreign_files};
pub(crate) use transaction::Content;
use transaction::{Transaction, delete_staging, find_metadata, parent, remove_if_empty};

/// The path of the [`Manifest`] relative to the `share` directory.
const MANIFEST: &str = "cnm/installed.json";

/// A file to install, with its path.
pub(crate) enum Item {
    /// A CNI plugin, or a driver for podman. Another project's file at its path is backed up.
    Plugin(PathBuf, Content),
    /// A file such as the binary `cnm`. No other project uses its name, so an existing file is not backed up.
    Other(PathBuf, Content),
}

/// The files and directories that `cnm install` has created since the last `cnm uninstall`. Paths omit the `--root`
/// prefix.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Manifest {
    /// The paths of the installed CNI plugins and podman drivers.
    plugins: BTreeSet<PathBuf>,
    /// The targets of the symlinks that [`Installation::link_plugins`] has put in place of some `plugins`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    links: BTreeMap<PathBuf, PathBuf>,
    /// The installed files other than plugins and drivers.
    files: BTreeSet<PathBuf>,
    /// The directories that did not exist before the installation.
    #[serde(deserialize_with = "stored::read_directories")]
    directories: BTreeSet<PathBuf>,
    /// The systemd units that `cnm install` still has to enable.
    #[serde(rename = "pendingUnits", skip_serializing_if = "BTreeSet::is_empty")]
    pending_units: BTreeSet<String>,
}

/// cnm's installed files, on this host or below `--root`.
pub(crate) struct Installation {
    root: Option<PathBuf>,
    manifest_file: PathBuf,
    manifest: Manifest,
}

/// Returns the `share` directory next to `bin_dir`, like `/usr/local/share` for `/usr/local/bin`.
pub(crate) fn share_directory(bin_dir: &Path) -> PathBuf {
    bin_dir.with_file_name("share")
}

impl Installation {
    /// Reads the manifest for `bin_dir`. It is empty if nothing is installed.
    pub(crate) fn open(root: Option<&Path>, bin_dir: &Path) -> Result<Self, Error> {
        let root = root.map(|root| std::path::absolute(root).unwrap_or_else(|_| root.into()));
        let mut installation = Self { root, manifest_file: PathBuf::new(), manifest: Manifest::default() };
        installation.manifest_file = share_directory(&installation.locate(bin_dir)).join(MANIFEST);

        let path = &installation.manifest_file;
        match fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(manifest) => installation.manifest = manifest,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.raw_os_error().is_some() => return Err(Error::io("read", path, error)),
            Err(error) => {
                return Err(Error::io("read", path, error).with_details("delete it, and run `cnm install` again"));
            }
        }
        Ok(installation)
    }

    /// Returns the installation that has installed this `cnm` binary, if any.
    pub(crate) fn of_command(cnm: &Path) -> Result<Option<Self>, Error> {
        let installation = Self::open(None, parent(cnm))?;
        Ok(installation.find_file(cnm).is_some().then_some(installation))
    }

    /// Returns the path under which a file was installed. It may contain symlinks.
    pub(crate) fn find_file(&self, file: &Path) -> Option<&Path> {
        self.manifest.files.iter().map(PathBuf::as_path).find(|path| is_same_file(&self.locate(path), file))
    }

    /// Returns the existing directories in which a file of this name was installed, each once.
    pub(crate) fn directories_of(&self, name: &str) -> Vec<PathBuf> {
        let mut directories: Vec<PathBuf> = Vec::new();
        for path in self.manifest.plugins.iter().chain(&self.manifest.files).filter(|path| path.ends_with(name)) {
            let directory = self.locate(parent(path));
            if directory.is_dir() && !directories.iter().any(|other| is_same_file(other, &directory)) {
                directories.push(directory);
            }
        }
        directories
    }

    /// Returns the directories in which the CNI plugins were installed.
    pub(crate) fn plugin_directories(&self) -> Vec<PathBuf> {
        self.directories_of(UNIQUE_PLUGIN)
    }

    /// Returns the plugins in a directory that were neither deleted nor overwritten since their installation.
    pub(crate) fn remaining_plugins(&self, directory: &Path) -> Result<Vec<PathBuf>, Error> {
        let mut plugins = self.plugins();
        plugins.retain(|path| parent(path) == directory && path.symlink_metadata().is_ok());
        let foreign = self.find_foreign(&plugins)?;
        Ok(plugins.iter().filter(|path| !foreign.contains(path)).cloned().collect())
    }

    /// Returns the `paths` that hold neither a binary nor a symlink that cnm has installed.
    fn find_foreign<'a>(&self, paths: &'a [PathBuf]) -> Result<Vec<&'a PathBuf>, Error> {
        let mut foreign = find_foreign_files(paths)?;
        foreign.retain(|path| {
            let target = self.manifest.links.get(&self.without_root(path));
            !fs::read_link(path).is_ok_and(|actual| Some(&actual) == target)
        });
        Ok(foreign)
    }

    /// Replaces plugins with symlinks. `links` has each plugin's path, and its link's target.
    pub(crate) fn link_plugins(&mut self, links: &BTreeMap<PathBuf, PathBuf>) -> Result<(), Error> {
        self.manifest.links.extend(links.clone());
        Transaction::run(|transaction| {
            self.stage_manifest(transaction)?;
            links.iter().try_for_each(|(path, target)| transaction.stage(path, &Content::Symlink(target.clone())))
        })
    }

    /// Whether `cnm install` has installed anything.
    pub(crate) fn exists(&self) -> bool {
        !self.manifest.files.is_empty()
    }

    /// Makes a path absolute, and prefixes it with `--root` if that option is given.
    pub(crate) fn locate(&self, path: &Path) -> PathBuf {
        match &self.root {
            Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
            None => std::path::absolute(path).unwrap_or_else(|_| path.into()),
        }
    }

    /// Removes the `--root` prefix that [`Self::locate`] has added.
    pub(crate) fn without_root(&self, path: &Path) -> PathBuf {
        let relative = self.root.as_ref().and_then(|root| path.strip_prefix(root).ok());
        Path::new("/").join(relative.unwrap_or(path))
    }

    /// Lists a directory and its ancestors if they do not exist yet, so that [`Self::remove`] deletes them when they
    /// are empty.
    pub(crate) fn list_if_missing(&mut self, directory: &Path) {
        for missing in directory.ancestors().take_while(|directory| matches!(directory.try_exists(), Ok(false))) {
            self.manifest.directories.insert(self.without_root(missing));
        }
    }

    /// Returns the systemd units that still have to be enabled. The list is saved in `installed.json`, so that the next
    /// `cnm install` can finish an interrupted installation.
    pub(crate) const fn pending_units(&mut self) -> &mut BTreeSet<String> {
        &mut self.manifest.pending_units
    }

    /// Writes the installation's manifest to `installed.json`.
    pub(crate) fn save(&self) -> Result<(), Error> {
        Transaction::run(|transaction| self.stage_manifest(transaction))
    }

    fn stage_manifest(&self, transaction: &mut Transaction) -> Result<(), Error> {
        let manifest =
            serde_json::to_string_pretty(&self.manifest).map_err(|error| Error::internal(error.to_string()))?;
        transaction.stage(&self.manifest_file, &Content::Text(manifest + "\n"))
    }

    /// Installs the items in order. If one fails, the changes are rolled back. Returns the directories in which other
    /// projects' plugins were backed up.
    pub(crate) fn install(&mut self, items: &[Item]) -> Result<BTreeSet<PathBuf>, Error> {
        let mut plugins = Vec::new();
        self.list_if_missing(parent(&self.manifest_file.clone()));
        for item @ (Item::Plugin(path, _) | Item::Other(path, _)) in items {
            self.list_if_missing(parent(path));
            if let Item::Plugin(..) = item {
                self.manifest.plugins.insert(self.without_root(path));
                plugins.push(path.clone());
            } else {
                self.manifest.files.insert(self.without_root(path));
            }
        }

        let foreign = self.find_foreign(&plugins)?;
        Transaction::run(|transaction| {
            // Write the list of installed files first, so that `cnm uninstall` can clean up if this process is killed.
            self.stage_manifest(transaction)?;
            transaction.commit()?;

            foreign.iter().try_for_each(|path| backups::stage_backup(transaction, path))?;
            items.iter().try_for_each(|(Item::Plugin(path, content) | Item::Other(path, content))| {
                transaction.stage(path, content)
            })
        })?;

        // A killed installation may have left temporary files in the backup directories.
        for directory in self.backup_directories() {
            delete_staging(&directory).map_err(|error| Error::io("clean", &directory, error)).unwrap_or_else(warn);
        }
        Ok(foreign.into_iter().map(|path| parent(&backup_path(path)).to_owned()).collect())
    }

    /// Returns the paths at which plugins and drivers were installed.
    pub(crate) fn plugins(&self) -> Vec<PathBuf> {
        self.manifest.plugins.iter().map(|path| self.locate(path)).collect()
    }

    fn backup_directories(&self) -> BTreeSet<PathBuf> {
        self.plugins().iter().map(|path| parent(path).join(REPLACED)).collect()
    }

    /// Restores the other projects' plugins that `cnm install` has backed up, and returns their paths.
    pub(crate) fn restore_plugins(&self) -> Result<Vec<PathBuf>, Error> {
        let restored = backups::restore(&self.plugins())?;
        for directory in self.backup_directories() {
            delete_staging(&directory).map_err(|error| Error::io("clean", &directory, error))?;
            remove_if_empty(&directory)?;
        }
        Ok(restored)
    }

    /// Returns the files that are still in the backup directories (`replaced-by-cnm`) after [`Self::restore_plugins`].
    ///
    /// A backup is not restored if another installer has since overwritten cnm's plugin of that name.
    pub(crate) fn remaining_backups(&self) -> Vec<PathBuf> {
        let files = |directory: PathBuf| {
            file::file_names(&directory).unwrap_or_default().into_iter().map(move |name| directory.join(name))
        };
        self.backup_directories().into_iter().flat_map(files).collect()
    }

    /// Removes all installed files, restores the replaced plugins, and returns the restored paths. Can be repeated
    /// after a failure.
    pub(crate) fn remove(&self) -> Result<Vec<PathBuf>, Error> {
        let plugins = self.plugins();
        let foreign = self.find_foreign(&plugins)?;
        // Delete each installed plugin, except in two cases:
        // - Another installer has overwritten the plugin (`foreign`), so the file is not cnm's.
        // - The plugin has a backup, which `restore_plugins` renames over it. Deleting the plugin first would leave a
        //   moment without any plugin of that name, and a runtime may call the plugin at any time.
        let mut plugins_to_delete = Vec::new();
        for path in &plugins {
            if !foreign.contains(&path) && find_metadata(&backup_path(path))?.is_none() {
                plugins_to_delete.push(path);
            }
        }
        let restored = self.restore_plugins()?;
        plugins_to_delete.into_iter().try_for_each(|path| remove_file(path))?;

        let files: Vec<PathBuf> = self.manifest.files.iter().map(|path| self.locate(path)).collect();
        let directories: BTreeSet<&Path> =
            plugins.iter().chain(&files).chain([&self.manifest_file]).map(|path| parent(path)).collect();
        for directory in directories {
            delete_staging(directory).map_err(|error| Error::io("clean", directory, error))?;
        }

        // Delete the `cnm` binary and `installed.json` last, so that `cnm uninstall` can be repeated after a failure.
        // bash's completion script is also named `cnm`, so check the directory to tell it from the binary.
        let is_cnm_binary = |path: &&PathBuf| path.ends_with("cnm") && !parent(path).ends_with("completions");
        let (cnm_binaries, other_files): (Vec<_>, Vec<_>) = files.iter().partition(is_cnm_binary);
        other_files.into_iter().try_for_each(|path| remove_file(path))?;
        self.remove_directories()?;
        cnm_binaries.into_iter().chain([&self.manifest_file]).try_for_each(|path| remove_file(path))?;
        // Delete the directories that held `cnm` and `installed.json`, if they are empty.
        self.remove_directories().unwrap_or_else(warn);
        Ok(restored)
    }

    /// Deletes the directories that `cnm install` has created, if they are empty.
    fn remove_directories(&self) -> Result<(), Error> {
        // Iterate in reverse order, so that each directory is deleted before its parent.
        let directories = self.manifest.directories.iter().rev();
        directories.map(|path| self.locate(path)).try_for_each(|path| remove_if_empty(&path))
    }
}

fn remove_file(path: &Path) -> Result<(), Error> {
    file::remove(path).map_err(|error| Error::io("delete", path, error))
}

/// Prints an error that does not fail the command.
#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `unwrap_or_else`")]
pub(crate) fn warn(error: Error) {
    eprintln!("warning: {error}");
}
