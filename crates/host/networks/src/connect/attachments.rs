//! Finds the saved results that belong to one container.

use std::iter::once;

use cni_runtime::cache::SavedResult;
use cni_runtime::sandbox::Sandbox;

/// Returns `saved`, followed by the other saved results of its container.
pub(crate) fn attachments_of<'a>(saved: &'a SavedResult, host_results: &'a [SavedResult]) -> Vec<&'a SavedResult> {
    let sandbox = Sandbox::at(&saved.netns);
    let is_other = |other: &&SavedResult| {
        sandbox.is_at(&other.netns) && other.id.ifname != saved.id.ifname && !other.is_loopback()
    };
    once(saved).chain(host_results.iter().filter(is_other)).collect()
}
