//! Parses and rewrites the MTU in the configuration and the result that the runtime has saved for a pod.
//!
//! When cnm changes a running pod's MTU, it must change this cached copy too. Otherwise `cnm repair` would restore the
//! old MTU from it.

use libcni::cache::Attachment;
use serde_json::Value;

/// `ptp` lists the two ends of its veth pair first in a result.
const VETH_ENDS: usize = 2;

/// Returns a copy of the attachment whose saved configuration and result have the MTU `mtu`. Returns `None` if the MTU
/// is already correct, or if the pod's plugin is not `ptp`.
pub(super) fn with_mtu(attachment: &Attachment, mtu: u32) -> serde_json::Result<Option<Attachment>> {
    let mut config: Value = serde_json::from_slice(&attachment.config)?;
    let Some(plugin) = config.pointer_mut("/plugins/0") else { return Ok(None) };
    if plugin["type"] != "ptp" || plugin["mtu"] == mtu {
        return Ok(None);
    }
    plugin["mtu"] = mtu.into();

    let mut changed = Attachment { config: serde_json::to_vec(&config)?, ..attachment.clone() };
    if let Some(result) = &mut changed.result
        && let Some(Value::Array(interfaces)) = result.get_mut("interfaces")
    {
        for saved_mtu in interfaces.iter_mut().take(VETH_ENDS).filter_map(|interface| interface.get_mut("mtu")) {
            *saved_mtu = mtu.into();
        }
    }
    Ok(Some(changed))
}
