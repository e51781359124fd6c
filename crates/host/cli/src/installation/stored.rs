//! Reads the installations of earlier releases like today's.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cni_runtime::runtime::UNIQUE_PLUGIN;
use serde::{Deserialize, Deserializer};

use super::transaction::is_link_of;

/// Reads the directories that `cnm uninstall` deletes. 0.2.0 lists the configuration directory, but containerd 2
/// exits if it disappears.
pub(super) fn read_directories<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<PathBuf>, D::Error> {
    let mut directories = BTreeSet::deserialize(deserializer)?;
    directories.remove(Path::new("/etc/cni/net.d"));
    Ok(directories)
}

/// Whether a plugin is a hard link of a plugin that only cnm has, and so belongs to cnm, whatever its content is.
///
/// An installation may have all plugins as hard links to one file. If somebody copies another project's `bridge`
/// over cnm's, all of cnm's plugins get that content. They must not be backed up as that project's.
pub(super) fn is_linked_plugin(path: &Path, metadata: &Metadata) -> bool {
    metadata.nlink() > 1 && is_link_of(metadata, &path.with_file_name(UNIQUE_PLUGIN))
}
