//! Maintains the lists of Kubernetes namespaces with and without a NetworkPolicy: directories with one empty file per
//! namespace. Also removes the policies' firewall rules from a node.
//!
//! The daemon `cnm-kubernetes` writes the lists, and the CNI plugin reads them during ADD. Unless a pod's namespace is
//! known to have no policy, the pod must not start before the daemon has written its firewall rules.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use anyhow::Context;
use model::network_group;
use model::pod_admission::{LAST_SEEN_FILE, NAMESPACES, NETWORK, OPEN_NAMESPACES};
use pod_tables::policy_table::PolicyTable;
use system::file::{self, Access, Durability};

/// The name of the marker file that exists while the list is up to date. No Kubernetes namespace can have this name.
const COMPLETE: &str = ".complete";

/// Stores which Kubernetes `namespaces` have a NetworkPolicy: creates an empty file for each, and deletes the files of
/// all other namespaces.
pub fn write_namespaces(namespaces: &BTreeSet<&str>) -> std::io::Result<()> {
    write_list(Path::new(NAMESPACES), namespaces.iter().copied().chain([COMPLETE]))
}

/// Stores which `namespaces` have no NetworkPolicy, in a cluster that has policies.
pub fn write_open_namespaces(namespaces: &BTreeSet<&str>) -> std::io::Result<()> {
    write_list(Path::new(OPEN_NAMESPACES), namespaces.iter().copied())
}

/// Records that the cluster has policies, so that pods wait unless [`write_open_namespaces`] has listed their
/// namespace.
pub fn create_open_namespaces() -> std::io::Result<()> {
    if fs::exists(OPEN_NAMESPACES)? {
        return Ok(());
    }
    file::create_directory(Path::new(OPEN_NAMESPACES), Access::Public, Durability::Synced)
}

/// Records that the cluster has no policies.
pub fn remove_open_namespaces() -> std::io::Result<()> {
    if fs::exists(OPEN_NAMESPACES)? { fs::remove_dir_all(OPEN_NAMESPACES) } else { Ok(()) }
}

fn write_list<'a>(directory: &Path, names: impl Iterator<Item = &'a str>) -> std::io::Result<()> {
    let mut obsolete = BTreeSet::from_iter(file::file_names(directory)?);
    let mut missing = Vec::new();
    for name in names {
        let has_file = obsolete.remove(name);
        if !has_file {
            missing.push(name);
        }
    }

    if !missing.is_empty() {
        file::create_directory(directory, Access::Public, Durability::Volatile)?;
        missing.iter().try_for_each(|name| fs::write(directory.join(name), ""))?;
        File::open(directory)?.sync_all()?;
    }
    obsolete.iter().try_for_each(|name| file::remove(&directory.join(name)))
}

/// Marks the list of namespaces with NetworkPolicies as outdated, until [`write_namespaces`] runs again. The daemon
/// calls this when it starts, because the policies may have changed while it was not running.
///
/// The mark affects only [`is_list_current`]. The CNI plugin keeps using the outdated list.
pub fn mark_outdated() -> std::io::Result<()> {
    file::remove(&Path::new(NAMESPACES).join(COMPLETE))
}

/// Whether the list of namespaces with NetworkPolicies exists, which shows that this node has been enforcing policies.
pub fn has_namespace_list() -> anyhow::Result<bool> {
    Path::new(NAMESPACES).try_exists().with_context(|| format!("cannot examine {NAMESPACES}"))
}

/// Whether the list of Kubernetes namespaces with NetworkPolicies is up to date: it was written after the last call of
/// [`mark_outdated`].
#[must_use]
pub fn is_list_current() -> bool {
    Path::new(NAMESPACES).join(COMPLETE).exists()
}

/// Deletes the firewall rules of all NetworkPolicies, and the lists of Kubernetes namespaces.
pub fn remove() -> anyhow::Result<()> {
    if has_namespace_list()? {
        fs::remove_dir_all(NAMESPACES).with_context(|| format!("delete {NAMESPACES}"))?;
    }
    remove_open_namespaces().with_context(|| format!("delete {OPEN_NAMESPACES}"))?;
    file::remove(Path::new(LAST_SEEN_FILE)).with_context(|| format!("delete {LAST_SEEN_FILE}"))?;
    Ok(PolicyTable::open(network_group(NETWORK))?.delete()?)
}
