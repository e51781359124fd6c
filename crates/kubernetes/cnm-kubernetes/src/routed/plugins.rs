//! Finds plugin binaries that the node's CNI configuration needs, but that another DaemonSet has replaced or deleted.
//!
//! Two cases are reported:
//! - The file of cnm's `ptp` was overwritten.
//! - Another program, such as a service mesh, has added its plugin to the configuration, but the plugin's binary is
//!   missing. This happens when that program is uninstalled.
//!
//! An overwritten `ptp` is a problem after a boot, when pods can start before the routes to other nodes exist. Packets
//! for other nodes' pods would then take the default route. cnm's `ptp` prevents this by adding `unreachable` routes
//! for the pod subnets, but other `ptp` plugins do not.

use cni_runtime::runtime::Runtime;
use model::{Problem, Severity};
use pod_routes::{Advertisement, Mode};
use serde_json::Value;

use crate::conflist::plugin_types;
use crate::files::{self, INSTALLED_CONFLIST};

/// The path at which cnm's DaemonSet mounts the node's directory of CNI plugins.
pub(super) const DIRECTORY: &str = "/opt/cni/bin";

/// Reports replaced or missing plugin binaries. `configuration` is the CNI configuration that cnm generates, without
/// the plugins that other programs have added to the installed file.
pub(super) fn examine(configuration: &Value, advertisement: &Advertisement) -> anyhow::Result<Vec<Problem>> {
    let mut runtime = Runtime::from_environment();
    runtime.path = DIRECTORY.into();
    let generated_types = plugin_types(configuration);
    let mut problems = Vec::new();

    if let Some(driver) =
        generated_types.first().filter(|name| runtime.has_plugin(name) && !runtime.is_own_plugin(name))
    {
        // In the mode `wireguard`, another `ptp` is critical, because the packets would bypass the encryption.
        let severity = if advertisement.mode == Mode::Wireguard { Severity::Critical } else { Severity::Warning };
        let msg = format!(
            "another program has replaced the plugin {driver} on this node; after a reboot, this node may send \
             traffic for other nodes' pods through its default route, without encryption"
        );
        problems.push(Problem::new(severity, msg, "delete cnm's pod on this node; the new pod installs the plugins"));
    }

    // A missing binary is only a warning, because the runtime may find it in another directory.
    for name in plugin_types(&files::read_installed_conflist()?.unwrap_or_default()) {
        if !generated_types.contains(&name) && !runtime.has_plugin(name) {
            let msg = format!(
                "{INSTALLED_CONFLIST} names the plugin {name}, whose binary was not found; new pods \
                 may not start"
            );
            problems.push(Problem::warning(
                msg,
                "if you have uninstalled the program that added the plugin, delete that .conflist file; cnm \
                 recreates it without the plugin",
            ));
        }
    }
    Ok(problems)
}
