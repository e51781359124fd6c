//! Reads and writes the agent's state files.
//!
//! A failed write does not stop the agent. The state directory may be full or read-only, or have a damaged file, which
//! is never replaced. The agent then writes the file to a fallback directory in `/run`, or else keeps the content only
//! in memory, and retries periodically. A successful retry deletes the fallback copy. So if both copies exist, the
//! fallback copy is the newer one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use system::file::{self, Access, Durability};
use system::log;

use super::StateDirectory;
use crate::cluster::stored::{StoredCatalog, StoredHost};
use crate::networks::Vni;
use crate::problem::Problem;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StateFile {
    Id,
    Hosts,
    Networks,
    /// The seeds that the agent has seen as cluster members at least once.
    Seeds,
    Lists,
    Underlay,
    /// This host's claim in one network, as a [`super::SavedClaim`].
    Claim(Vni),
}

/// Where a file's content is kept while it cannot be written to the state directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Location {
    Fallback,
    Memory,
}

impl StateFile {
    pub(super) fn path_in(self, directory: &Path) -> PathBuf {
        match self {
            Self::Id => directory.join("id"),
            Self::Hosts => directory.join("hosts.json"),
            Self::Networks => directory.join("networks.json"),
            Self::Seeds => directory.join("seeds.json"),
            Self::Lists => directory.join("lists.json"),
            Self::Underlay => directory.join("underlay.json"),
            Self::Claim(vni) => directory.join(format!("{vni}.json")),
        }
    }

    fn is_missing_in(self, directory: &Path) -> bool {
        fs::metadata(self.path_in(directory)).is_err_and(|error| is_missing(&error))
    }
}

impl StateDirectory {
    /// Writes the files that the state directory lacks after a failed write, or after the directory was deleted.
    pub(crate) fn retry(&mut self) {
        self.damaged.retain(|file, _| !file.is_missing_in(&self.path));
        // The agent never deletes the file `id`. If it is missing, the whole directory was deleted.
        if self.has_disappeared(StateFile::Id) {
            let mut files: Vec<StateFile> = self.claims.keys().map(|vni| StateFile::Claim(*vni)).collect();
            files.extend([StateFile::Hosts, StateFile::Networks, StateFile::Seeds, StateFile::Lists]);
            files.extend([StateFile::Underlay, StateFile::Id]);
            files.into_iter().for_each(|file| self.save(file));
        }

        for (file, location) in self.unsaved.clone() {
            // Do not recreate a file that `cnm network rm` has deleted. The missing file is the signal for the agent's
            // main loop to release the host subnets in that network.
            if matches!(file, StateFile::Claim(vni) if self.claims.contains_key(&vni) && self.is_removed(vni)) {
                continue;
            }
            // Try again to write the file to the state directory. If that fails, `save` writes a fallback copy and
            // stores the error. If both the copy and a stored error already exist, use `write_to` instead, which
            // does not rewrite the copy.
            if location == Location::Memory || self.write_error.is_none() {
                self.save(file);
            } else if self.write_to(&self.path, file).is_ok() {
                self.mark_saved(file);
            }
        }
    }

