//! Saves the state that must survive a restart of the agent, by default in `/var/lib/cni/overlay-agent`.
//!
//! | file | content |
//! |---|---|
//! | `id` | this host's id, which stays the same when its address changes |
//! | `hosts.json` | the other hosts of the cluster |
//! | `networks.json` | the catalog |
//! | `seeds.json` | the seeds that are known to have been cluster members |
//! | `lists.json` | the cluster's edits of allow-lists |
//! | `underlay.json` | the interface by which the agent has last reached the cluster |
//! | `VNI.json` | this host's claim in the network with that VNI |
//!
//! Other programs use the claim files, too: ADD reads them while the agent is not running, and `cnm network rm`
//! releases a claim by deleting its file.
//!
//! A failed write does not stop the agent. The state directory may be full or read-only, or have a damaged file, which
//! is never replaced. The agent then writes the file to a fallback directory in `/run`, or else keeps the content only
//! in memory, and retries periodically. A successful retry deletes the fallback copy. So if both copies exist, the
//! fallback copy is the newer one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use agent_protocol::{AdmitRequest, HostSubnets, SavedTunnel};
use anyhow::{Context, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use system::file::{self, Access, Durability};
use system::log;

use super::underlay::ProvenUnderlay;
use crate::cluster::stored::{OwnClaimKeys, StoredCatalog, StoredHost, StoredSubnets};
use crate::cluster::{Catalog, Cluster, KnownHost, ListEdits, OwnClaim, PersistentState};
use crate::host::HostId;
use crate::networks::Vni;
use crate::problem::Problem;

/// The directory in which the agent saves the state that must survive a restart.
#[derive(Debug, Default)]
pub(crate) struct StateDirectory {
    path: PathBuf,
    /// The directory in `/run` to which a file is written if writing it to `path` fails.
    fallback: PathBuf,
    id: HostId,
    pub(super) hosts: Vec<KnownHost>,
    catalog: Catalog,
    proven_seeds: BTreeSet<SocketAddr>,
    list_edits: ListEdits,
    underlay: Option<ProvenUnderlay>,
    claims: BTreeMap<Vni, SavedClaim>,
    /// The files that still have to be written to the state directory, each with the location of its current content.
    unsaved: BTreeMap<StateFile, Location>,
    /// The first error from writing to the state directory. It is cleared when all files are saved.
    write_error: Option<String>,
    /// The damaged files in the state directory, each with its error.
    damaged: BTreeMap<StateFile, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StateFile {
    Id,
    Hosts,
    Networks,
    /// The seeds that the agent has seen as cluster members at least once.
    Seeds,
    Lists,
    Underlay,
    /// This host's claim in one network, as a [`SavedClaim`].
    Claim(Vni),
}

/// Where a file's content is kept while it cannot be written to the state directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Location {
    Fallback,
    Memory,
}

/// What the agent saves about this host's claim in one overlay, in the file `VNI.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedClaim {
    /// This host's claim, which a restarted agent advertises again.
    #[serde(with = "OwnClaimKeys")]
    own: OwnClaim,
    /// The host subnets and gateways, which ADD reads while the agent is not running.
    ///
    /// `None` until the host is allowed to use a range. After announcing its first ranges, a host must wait to see
    /// whether another host claims them, too.
    #[serde(rename = "hostParts")]
    host_subnets: Option<StoredSubnets>,
    /// The Unix time until which the host subnets stay reserved for this host, unless the agent renews the reservation.
    expires: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tunnel: Option<SavedTunnel>,
}

impl StateFile {
    fn path_in(self, directory: &Path) -> PathBuf {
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
}

impl StateDirectory {
    /// Reads the state that the previous agent process has saved.
    ///
    /// If no host id is saved, this function creates one. The new id is random if it can be saved in the state
    /// directory `path`. Otherwise the id is derived from `/etc/machine-id` and this host's `name` and `address`, so
    /// that a reboot does not change it.
    ///
    /// # Errors
    /// If a file exists but cannot be read. Without it, the agent would replace this host's id or release its subnets.
    pub(crate) fn open(path: &Path, fallback: &Path, name: &str, address: IpAddr) -> anyhow::Result<Self> {
        let mut state = Self { path: path.to_owned(), fallback: fallback.to_owned(), ..Self::default() };
        let saved_id = state.load(StateFile::Id)?;
        let hosts: Vec<StoredHost> = state.load(StateFile::Hosts)?.unwrap_or_default();
        state.hosts = hosts.into_iter().map(Into::into).collect();
        state.catalog = state.load::<StoredCatalog>(StateFile::Networks)?.unwrap_or_default().open(&state.hosts);
        state.proven_seeds = state.load(StateFile::Seeds)?.unwrap_or_default();
        state.list_edits = state.load(StateFile::Lists)?.unwrap_or_default();
        state.underlay = state.load(StateFile::Underlay)?.flatten();
        for vni in &list_claims(path)? | &list_claims(fallback)? {
            let claim = state.load(StateFile::Claim(vni))?;
            state.claims.extend(claim.map(|claim| (vni, claim)));
        }

        // Write the id even if it is unchanged, to find out at startup whether the state directory is writable.
        state.id = saved_id.unwrap_or_else(rand::random);
        if state.write_to(path, StateFile::Id).is_err() {
            state.id = saved_id.unwrap_or_else(|| derive_id(name, address));
            state.save(StateFile::Id);
        }
        state.retry();
        Ok(state)
    }

