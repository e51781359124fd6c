//! Maintains the list of Kubernetes namespaces that have a NetworkPolicy: a directory with one empty file per
//! namespace. Also removes the policies' firewall rules from a node.
//!
//! The daemon `cnm-kubernetes` writes the list, and the CNI plugin reads it during ADD. A pod in a listed namespace
//! must not start before the daemon has written the pod's firewall rules.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use anyhow::Context;
use model::network_group;
use model::pod_admission::{NAMESPACES, NETWORK};
use pod_tables::policy_table::PolicyTable;
use system::file::{self, Access, Durability};

/// The name of the marker file that exists while the list is up to date. No Kubernetes namespace can have this name.
const COMPLETE: &str = ".complete";
/// An empty file that exists while this node should have rules for NetworkPolicies. Its modification time is when the
/// daemon has last seen these rules in the kernel.
pub const LAST_SEEN_FILE: &str = "/run/cnm/policies-last-seen";

/// Stores which Kubernetes `namespaces` have a NetworkPolicy: creates an empty file for each, and deletes the files of
/// all other namespaces.
pub fn write_namespaces(namespaces: &BTreeSet<&str>) -> std::io::Result<()> {
    let directory = Path::new(NAMESPACES);
    let mut obsolete = BTreeSet::from_iter(file::file_names(directory)?);
    let mut missing = Vec::new();
    for name in namespaces.iter().copied().chain([COMPLETE]) {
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

/// Deletes the firewall rules of all NetworkPolicies, and the list of Kubernetes namespaces that have policies.
pub fn remove() -> anyhow::Result<()> {
    if has_namespace_list()? {
        fs::remove_dir_all(NAMESPACES).with_context(|| format!("delete {NAMESPACES}"))?;
    }
    file::remove(Path::new(LAST_SEEN_FILE)).with_context(|| format!("delete {LAST_SEEN_FILE}"))?;
    Ok(PolicyTable::open(network_group(NETWORK))?.delete()?)
}