    /// Returns a problem if a file is damaged, or if the state cannot be saved.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let path = self.path.display();
        let fallback = self.fallback.display();
        let (msg, remedy) = if let Some(error) = self.damaged.values().next() {
            let remedy = format!(
                "move the file away, and the agent writes a new one. To restore a backup instead, stop the agent, and \
                 delete {fallback} first"
            );
            (format!("overlay-agent keeps a damaged file with saved state: {error}"), remedy)
        } else {
            let error = self.write_error.as_ref()?;
            let remedy = format!("make {path} a writable directory with free space");
            (format!("overlay-agent cannot save its state: {error}"), remedy)
        };
        let advice = format!(
            "{remedy}. Meanwhile, the agent saves its state in {fallback}, which is lost at a reboot, so this host's \
             subnets may then change"
        );
        Some(Problem::error(msg, advice))
    }

    /// Reads a state file. Returns `None` if the file is missing or damaged.
    ///
    /// A copy in the fallback directory takes precedence, and `retry` moves it to the state directory.
    pub(super) fn load<T: DeserializeOwned>(&mut self, file: StateFile) -> anyhow::Result<Option<T>> {
        let path = file.path_in(&self.path);
        let content = read(&path)?.and_then(|bytes| {
            let describe = |error| format!("{} is not valid: {error}", path.display());
            serde_json::from_slice(&bytes).map_err(|error| self.damaged.insert(file, describe(error))).ok()
        });

        if let Some(bytes) = read(&file.path_in(&self.fallback))?
            && let Ok(newer) = serde_json::from_slice(&bytes)
        {
            self.unsaved.insert(file, Location::Fallback);
            return Ok(Some(newer));
        }
        Ok(content)
    }

    /// Whether `cnm network rm` has removed a network.
    ///
    /// The result is false if the file with the host id is missing, too. In that case the whole state directory was
    /// lost, and the missing `VNI.json` means nothing.
    pub(super) fn is_removed(&self, vni: Vni) -> bool {
        self.has_disappeared(StateFile::Claim(vni)) && !self.has_disappeared(StateFile::Id)
    }

    /// Whether a state file has disappeared from the directory to which it was last written.
    fn has_disappeared(&self, file: StateFile) -> bool {
        let directory = match self.unsaved.get(&file) {
            None => &self.path,
            Some(Location::Fallback) => &self.fallback,
            Some(Location::Memory) => return false,
        };
        file.is_missing_in(directory)
    }

    /// Writes a file to the state directory. If that fails, writes the file to the fallback directory in `/run`, and
    /// adds it to `unsaved`, so that `retry` tries again later.
    pub(super) fn save(&mut self, file: StateFile) {
        let Err(error) = self.write_to(&self.path, file) else { return self.mark_saved(file) };
        self.write_error.get_or_insert(format!("{error:#}"));
        let location = if self.write_to(&self.fallback, file).is_ok() { Location::Fallback } else { Location::Memory };
        self.unsaved.insert(file, location);
    }

    /// Notes that the state directory has the current content of `file`.
    fn mark_saved(&mut self, file: StateFile) {
        // Delete the fallback copy, and then the fallback directory if it is empty. Ignore errors: usually there is no
        // copy, or the directory is not empty.
        let _ = fs::remove_file(file.path_in(&self.fallback)).and_then(|()| fs::remove_dir(&self.fallback));
        self.unsaved.remove(&file);
        if self.unsaved.is_empty() && self.write_error.take().is_some() {
            log::info(format!("overlay-agent can save its state in {} again", self.path.display()));
        }
    }

    /// Writes the current content of a state file to `directory`. For a claim that was released, deletes the file.
    pub(super) fn write_to(&self, directory: &Path, file: StateFile) -> anyhow::Result<()> {
        if directory == self.path
            && let Some(error) = self.damaged.get(&file)
        {
            bail!("{error}");
        }
        let path = file.path_in(directory);
        fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        match file {
            StateFile::Id => write(&path, &self.saved.id),
            StateFile::Hosts => write(&path, &Vec::from_iter(self.saved.hosts.iter().cloned().map(StoredHost::from))),
            StateFile::Networks => write(&path, &StoredCatalog::new(self.saved.catalog.clone())),
            StateFile::Seeds => write(&path, &self.saved.proven_seeds),
            StateFile::Lists => write(&path, &self.saved.list_edits),
            StateFile::Underlay => write(&path, &self.underlay),
            StateFile::Claim(vni) => match self.claims.get(&vni) {
                Some(claim) => write(&path, claim),
                // On a read-only file system, unlink(2) fails even for a missing file.
                None if file.is_missing_in(directory) => Ok(()),
                None => fs::remove_file(&path).with_context(|| format!("delete {}", path.display())),
            },
        }
    }
}

/// Returns the VNIs for which `directory` has a file `VNI.json`.
pub(super) fn list_claims(directory: &Path) -> anyhow::Result<BTreeSet<Vni>> {
    let names = match file::file_names(directory) {
        Err(error) if is_missing(&error) => Vec::new(),
        names => names.with_context(|| format!("cannot read {}", directory.display()))?,
    };
    Ok(names.iter().filter_map(|name| name.strip_suffix(".json")?.parse().ok()).collect())
}

/// Reads a file. Returns `None` if it does not exist.
fn read(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => bail!("cannot read {}: {error}; if the file stays unreadable, delete it", path.display()),
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Replaces a file atomically, so that it is complete even after a power failure.
fn write(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string(value)? + "\n";
    file::replace(path, &path.with_extension("new"), text.as_bytes(), Access::Public, Durability::Synced)
        .with_context(|| format!("write {}", path.display()))
}