    pub(crate) fn persistent_state(&self) -> PersistentState {
        let claims = self.claims.iter().map(|(vni, saved)| (*vni, saved.own.clone())).collect();
        PersistentState {
            id: self.id,
            claims,
            hosts: self.hosts.clone(),
            catalog: self.catalog.clone(),
            proven_seeds: self.proven_seeds.clone(),
            list_edits: self.list_edits.clone(),
        }
    }

    /// Returns the VNIs of the networks that the user has removed, and forgets their saved state.
    pub(crate) fn take_removed_networks(&mut self) -> Vec<Vni> {
        let removed: Vec<Vni> = self.claims.keys().copied().filter(|vni| self.is_removed(*vni)).collect();
        removed.iter().for_each(|vni| self.delete_claim(*vni));
        removed
    }

    /// Updates the files `VNI.json`, which store this host's claims. Writes the file of each new or changed claim, and
    /// deletes the file of each released claim.
    pub(crate) fn save_claims(&mut self, cluster: &Cluster) {
        let released: Vec<Vni> =
            self.claims.keys().copied().filter(|vni| !cluster.claims().contains_key(vni)).collect();
        released.into_iter().for_each(|vni| self.delete_claim(vni));

        for (&vni, own) in cluster.claims() {
            if self.claims.get(&vni).is_none_or(|saved| saved.own != *own) {
                let host_subnets = cluster.host_subnets(vni).map(StoredSubnets);
                let tunnel = self.claims.get(&vni).and_then(|saved| saved.tunnel.clone());
                self.claims.insert(vni, SavedClaim { own: own.clone(), host_subnets, expires: own.expires(), tunnel });
                self.save(StateFile::Claim(vni));
            }
        }
    }

    /// Saves `host_subnets` and the tunnel address in `request` in the network's file `VNI.json`, so that a later ADD
    /// can read them while the agent is not running.
    ///
    /// Nothing is written if they are unchanged.
    pub(crate) fn save_admission(&mut self, request: &AdmitRequest, host_subnets: Option<&HostSubnets>) {
        let Some(saved) = self.claims.get_mut(&request.vni) else { return };
        let tunnel = describe_tunnel(request, saved.tunnel.as_ref()).or_else(|| saved.tunnel.clone());
        let host_subnets = host_subnets.cloned().map(StoredSubnets);
        if saved.host_subnets != host_subnets || saved.tunnel != tunnel {
            saved.host_subnets = host_subnets;
            saved.tunnel = tunnel;
            self.save(StateFile::Claim(request.vni));
        }
    }

    /// Returns a network's tunnel, if the plugin `vxlan-overlay` has described it to the agent.
    pub(crate) fn tunnel(&self, vni: Vni) -> Option<&SavedTunnel> {
        self.claims.get(&vni)?.tunnel.as_ref()
    }

    /// Returns the path of a further file in the state directory.
    pub(crate) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Gives this host a new id, so that the cluster takes it for a new host.
    pub(crate) fn replace_id(&mut self) {
        self.id = rand::random();
        self.save(StateFile::Id);
    }

    pub(crate) fn save_underlay(&mut self, underlay: &ProvenUnderlay) {
        if self.underlay.as_ref() != Some(underlay) {
            self.underlay = Some(underlay.clone());
            self.save(StateFile::Underlay);
        }
    }

    /// Saves the hosts, networks and seeds of the cluster, if they have changed.
    pub(crate) fn save_cluster(&mut self, cluster: &Cluster) {
        let PersistentState { hosts, catalog, proven_seeds, list_edits, .. } = cluster.persistent_state();
        if list_edits != self.list_edits {
            self.list_edits = list_edits;
            self.save(StateFile::Lists);
        }
        if hosts != self.hosts {
            self.hosts = hosts;
            self.save(StateFile::Hosts);
        }
        if catalog != self.catalog {
            self.catalog = catalog;
            self.save(StateFile::Networks);
        }
        if proven_seeds != self.proven_seeds {
            self.proven_seeds = proven_seeds;
            self.save(StateFile::Seeds);
        }
    }

