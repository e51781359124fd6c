//! Follows the overlays that podman creates and removes, of which it does not notify its drivers.
//!
//! `cnm-ingress.path` starts `cnm repair --ingress` when podman's directory changes. systemd does not watch the
//! directory until it has seen that command end, so it can miss a change. `cnm repair --watch` makes up for that.

use cni::Error;
use libcni::runtime::Runtime;

use crate::engines::podman_copies::{self, is_saved, outdated, overlays};
use crate::remove::{IfInUse, remove_network};

/// What [`follow`] has done.
#[derive(Debug, Default)]
pub(crate) struct Followed {
    /// The names of the overlays that are new on this host.
    pub(crate) created: Vec<String>,
    /// Why the links or rules of removed overlays are still there.
    pub(crate) kept: Vec<Error>,
}

/// Removes the stale state of the overlays that podman has removed, and saves copies of the others.
///
/// # Errors
/// If the networks cannot be read, or a copy cannot be saved.
pub(crate) fn follow(runtime: &Runtime) -> Result<Followed, Error> {
    let mut followed = Followed::default();
    let networks = overlays(runtime)?;
    if networks.iter().all(is_saved) && outdated(runtime, &networks).is_empty() {
        return Ok(followed);
    }

    // Read them again: the holder of the lock may have followed a later change.
    let _lock = runtime.lock_configurations()?;
    let networks = overlays(runtime)?;
    for copy in outdated(runtime, &networks) {
        if let Err(error) = remove_network(runtime, &copy, IfInUse::Refuse) {
            followed.kept.push(error.context(format!("podman has removed the network {}, but", copy.name)));
        }
    }
    for network in networks.into_iter().filter(|network| !is_saved(network)) {
        podman_copies::save(&network)?;
        followed.created.push(network.name);
    }
    Ok(followed)
}
