//! Switches a node from the plugins' standard names, like `ptp`, to cnm's own names, like `cnm-ptp`.
//!
//! COMPAT(0.7.0): that release wrote the standard names into the node's CNI configuration.

use cni_runtime::cache::SavedResult;
use cni_runtime::runtime::Runtime;
use serde_json::Value;

use crate::conflist;

/// Whether the node's `installed` CNI configuration still has the standard names.
pub(crate) fn has_standard_names(installed: &Value) -> bool {
    conflist::plugin_types(installed).first() == Some(&"ptp")
}

/// Writes cnm's own names into the saved result of a running pod, and returns the new result. `cnm` and CRI-O take the
/// plugins for CHECK and DEL from there, and another package may replace the files with the standard names.
pub(crate) fn rename_saved_plugins(runtime: &Runtime, saved: &SavedResult) -> anyhow::Result<SavedResult> {
    let mut configuration: Value = serde_json::from_slice(&saved.config)?;
    if !has_standard_names(&configuration) {
        return Ok(saved.clone());
    }

    conflist::use_own_plugin_names(&mut configuration);
    let renamed = SavedResult { config: serde_json::to_vec(&configuration)?, ..saved.clone() };
    runtime.cache.update(&renamed)?;
    Ok(renamed)
}