    /// Writes the files that the state directory lacks after a failed write, or after the directory was deleted.
    pub(crate) fn retry(&mut self) {
        self.damaged.retain(|file, _| !fs::metadata(file.path_in(&self.path)).is_err_and(|error| is_missing(&error)));
        // The agent never deletes the file `id`. If it is missing, the whole directory was deleted.
        if self.has_disappeared(StateFile::Id) {
            let claims: Vec<StateFile> = self.claims.keys().map(|vni| StateFile::Claim(*vni)).collect();
            claims
                .into_iter()
                .chain([StateFile::Hosts, StateFile::Networks, StateFile::Seeds, StateFile::Lists])
                .chain([StateFile::Underlay, StateFile::Id])
                .for_each(|file| self.save(file));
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
    fn load<T: DeserializeOwned>(&mut self, file: StateFile) -> anyhow::Result<Option<T>> {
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
    fn is_removed(&self, vni: Vni) -> bool {
        self.has_disappeared(StateFile::Claim(vni)) && !self.has_disappeared(StateFile::Id)
    }

    /// Whether a state file has disappeared from the directory to which it was last written.
    fn has_disappeared(&self, file: StateFile) -> bool {
        let directory = match self.unsaved.get(&file) {
            None => &self.path,
            Some(Location::Fallback) => &self.fallback,
            Some(Location::Memory) => return false,
        };
        fs::metadata(file.path_in(directory)).is_err_and(|error| is_missing(&error))
    }

    fn delete_claim(&mut self, vni: Vni) {
        self.claims.remove(&vni);
        self.save(StateFile::Claim(vni));
    }

    /// Writes a file to the state directory. If that fails, writes the file to the fallback directory in `/run`, and
    /// adds it to `unsaved`, so that `retry` tries again later.
    fn save(&mut self, file: StateFile) {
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
    fn write_to(&self, directory: &Path, file: StateFile) -> anyhow::Result<()> {
        if directory == self.path
            && let Some(error) = self.damaged.get(&file)
        {
            bail!("{error}");
        }
        let path = file.path_in(directory);
        fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        match file {
            StateFile::Id => write(&path, &self.id),
            StateFile::Hosts => write(&path, &Vec::from_iter(self.hosts.iter().cloned().map(StoredHost::from))),
            StateFile::Networks => write(&path, &StoredCatalog::new(self.catalog.clone())),
            StateFile::Seeds => write(&path, &self.proven_seeds),
            StateFile::Lists => write(&path, &self.list_edits),
            StateFile::Underlay => write(&path, &self.underlay),
            StateFile::Claim(vni) => match self.claims.get(&vni) {
                Some(claim) => write(&path, claim),
                // On a read-only file system, unlink(2) fails even for a missing file.
                None if fs::metadata(&path).is_err_and(|error| is_missing(&error)) => Ok(()),
                None => fs::remove_file(&path).with_context(|| format!("delete {}", path.display())),
            },
        }
    }
}

/// Reads the proven underlay, which the agent needs before it has an address. [`StateDirectory::open`] reports a
/// damaged file.
pub(super) fn read_underlay(path: &Path, fallback: &Path) -> Option<ProvenUnderlay> {
    let parse = |directory| serde_json::from_slice(&fs::read(StateFile::Underlay.path_in(directory)).ok()?).ok();
    [fallback, path].into_iter().find_map(parse)
}

/// Returns the tunnel that `request` describes. `saved` is the network's previous tunnel.
fn describe_tunnel(request: &AdmitRequest, saved: Option<&SavedTunnel>) -> Option<SavedTunnel> {
    let mut vpn_subnets = request.vpn_subnets.clone();
    // Only ADD lists the VPN's routes.
    if let Some(saved) = saved.filter(|saved| !request.claim && saved.address == request.local) {
        vpn_subnets.extend(&saved.vpn_subnets);
    }

    Some(SavedTunnel {
        address: request.local,
        source: request.local_source?,
        interface: request.interface.clone(),
        mtu: Some(request.definition.mtu),
        vpn_subnets,
    })
}

/// Derives a host id that is stable across reboots, for a host that cannot save a random id.
///
/// The id is a hash of the machine id, the name and the address, because none of them is unique alone. Cloned virtual
/// machines may share the machine id and the name, and hosts behind NAT may share the address.
fn derive_id(name: &str, address: IpAddr) -> HostId {
    let machine = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let hash: [u8; 32] = Sha256::digest(format!("cnm host id, {}, {name}, {address}", machine.trim())).into();
    let [a, b, c, d, e, f, g, h, ..] = hash;
    HostId::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// Returns the VNIs for which `directory` has a file `VNI.json`.
fn list_claims(directory: &Path) -> anyhow::Result<BTreeSet<Vni>> {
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_file_that_cannot_be_read_is_not_replaced() {
        for name in ["id", "hosts.json", "networks.json", "94.json"] {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join(name);
            // A link to itself fails with ELOOP, also for root.
            symlink(&file, &file).unwrap();

            let fallback = directory.path().join("fallback");
            let error = StateDirectory::open(directory.path(), &fallback, "h1", [192, 0, 2, 1].into()).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
            assert!(file.is_symlink());
        }
    }
}
