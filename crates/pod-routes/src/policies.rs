//! Maintains the files that tell the plugin which namespaces have a NetworkPolicy, and removes a node's policies.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use anyhow::Context;
use model::network_group;
use model::pod_admission::{NAMESPACES, NETWORK};
use netfilter::policy_table::PolicyTable;
use system::file::{self, Access, Durability};

/// The file that is created after the files of all namespaces. No namespace can have this name.
const COMPLETE: &str = ".complete";

/// Leaves exactly one file for each of the `namespaces`.
pub fn write_namespaces(namespaces: &BTreeSet<&str>) -> std::io::Result<()> {
    let directory = Path::new(NAMESPACES);
    let mut obsolete = BTreeSet::from_iter(file::file_names(directory)?);
    let missing = Vec::from_iter(namespaces.iter().chain([&COMPLETE]).filter(|name| !obsolete.remove(**name)));
    if !missing.is_empty() {
        file::create_directory(directory, Access::Public, Durability::Volatile)?;
        missing.iter().try_for_each(|name| fs::write(directory.join(name), ""))?;
        File::open(directory)?.sync_all()?;
    }
    obsolete.iter().try_for_each(|name| file::remove(&directory.join(name)))
}

/// Marks the list of namespaces as outdated until it is written again. The plugin still uses it meanwhile.
pub fn mark_outdated() -> std::io::Result<()> {
    file::remove(&Path::new(NAMESPACES).join(COMPLETE))
}

/// Whether this node has enforced policies so far.
#[must_use]
pub fn has_namespace_list() -> bool {
    Path::new(NAMESPACES).exists()
}

/// Whether the list of namespaces was written after [`mark_outdated`].
#[must_use]
pub fn is_list_current() -> bool {
    Path::new(NAMESPACES).join(COMPLETE).exists()
}

/// Deletes the rules of all policies and the list of namespaces.
pub fn remove() -> anyhow::Result<()> {
    if Path::new(NAMESPACES).exists() {
        fs::remove_dir_all(NAMESPACES).with_context(|| format!("delete {NAMESPACES}"))?;
    }
    Ok(PolicyTable::open(network_group(NETWORK))?.delete()?)
}
