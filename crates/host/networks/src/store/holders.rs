//! Maintains the files in which `host-local` remembers each address's holder.

use cni_protocol::Error;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
pub use host_local::take_over_holders as take_over;

use super::read_networks;

/// Deletes the holders of the networks that were removed without cnm's knowledge, as by `podman network rm`.
pub(crate) fn delete_stale(runtime: &Runtime) -> Result<(), Error> {
    let stored = read_networks(runtime)?;
    // Rootless podman does not see root's networks, and an invalid file may describe any network.
    if is_rootless_podman() || !stored.invalid_files.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = stored.networks.iter().map(|network| network.name.as_str()).collect();
    host_local::delete_stale_holders(&names)
}
