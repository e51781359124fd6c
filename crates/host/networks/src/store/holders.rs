//! Maintains the files in which `host-local` remembers each address's holder.
//!
//! Rootless podman's `host-local` has its files in a `/run` that ends with the user's last container. So cnm keeps a
//! *copy* of each network's holders beside podman's network files.

use std::fs;
use std::path::Path;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use engine_client::podman::internals::rootless_directory;
pub use host_local::take_over_holders as take_over;
use system::file::{self, file_names};

use super::read_networks;

/// The subdirectory of rootless podman's network directory with a copy `NAME.ips` for each network. podman reads only
/// the files `*.json`.
const COPIES: &str = "cnm";

/// Deletes the holders of the networks that were removed without cnm's knowledge, as by `podman network rm`.
pub(crate) fn delete_stale(runtime: &Runtime) -> Result<(), Error> {
    // Rootless podman does not see root's networks.
    if is_rootless_podman() {
        return delete_stale_copies();
    }
    let stored = read_networks(runtime)?;
    // An invalid file may describe any network.
    if !stored.invalid_files.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = stored.networks.iter().map(|network| network.name.as_str()).collect();
    host_local::delete_stale_holders(&names)
}

/// Whether a container with this name has reserved an address of `host-local` in a network.
pub fn has_address(network: &NetworkConfig, container_name: &str) -> Result<bool, Error> {
    let Some(ipam) = network.ipam().filter(|ipam| ipam.kind() == Some(PluginKind::HostLocal)) else { return Ok(false) };
    host_local::has_address(ipam.data_dir(), &network.name, container_name)
}

/// Merges the holders of a rootless network with their copy, which restores the former and updates the latter. Does
/// nothing for root.
pub fn merge_with_copy(network: &NetworkConfig) -> Result<(), Error> {
    let Some(directory) = rootless_directory() else { return Ok(()) };
    let Some(data_dir) = network.ipam().and_then(|ipam| ipam.data_dir()) else { return Ok(()) };
    let copy = directory.join(COPIES).join(format!("{}.ips", network.name));
    host_local::merge_holders(Path::new(data_dir), &network.name, &copy)
}

/// Deletes the copies of the networks that rootless podman has removed. Does nothing for root.
pub fn delete_stale_copies() -> Result<(), Error> {
    let Some(directory) = rootless_directory() else { return Ok(()) };
    let copies = directory.join(COPIES);
    for name in file_names(&copies).map_err(|error| Error::io("list", &copies, error))? {
        let network_file = directory.join(&name).with_extension("json");
        if !network_file.try_exists().map_err(|error| Error::io("read", &network_file, error))? {
            let copy = copies.join(name);
            file::remove(&copy).map_err(|error| Error::io("delete", &copy, error))?;
        }
    }
    // Ignore the error: the directory stays while another network has a copy.
    let _ = fs::remove_dir(copies);
    Ok(())
}
