//! Finds plugins of the node's CNI configuration that another DaemonSet has replaced or deleted.

use libcni::runtime::Runtime;
use pod_routes::{Advertisement, Mode};
use problem::{Problem, Severity};
use serde_json::Value;

use crate::files::{self, INSTALLED};

/// Where the manifest mounts the node's plugins.
const DIRECTORY: &str = "/opt/cni/bin";

/// Returns the problems of the installed configuration. `configuration` is cnm's own part of it.
pub(super) fn examine(configuration: &Value, advertisement: &Advertisement) -> Vec<Problem> {
    let mut runtime = Runtime::from_environment();
    runtime.path = DIRECTORY.into();
    let own_types = plugin_types(configuration);
    let mut problems = Vec::new();

    if let Some(driver) = own_types.first().filter(|name| runtime.has_plugin(name) && !runtime.is_own_plugin(name)) {
        let severity = if advertisement.mode == Mode::Wireguard { Severity::Critical } else { Severity::Warning };
        let msg = format!(
            "another program has replaced the plugin {driver}, so after a boot, packets for other nodes' pods can take \
             the default route unencrypted"
        );
        problems.push(Problem::new(severity, msg, "delete cnm's pod on this node, so that it installs its plugins"));
    }

    // This is only a warning, because the runtime may search further directories.
    for name in plugin_types(&files::installed().unwrap_or_default()) {
        if !own_types.contains(&name) && !runtime.has_plugin(name) {
            let msg = format!("{INSTALLED} names the plugin {name}, which is missing, so new pods may not start");
            problems.push(Problem::warning(
                msg,
                "if its service mesh is uninstalled, delete that file; cnm writes it anew",
            ));
        }
    }
    problems
}

fn plugin_types(configuration: &Value) -> Vec<&str> {
    configuration["plugins"].as_array().into_iter().flatten().filter_map(|plugin| plugin["type"].as_str()).collect()
}
