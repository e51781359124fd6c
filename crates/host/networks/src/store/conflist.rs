//! Writes the `.conflist` files of cnm's networks, and checks that Kubernetes would not use it as the pod network.

use std::fs::{self, File};
use std::path::Path;

use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::first_file;
use system::file::{self, Access, Durability};

use crate::new_network::Conflist;

/// The kubelet's state directory. If it exists, this host is taken to be a Kubernetes node.
const KUBELET: &str = "/var/lib/kubelet";
/// The name of the temporary file for a network's file. Runtimes and engines ignore files with the extension `.new`.
/// The name is always the same, so that killed commands leave at most one stale file behind.
pub(crate) const TEMPORARY_NAME: &str = "zz-cnm.new";

/// Whether `file` configures the pod network: this host is a Kubernetes node, and `file` sorts first in `directory`.
pub fn is_for_pods(directory: &Path, file: &Path) -> bool {
    Path::new(KUBELET).exists() && first_file(directory).is_ok_and(|first| first.as_deref() == Some(file))
}

/// Fails if this host is a Kubernetes node and the new network's `file` would sort first in `directory`.
///
/// containerd and CRI-O use the first file as the pod network, so they would connect all new pods to the new network.
pub(crate) fn check_not_pod_network(directory: &Path, file: &Path) -> Result<(), Error> {
    let first = first_file(directory)?;
    if first.is_some_and(|first| *first < *file) {
        return Ok(());
    }
    if !Path::new(KUBELET).try_exists().map_err(|error| Error::io("read", KUBELET, error))? {
        return Ok(());
    }
    let msg = format!("Kubernetes would use {} as the network for all new pods", file.display());
    Err(Error::config(msg).with_details(format!(
        "Kubernetes uses the file whose name sorts first in the directory; before you create this network, install a \
         network add-on, or write the pod network's configuration to {}/10-pods.conflist",
        directory.display()
    )))
}

/// Writes a network's `.conflist` file atomically. The caller must hold the directory's lock, because all commands use
/// the same temporary file.
pub(crate) fn write(path: &Path, conflist: &Conflist) -> Result<(), Error> {
    let temporary = path.with_file_name(TEMPORARY_NAME);
    let text = conflist.to_file_text();
    file::replace(path, &temporary, text.as_bytes(), Access::Public, Durability::Synced)
        .map_err(|error| Error::io("write", path, error))
}

/// Changes an existing `.conflist` file, and keeps its modification time, which is the network's creation time. The
/// caller must hold the directory's lock.
pub(crate) fn edit(link_or_file: &Path, change: fn(&mut Json)) -> Result<(), Error> {
    let unreadable = |error| Error::io("read", link_or_file, error);
    let path = fs::canonicalize(link_or_file).map_err(unreadable)?;
    let created = fs::metadata(&path).and_then(|file| file.modified()).map_err(unreadable)?;
    let mut document = Json::parse(&fs::read(&path).map_err(unreadable)?)?;
    change(&mut document);

    let text = format!("{}\n", document.pretty().trim_end());
    file::rewrite(&path, &path.with_file_name(TEMPORARY_NAME), text.as_bytes())
        .and_then(|()| File::open(&path)?.set_modified(created))
        .map_err(|error| Error::io("write", &path, error))
}
