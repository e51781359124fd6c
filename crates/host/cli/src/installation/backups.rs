//! Backs up and restores the other projects' plugins that `cnm install` replaces. A backup stays in the plugin
//! directory's subdirectory `replaced-by-cnm` until `cnm uninstall` restores it.

use std::collections::HashMap;
use std::fs::{self, FileType};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use networks::repair::mark_endpoints::REPLACED;
use system::file::{self, copy_identity};
use system::programs::is_own_binary;

use super::stored::is_linked_plugin;
use super::transaction::{Content, Transaction, find_metadata, is_link_of, parent};

pub(super) fn backup_path(plugin: &Path) -> PathBuf {
    parent(plugin).join(REPLACED).join(plugin.file_name().unwrap_or_default())
}

/// Returns the paths that hold a file or symlink that cnm did not install.
pub(super) fn find_foreign_files(paths: &[PathBuf]) -> Result<Vec<&PathBuf>, Error> {
    let mut is_cnm_by_identity = HashMap::new();
    let mut foreign = Vec::new();
    for path in paths {
        let Some(metadata) = find_metadata(path)? else { continue };
        if is_linked_plugin(path, &metadata) {
            continue;
        }

        // `is_own_binary` reads the whole file, and many plugins are copies of one binary. So read only the first copy,
        // and reuse the result for files with the same size and modification time.
        let identity = copy_identity(&metadata);
        if metadata.is_file() && !is_cnm_by_identity.contains_key(&identity) {
            is_cnm_by_identity.insert(identity, is_own_binary(path).map_err(|error| Error::io("read", path, error))?);
        }
        if is_cnm_by_identity.get(&identity) != Some(&true) {
            foreign.push(path);
        }
    }
    Ok(foreign)
}

/// Whether a plugin and its backup are hard links to the same file. That is the case if `cnm install` was interrupted
/// after it had created the backup, and before it replaced the plugin.
fn is_backed_up(plugin: &Path) -> bool {
    plugin.symlink_metadata().is_ok_and(|metadata| is_link_of(&metadata, &backup_path(plugin)))
}

/// Whether two existing paths are files with the same content, or symlinks with the same target.
fn have_same_content(first: &Path, second: &Path) -> Result<bool, Error> {
    let read = |path: &Path| -> io::Result<(FileType, Vec<u8>)> {
        let kind = path.symlink_metadata()?.file_type();
        let content =
            if kind.is_symlink() { fs::read_link(path)?.into_os_string().into_vec() } else { fs::read(path)? };
        Ok((kind, content))
    };
    let first_content = read(first).map_err(|error| Error::io("read", first, error))?;
    let second_content = read(second).map_err(|error| Error::io("read", second, error))?;
    Ok(first_content == second_content)
}

/// Adds the backup of a plugin to the files that `transaction` will install. An earlier backup with different content
/// is kept under a numbered name, like `bridge.1`.
pub(super) fn stage_backup(transaction: &mut Transaction, plugin: &Path) -> Result<(), Error> {
    if is_backed_up(plugin) {
        return Ok(());
    }
    let backup = backup_path(plugin);
    if find_metadata(&backup)?.is_some() && !have_same_content(plugin, &backup)? {
        let mut number = 1_u32;
        while find_metadata(&backup.with_extension(number.to_string()))?.is_some() {
            number += 1;
        }
        transaction.stage(&backup.with_extension(number.to_string()), &Content::Link(backup.clone()))?;
    }
    transaction.stage(&backup, &Content::Link(plugin.into()))
}

/// Moves the backups of `plugins` back, and returns the restored paths. Skips a plugin that another installer has
/// overwritten since `cnm install`, and keeps that plugin's backup.
pub(super) fn restore(plugins: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    let foreign = find_foreign_files(plugins)?;
    let mut restored = Vec::new();
    for path in plugins {
        let backup = backup_path(path);
        if find_metadata(&backup)?.is_none() {
            continue;
        }
        let is_foreign = foreign.contains(&path);
        if is_backed_up(path) || (is_foreign && have_same_content(path, &backup)?) {
            // The plugin was never replaced, so only its backup must be deleted.
            file::remove(&backup).map_err(|error| Error::io("delete", &backup, error))?;
        } else if !is_foreign {
            fs::rename(&backup, path).map_err(|error| Error::io("restore", path, error))?;
            restored.push(path.clone());
        }
    }
    Ok(restored)
}
