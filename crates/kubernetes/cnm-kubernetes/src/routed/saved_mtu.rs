//! Rewrites the MTU in the configuration and the result that the runtime has saved for a pod.
//!
//! When cnm changes a running pod's MTU, it must change this cached copy too. Otherwise `cnm repair` would restore the
//! old MTU from it.

use cni_runtime::cache::SavedResult;
use cni_runtime::plugin_kind::PluginKind;
use serde_json::Value;

use crate::conflist;

/// How many interfaces in a saved CNI result get the new MTU: the two ends of the veth pair, which `ptp` lists first.
const VETH_ENDS: usize = 2;

/// Returns a copy of `saved` whose configuration and result have the MTU `mtu`. Returns `None` if the MTU is already
/// correct, or if the pod's plugin is not `ptp`.
pub(super) fn with_mtu(saved: &SavedResult, mtu: u32) -> serde_json::Result<Option<SavedResult>> {
    let mut config: Value = serde_json::from_slice(&saved.config)?;
    let Some(plugin) = conflist::main_plugin_mut(&mut config) else { return Ok(None) };
    if conflist::plugin_kind(plugin) != PluginKind::Ptp || conflist::plugin_mtu(plugin) == Some(mtu) {
        return Ok(None);
    }
    conflist::set_plugin_mtu(plugin, mtu);

    let mut changed = SavedResult { config: serde_json::to_vec(&config)?, ..saved.clone() };
    if let Some(result) = &mut changed.result {
        conflist::replace_result_mtus(result, VETH_ENDS, mtu);
    }
    Ok(Some(changed))
}
