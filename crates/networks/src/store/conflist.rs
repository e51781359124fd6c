//! Writes the file of a new network.

use std::path::Path;

use cni::Error;
use libcni::configuration::first_file;
use system::file::{self, Access, Durability};

use crate::new_network::Conflist;

/// Exists on nodes of Kubernetes.
const KUBELET: &str = "/var/lib/kubelet";

/// Whether this is a node of Kubernetes, and its runtime uses a file for pods.
pub(crate) fn is_for_pods(directory: &Path, file: &Path) -> bool {
    Path::new(KUBELET).exists() && first_file(directory).is_ok_and(|first| first.as_deref() == Some(file))
}

/// On a node of Kubernetes, checks that another file comes before the new one: containerd and CRI-O use the first file
/// for pods.
pub(crate) fn check_order(directory: &Path, file: &Path) -> Result<(), Error> {
    let first = first_file(directory)?;
    if first.is_some_and(|first| *first < *file) || !Path::new(KUBELET).exists() {
        return Ok(());
    }
    let msg = format!("{} would be the first file, which Kubernetes uses for pods", file.display());
    Err(Error::config(msg).with_details(format!(
        "create the network of the pods first: install a network add-on, or write its configuration to \
         {}/10-pods.conflist",
        directory.display()
    )))
}

/// Writes the file of a network.
pub(crate) fn write(path: &Path, conflist: &Conflist) -> Result<(), Error> {
    // Runtimes read only files with the extensions conf, conflist and json. The caller has the lock of the directory,
    // so one name is enough, and a killed `cnm` leaves at most one file.
    let temporary = path.with_file_name("zz-cnm.new");
    let text = conflist.to_file_text();
    file::replace(path, &temporary, text.as_bytes(), Access::Public, Durability::Synced)
        .map_err(|error| Error::io("write", path, error))
}
