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

mod files;

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use agent_protocol::{AdmitRequest, HostSubnets, SavedTunnel};
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::underlay::ProvenUnderlay;
use crate::cluster::stored::{OwnClaimKeys, StoredCatalog, StoredHost, StoredSubnets};
use crate::cluster::{Cluster, OwnClaim, PersistentState};
use crate::host::HostId;
use crate::networks::Vni;
use files::{Location, StateFile, list_claims};

/// The directory in which the agent saves the state that must survive a restart.
#[derive(Debug, Default)]
pub(crate) struct StateDirectory {
    path: PathBuf,
    /// The directory in `/run` to which a file is written if writing it to `path` fails.
    fallback: PathBuf,
    /// The id, and the state of the cluster. Its `claims` stay empty, because the field `claims` has them in full.
    pub(super) saved: PersistentState,
    underlay: Option<ProvenUnderlay>,
    claims: BTreeMap<Vni, SavedClaim>,
    /// The files that still have to be written to the state directory, each with the location of its current content.
    unsaved: BTreeMap<StateFile, Location>,
    /// The first error from writing to the state directory. It is cleared when all files are saved.
    write_error: Option<String>,
    /// The damaged files in the state directory, each with its error.
    damaged: BTreeMap<StateFile, String>,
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
        state.saved.hosts = hosts.into_iter().map(Into::into).collect();
        state.saved.catalog =
            state.load::<StoredCatalog>(StateFile::Networks)?.unwrap_or_default().open(&state.saved.hosts);
        state.saved.proven_seeds = state.load(StateFile::Seeds)?.unwrap_or_default();
        state.saved.list_edits = state.load(StateFile::Lists)?.unwrap_or_default();
        state.underlay = state.load(StateFile::Underlay)?.flatten();
        for vni in &list_claims(path)? | &list_claims(fallback)? {
            let claim = state.load(StateFile::Claim(vni))?;
            state.claims.extend(claim.map(|claim| (vni, claim)));
        }

        // Write the id even if it is unchanged, to find out at startup whether the state directory is writable.
        state.saved.id = saved_id.unwrap_or_else(rand::random);
        if state.write_to(path, StateFile::Id).is_err() {
            state.saved.id = saved_id.unwrap_or_else(|| derive_id(name, address));
            state.save(StateFile::Id);
        }
        state.retry();
        Ok(state)
    }

    pub(crate) fn persistent_state(&self) -> PersistentState {
        let claims = self.claims.iter().map(|(vni, saved)| (*vni, saved.own.clone())).collect();
        PersistentState { claims, ..self.saved.clone() }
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
        let released = self.claims.keys().copied().filter(|vni| !cluster.claims().contains_key(vni)).collect_vec();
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
        self.saved.id = rand::random();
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
        let current = cluster.members().persistent_state();
        let previous = std::mem::replace(&mut self.saved, current);
        if previous.list_edits != self.saved.list_edits {
            self.save(StateFile::Lists);
        }
        if previous.hosts != self.saved.hosts {
            self.save(StateFile::Hosts);
        }
        if previous.catalog != self.saved.catalog {
            self.save(StateFile::Networks);
        }
        if previous.proven_seeds != self.saved.proven_seeds {
            self.save(StateFile::Seeds);
        }
    }

    fn delete_claim(&mut self, vni: Vni) {
        self.claims.remove(&vni);
        self.save(StateFile::Claim(vni));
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
