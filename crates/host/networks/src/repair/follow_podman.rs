//! Detects which overlays podman has created or removed, because podman does not notify its drivers of that. An overlay
//! without a [copy](podman_copies) is new, and a copy without an original belongs to a removed overlay.
//!
//! This comparison is part of `cnm repair --ingress`, which the systemd unit `cnm-ingress.path` runs whenever podman's
//! network directory changes. systemd misses changes that happen while the command is running, so `cnm repair --watch`
//! makes the comparison, too.

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;

use crate::engines::podman_copies::{self, is_saved, outdated, overlays};
use crate::remove::{IfInUse, remove_network};

/// The result of [`apply_changes`].
#[derive(Debug, Default)]
pub struct PodmanChanges {
    /// The names of the overlays that are new on this host, or whose configuration has changed.
    pub new_overlays: Vec<String>,
    /// The errors from cleaning up the overlays that podman has removed. Their links or rules may still exist.
    pub removal_errors: Vec<Error>,
}

/// Cleans up after the overlay networks that podman has removed. Also saves a copy of each remaining overlay's
/// configuration, which is needed for such a clean-up later.
///
/// A failed clean-up does not make this function fail.
pub fn apply_changes(runtime: &Runtime) -> Result<PodmanChanges, Error> {
    let mut changes = PodmanChanges::default();
    let networks = overlays(runtime)?;
    if networks.iter().all(is_saved) && outdated(runtime, &networks)?.is_empty() {
        return Ok(changes);
    }

    // Take the lock, and read podman's overlays again. They may have changed while this process waited for the lock,
    // and another process may already have updated the copies.
    let _lock = runtime.lock_configurations()?;
    let networks = overlays(runtime)?;
    for copy in outdated(runtime, &networks)? {
        if let Err(error) = remove_network(runtime, &copy, IfInUse::Refuse) {
            let context = format!("podman has removed the network {}, but cnm cannot clean up after it", copy.name);
            changes.removal_errors.push(error.context(context));
        }
    }
    for network in networks.into_iter().filter(|network| !is_saved(network)) {
        podman_copies::save(&network)?;
        changes.new_overlays.push(network.name);
    }
    Ok(changes)
}
