//! The files in which the agent saves what must survive a restart.
//!
//! | file | content |
//! |---|---|
//! | `id` | the host's random id |
//! | `VNI.json` | this host's parts of a network's subnets. ADD reads it when the agent does not run; `cnm network rm` deletes it. |
//! | `hosts.json` | the other hosts |

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use agent_protocol::HostParts;
use anyhow::Context;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::cluster::{Cluster, KnownHost, Memory, OwnClaim};
use crate::networks::Vni;

/// The folder with the files.
#[derive(Debug)]
pub struct StateFolder {
    path: PathBuf,
    /// What the files of the networks contain.
    saved: BTreeMap<Vni, SavedClaim>,
    /// What `hosts.json` contains.
    hosts: Vec<KnownHost>,
}

/// The content of `VNI.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SavedClaim {
    own: OwnClaim,
    /// What the agent answers to ADD. `None` until the host has a part.
    host_parts: Option<HostParts>,
    /// Until when the parts belong to this host if the agent does not run (Unix time).
    expires: u64,
}

impl StateFolder {
    /// Reads what an earlier process has saved in a folder. If this is the first process, it creates the folder and chooses the host's id.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn open(path: &Path) -> anyhow::Result<(Self, Memory)> {
        fs::create_dir_all(path).with_context(|| format!("create {}", path.display()))?;
        let mut memory = Memory::new();
        match read(&path.join("id"))? {
            Some(id) => memory.id = id,
            None => write(&path.join("id"), &memory.id)?,
        }
        let hosts: Vec<KnownHost> = read(&path.join("hosts.json"))?.unwrap_or_default();
        memory.hosts = hosts.iter().map(|host| (host.key(), host.clone())).collect();
        let mut saved = BTreeMap::new();
        for entry in fs::read_dir(path).with_context(|| format!("read {}", path.display()))? {
            let file = entry?.path();
            let vni = file.file_name().and_then(|name| name.to_str()?.strip_suffix(".json")?.parse::<Vni>().ok());
            if let Some(vni) = vni
                && let Some(claim) = read::<SavedClaim>(&file)?
            {
                memory.claims.insert(vni, claim.own.clone());
                saved.insert(vni, claim);
            }
        }
        memory.remove_expired();
        Ok((Self { path: path.to_owned(), saved, hosts }, memory))
    }

    /// The networks whose files were deleted, because `cnm network rm` has removed them.
    pub fn removed_networks(&mut self) -> Vec<Vni> {
        let removed: Vec<Vni> = self.saved.keys().copied().filter(|vni| !self.file(*vni).exists()).collect();
        removed.iter().for_each(|vni| drop(self.saved.remove(vni)));
        removed
    }

    /// Saves this host's parts of subnets, if they have changed.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn save_claims(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let claims = &cluster.memory().claims;
        for vni in self.saved.keys().copied().filter(|vni| !claims.contains_key(vni)).collect::<Vec<_>>() {
            match fs::remove_file(self.file(vni)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("delete {}", self.file(vni).display()));
                }
                _ => drop(self.saved.remove(&vni)),
            }
        }
        for (vni, own) in claims {
            if self.saved.get(vni).is_none_or(|saved| saved.own != *own) {
                let claim =
                    SavedClaim { own: own.clone(), host_parts: cluster.host_parts(*vni), expires: own.expires() };
                write(&self.file(*vni), &claim)?;
                self.saved.insert(*vni, claim);
            }
        }
        Ok(())
    }

    /// Saves what the agent answers to ADD, if it has changed.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_parts(&mut self, vni: Vni, host_parts: Option<&HostParts>) -> anyhow::Result<()> {
        let file = self.file(vni);
        if let Some(saved) = self.saved.get_mut(&vni).filter(|saved| saved.host_parts.as_ref() != host_parts) {
            saved.host_parts = host_parts.cloned();
            write(&file, saved)?;
        }
        Ok(())
    }

    /// Saves the other hosts, if they have changed. The time at which a host was last heard is only exact if it is silent.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_hosts(&mut self, memory: &Memory) -> anyhow::Result<()> {
        let hosts: Vec<KnownHost> = memory.hosts.values().map(KnownHost::with_rounded_time).collect();
        if hosts != self.hosts {
            write(&self.path.join("hosts.json"), &hosts)?;
            self.hosts = hosts;
        }
        Ok(())
    }

    fn file(&self, vni: Vni) -> PathBuf {
        self.path.join(format!("{vni}.json"))
    }
}

/// Reads a file. Returns `None` if it does not exist, or is damaged.
fn read<T: for<'de> Deserialize<'de>>(path: &Path) -> anyhow::Result<Option<T>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("read {}", path.display()))?,
    };
    let value = serde_json::from_str(&text);
    Ok(value.inspect_err(|error| warn!("{} is ignored, because it is not valid: {error}", path.display())).ok())
}

/// Replaces a file, so that it is never incomplete, also after a power failure.
fn write(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    let text = serde_json::to_string(value)?;
    let replace = || {
        let mut file = File::create(&new)?;
        file.write_all((text + "\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    replace().with_context(|| format!("write {}", path.display()))
}
