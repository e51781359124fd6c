//! Checks whether another CNI configuration file takes precedence over cnm's file.
//!
//! The container runtime sets up pods with only one file in `/etc/cni/net.d`: the file whose name sorts first. A file
//! that sorts before `10-cnm.conflist` is therefore a fault if it belongs to another pod network.
//!
//! Such a file is fine if it delegates to cnm's network, as the files of Multus and Istio do. But it may embed a copy
//! of cnm's configuration, and that copy must be up to date.

use std::fs;
use std::path::Path;

use cni_runtime::configuration::first_file;
use cni_runtime::runtime::Runtime;
use linux::Linux;
use model::{AttachmentId, Kernel, KernelNames, LinkName, Netns, Problem};
use pod_routes::NETWORK;
use serde_json::Value;

use crate::conflist;
use crate::files::{self, INSTALLED_CONFLIST};

const COPY_ADVICE: &str = "on this node, restart the pod that writes that file (for example, the Multus pod)";

/// Whether the runtime has a configuration for pods.
pub(super) fn has_any_file() -> anyhow::Result<bool> {
    Ok(first_file(&Path::new(INSTALLED_CONFLIST).with_file_name(""))?.is_some())
}

/// Returns a problem if a file that sorts before cnm's file connects pods to another network, or embeds an outdated
/// copy of cnm's `configuration`.
pub(super) fn examine(configuration: &Value) -> anyhow::Result<Option<Problem>> {
    let own_file = Path::new(INSTALLED_CONFLIST);
    let Some(file) = first_file(&own_file.with_file_name(""))?.filter(|file| file != own_file) else { return Ok(None) };
    let text = match files::read(&file.to_string_lossy())? {
        Some(text) => text,
        // The runtime can follow a symlink whose target is not mounted in cnm's pod.
        None if file.is_symlink() => String::new(),
        // The file was deleted meanwhile. The next round examines the remaining files.
        None => return Ok(None),
    };
    let content: Value = serde_json::from_str(&text).unwrap_or_default();

    // The best evidence that the other file delegates to cnm's network is a running pod that was set up with that file:
    // either the pod is in cnm's network or it is not. Without such a pod, guess from the file's text. A delegating
    // file, such as Multus's, contains the name of cnm's network or the path of cnm's file.
    let text = content.to_string();
    let mentions_cnm = text.contains(&format!("\"{NETWORK}\"")) || text.contains("/10-cnm.conflist\"");
    let delegates_to_cnm = match examine_recent_pods(&file, conflist::network_name(&content).unwrap_or_default())? {
        RecentPods::SomeUseCnm => true,
        RecentPods::AllUseOtherNetwork => false,
        RecentPods::NoneRunning => mentions_cnm,
    };
    if !delegates_to_cnm {
        let msg = format!(
            "new pods get the network of {} instead of cnm's network, because the runtime uses the file whose \
             name sorts first",
            file.display()
        );
        return Ok(Some(Problem::critical(msg, "remove the other pod network, and delete its file on this node")));
    }

    let Some(copy) = conflist::find_copy(&content) else { return Ok(None) };
    // To see whether the embedded copy is up to date, merge cnm's current values into it and check that nothing
    // changes. This tolerates additional keys in the copy.
    let mut updated = conflist::merge(copy, configuration);
    // Ignore a different `cniVersion`: Multus has an option that changes this key when it copies cnm's configuration.
    conflist::copy_cni_version(copy, &mut updated);
    if updated == *copy {
        return Ok(None);
    }
    let msg = format!("new pods use an outdated copy of cnm's network configuration in {}", file.display());
    if !conflist::has_same_ranges(copy, configuration) {
        return Ok(Some(Problem::critical(format!("{msg}, with another podCIDR"), COPY_ADVICE)));
    }
    Ok(Some(Problem::error(msg, COPY_ADVICE)))
}

/// Which network the recent pods use. A pod is recent if it is running, and has started after the last change of the
/// CNI configuration file that the runtime uses.
enum RecentPods {
    SomeUseCnm,
    AllUseOtherNetwork,
    NoneRunning,
}

/// Checks whether the recent pods that the runtime has set up with the CNI configuration in `file` have an interface in
/// cnm's network.
///
/// `network` is the network name in `file`.
fn examine_recent_pods(file: &Path, network: &str) -> anyhow::Result<RecentPods> {
    let cache = Runtime::from_environment().cache;
    let changed_at = fs::metadata(file).and_then(|metadata| metadata.modified()).ok();
    let mut host = Linux::open(None)?;

    // Either of two signs shows that a pod is in cnm's network:
    // - The host has a veth with the name that cnm's `ptp` plugin derives for the pod.
    // - The CNI cache has a result for the pod in cnm's network. This sign is needed because the installed `ptp` may be
    //   another project's plugin, which names veths differently.
    let delegated = cache.read_network(NETWORK)?.saved_results;
    let mut recent_pods = RecentPods::NoneRunning;
    for pod in cache.read_network(network)?.saved_results {
        if cache.saved_at(&pod) < changed_at || !Path::new(&pod.netns).exists() {
            continue;
        }
        let veth = AttachmentId::new(NETWORK, &pod.id.container, &pod.id.ifname).host_link();
        if host.link(Netns::Host, &LinkName::Name(veth))?.is_some()
            || delegated.iter().any(|other| other.id.container == pod.id.container)
        {
            return Ok(RecentPods::SomeUseCnm);
        }
        recent_pods = RecentPods::AllUseOtherNetwork;
    }
    Ok(recent_pods)
}
