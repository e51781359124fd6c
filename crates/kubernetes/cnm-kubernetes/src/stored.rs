//! Reads the node's CNI configuration as earlier releases have written it, and converts it to today's form.

use anyhow::ensure;
use cni_runtime::cache::SavedResult;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use serde_json::Value;

use crate::{conflist, files};

/// Fails if the node's pods are in an overlay, as 0.2.0 sets it up. To route them instead would cut them off, and send
/// their packets in clear text if the overlay is encrypted.
pub fn refuse_overlay() -> anyhow::Result<()> {
    ensure!(
        !files::read_installed_conflist()?.is_some_and(|installed| is_overlay(&installed)),
        "this node uses the mode `overlay`, which this version does not have; no file was changed. Apply the manifest \
         of cnm 0.9.0, change over to MODE=vxlan or MODE=wireguard as the changelog describes, and repeat the upgrade"
    );
    Ok(())
}

fn is_overlay(installed: &Value) -> bool {
    conflist::plugin_kind(&installed["plugins"][0]) == PluginKind::Overlay
}

/// Deletes the key `cniVersions`, which 0.3.0 writes. With it, Multus returns a result that containerd 1.6 refuses.
pub(crate) fn without_former_keys(mut installed: Value) -> Value {
    if let Some(object) = installed.as_object_mut() {
        object.remove("cniVersions");
    }
    installed
}

/// Whether the node's `installed` CNI configuration has the standard names, like `ptp`, as 0.7.0 writes them.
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn the_file_of_each_release_keeps_its_pod_cidr_or_is_refused() {
        let trees = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/stored")).unwrap();
        let mut overlays = Vec::new();
        let mut routed_count = 0;
        for tree in trees.map(|entry| entry.unwrap().path()).filter(|tree| tree.join("node").exists()) {
            let file = tree.join("node/etc/cni/net.d/10-cnm.conflist");
            let installed: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
            if is_overlay(&installed) {
                overlays.push(tree.file_name().unwrap().to_owned());
                continue;
            }

            let pod_cidrs = conflist::valid_subnets(&installed).unwrap();
            let mut wanted = pod_routes::configuration(&pod_cidrs, 1450);
            conflist::use_own_plugin_names(&mut wanted);
            let merged = conflist::merge(&without_former_keys(installed.clone()), &wanted);
            assert!(!pod_cidrs.is_empty() && conflist::has_same_ranges(&installed, &merged), "{}", file.display());
            assert_eq!(conflist::plugin_types(&merged), conflist::plugin_types(&wanted), "{}", file.display());
            assert!(merged["cniVersions"].is_null(), "{merged}");
            routed_count += 1;
        }
        assert_eq!(overlays, ["0.2.0"]);
        assert!(routed_count >= 7);
    }
}
