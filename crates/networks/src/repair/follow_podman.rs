//! Detects which overlays podman has created or removed, because podman does not notify its drivers of that. cnm keeps
//! a copy of each overlay's configuration, so that it can clean up after podman has deleted the original.
//!
//! `cnm-ingress.path` starts `cnm repair --ingress` when podman's network directory changes. systemd does not watch the
//! directory while that command runs, so it can miss a change. `cnm repair --watch` catches such changes.

use cni::Error;
use libcni::runtime::Runtime;

use crate::engines::podman_copies::{self, is_saved, outdated, overlays};
use crate::remove::{IfInUse, remove_network};

/// The result of [`apply_changes`], which handles the overlays that podman has created or removed.
#[derive(Debug, Default)]
pub(crate) struct PodmanChanges {
    /// The names of the overlays that are new on this host.
    pub(crate) new_overlays: Vec<String>,
    /// The errors from cleaning up the overlays that podman has removed. Their links or rules may still exist.
    pub(crate) removal_errors: Vec<Error>,
}

/// Cleans up after the overlay networks that podman has removed. Also saves a copy of each remaining overlay's
/// configuration, which is needed for such a clean-up later.
///
/// # Errors
/// If the networks cannot be read, or a copy cannot be saved.
pub(crate) fn apply_changes(runtime: &Runtime) -> Result<PodmanChanges, Error> {
    let mut changes = PodmanChanges::default();
    let networks = overlays(runtime)?;
    if networks.iter().all(is_saved) && outdated(runtime, &networks).is_empty() {
        return Ok(changes);
    }

    // Read the overlays again under the lock: another process may have handled a newer change while this one waited.
    let _lock = runtime.lock_configurations()?;
    let networks = overlays(runtime)?;
    for copy in outdated(runtime, &networks) {
        if let Err(error) = remove_network(runtime, &copy, IfInUse::Refuse) {
            changes.removal_errors.push(
                error.context(format!("podman has removed the network {}, but cnm cannot remove its copy", copy.name)),
            );
        }
    }
    for network in networks.into_iter().filter(|network| !is_saved(network)) {
        podman_copies::save(&network)?;
        changes.new_overlays.push(network.name);
    }
    Ok(changes)
}
