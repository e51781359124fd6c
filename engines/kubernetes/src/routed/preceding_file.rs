//! Examines a file in `/etc/cni/net.d` whose name sorts before `10-cnm.conflist`, because the runtime uses only the
//! first file for pods.
//!
//! Such a file is a fault if it belongs to another pod network. It is fine if it delegates to cnm's network, as the
//! files of Multus and Istio do.

use std::fs;
use std::path::Path;

use libcni::configuration::first_file;
use libcni::runtime::Runtime;
use linux::Linux;
use model::{Kernel, LinkName, Netns, Owner};
use pod_routes::NETWORK;
use problem::Problem;
use serde_json::Value;

use crate::conflist;
use crate::files::INSTALLED_CONFLIST;

const COPY_ADVICE: &str = "restart the pod that writes that file on this node, such as Multus";

/// Checks the file that sorts before cnm's, if there is one. Returns a problem if that file gives new pods another
/// network, or contains an outdated copy of cnm's `configuration`.
pub(super) fn examine(configuration: &Value) -> anyhow::Result<Option<Problem>> {
    let own_file = Path::new(INSTALLED_CONFLIST);
    let Some(file) = first_file(&own_file.with_file_name(""))?.filter(|file| file != own_file) else { return Ok(None) };
    let content: Value = serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();

    // Find out whether `file` delegates to cnm. The best evidence is the pods that were started with it. If there are
    // none, search the file for cnm's network name or file name: Multus may refer to either.
    let text = content.to_string();
    let mentions_cnm = text.contains(&format!("\"{NETWORK}\"")) || text.contains("/10-cnm.conflist\"");
    let delegates_to_cnm = match examine_recent_pods(&file, conflist::network_name(&content).unwrap_or_default())? {
        RecentPods::SomeUseCnm => true,
        RecentPods::AllUseOtherNetwork => false,
        RecentPods::NoneRunning => mentions_cnm,
    };
    if !delegates_to_cnm {
        let msg = format!("new pods get the network of {}, because that file sorts first", file.display());
        return Ok(Some(Problem::critical(msg, "remove the other pod network, and delete its file on this node")));
    }

    let Some(copy) = conflist::find_copy(&content) else { return Ok(None) };
    // The copy is up to date if writing cnm's current values into it changes nothing. Additional keys are allowed.
    let mut updated = conflist::merge(copy, configuration);
    // Ignore a different `cniVersion`: Multus has an option to change it in its copy of cnm's configuration.
    conflist::copy_cni_version(copy, &mut updated);
    if updated == *copy {
        return Ok(None);
    }
    let msg = format!("new pods get an outdated copy of cnm's network from {}", file.display());
    if !conflist::has_same_ranges(copy, configuration) {
        return Ok(Some(Problem::critical(format!("{msg}, with another podCIDR"), COPY_ADVICE)));
    }
    Ok(Some(Problem::error(msg, COPY_ADVICE)))
}

/// The network of the pods that have started since a CNI configuration file was last changed.
enum RecentPods {
    SomeUseCnm,
    AllUseOtherNetwork,
    NoneRunning,
}

/// Checks whether the running pods that started after the last change of `file` have an interface in cnm's network.
///
/// `network` is the network name in `file`.
fn examine_recent_pods(file: &Path, network: &str) -> anyhow::Result<RecentPods> {
    let cache = Runtime::from_environment().cache;
    let changed_at = fs::metadata(file).and_then(|metadata| metadata.modified()).ok();
    let mut host = Linux::open(None)?;

    // A pod is in cnm's network if the host has a veth with the name that cnm derives for that pod. Another project's
    // `ptp` binary names the veth differently, so also look for the pod in the network's cached CNI results.
    let delegated = cache.read_network(NETWORK).unwrap_or_default().attachments;
    let mut recent_pods = RecentPods::NoneRunning;
    for pod in cache.read_network(network).unwrap_or_default().attachments {
        if cache.saved_at(&pod) < changed_at || !Path::new(&pod.netns).exists() {
            continue;
        }
        let veth = Owner::new(NETWORK, &pod.container_id, &pod.ifname).host_link();
        if host.link(Netns::Host, &LinkName::Name(veth))?.is_some()
            || delegated.iter().any(|other| other.container_id == pod.container_id)
        {
            return Ok(RecentPods::SomeUseCnm);
        }
        recent_pods = RecentPods::AllUseOtherNetwork;
    }
    Ok(recent_pods)
}
