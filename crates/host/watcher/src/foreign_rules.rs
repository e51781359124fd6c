//! Decides which stale firewall rules the watcher must not delete, because another project's plugin may be deleting
//! them.
//!
//! During DEL, the reference plugins delete a container's link before its iptables chains. In between, the chains look
//! stale. If the watcher deleted them, that DEL could fail on a rule that disappears between two iptables calls.
//!
//! So the watcher must know whether the runtime uses cnm's plugins or another project's. To find out, it checks which
//! plugin binaries are installed. The kernel's state would not tell:
//!
//! - cnm's plugins create the same chains as the reference plugins.
//! - cnm marks its bridges with a link alias, but the alias stays when `cnm uninstall --restore-plugins` brings the
//!   reference plugins back.

use cni_protocol::Error;
use cni_runtime::plugin_choice::PluginOrigin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use model::RuleOwnerId;

use networks::store;

/// The reference plugins that create a chain for each container.
const PLUGINS_WITH_CHAINS: [&str; 3] = ["bridge", "portmap", "ptp"];

/// Whether the runtime may call another project's plugin, instead of cnm's, to delete the firewall rules of the
/// container that `rule_owner` identifies.
///
/// That is the case if the container's network uses `bridge`, `portmap` or `ptp`, and the installed binary of that
/// plugin is from another project. If the network's configuration cannot be found, all three plugins are checked.
pub(super) fn may_belong_to_other_plugin(runtime: &Runtime, rule_owner: &RuleOwnerId) -> Result<bool, Error> {
    let RuleOwnerId::Container(attachment) = rule_owner else { return Ok(false) };
    let network = store::network(runtime, &attachment.network).ok();
    for standard_name in PLUGINS_WITH_CHAINS {
        let name = match network.as_ref().map(|network| network.plugin(PluginKind::from_name(standard_name))) {
            Some(Some(plugin)) => &plugin.name,
            Some(None) => continue,
            None => standard_name,
        };
        if runtime.plugin_origin(name)? == PluginOrigin::Foreign {
            return Ok(true);
        }
    }
    Ok(false)
}
