//! The stale firewall rules that the watcher leaves to another project's plugins.
//!
//! The reference plugins delete a container's link first. Its chains in iptables look stale from then on, but their DEL
//! fails if a rule disappears between two calls of iptables. The chains do not show who will delete them: cnm creates
//! the same ones, and a bridge keeps cnm's mark after `cnm uninstall --restore-plugins`. So the installed plugins
//! decide.

use libcni::plugin_kind::PluginKind;
use libcni::runtime::Runtime;
use model::RuleOwnerId;

use crate::store;

/// The reference plugins that create a chain for each container.
const PLUGINS_WITH_CHAINS: [&str; 3] = ["bridge", "portmap", "ptp"];

/// Whether the DEL of another project's plugin may be deleting a user's rules.
pub(super) fn is_foreign(runtime: &Runtime, user: &RuleOwnerId) -> bool {
    let RuleOwnerId::Container(owner) = user else { return false };
    let mut names = PLUGINS_WITH_CHAINS.to_vec();
    if let Ok(network) = store::network(runtime, &owner.network) {
        names.retain(|name| network.has_plugin(PluginKind::from_name(name)));
    }
    names.iter().any(|name| runtime.find_foreign_plugin(name).is_some())
}
