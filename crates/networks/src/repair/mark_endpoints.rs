//! Marks the endpoints of the reference plugins that cnm has replaced, so that they are repaired.
//!
//! A mark promises that cnm will execute the endpoint's DEL. The runtime's directory of plugins is unknown. So the
//! driver must have been replaced after the container was connected, and no other copy of it may be left in a directory
//! that runtimes use.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use cni::Error;
use ipnet::IpNet;
use libcni::cache::Attachment;
use libcni::endpoint::{LinkState, Locator, NetnsState};
use libcni::plugin_chain::network_of;
use libcni::plugin_kind::PluginKind;
use libcni::runtime::{PLUGINS, Runtime};
use libcni::sandbox::Sandbox;
use model::{Change, Kernel, LinkName};
use system::programs::is_own_binary;

/// The subdirectory in which `cnm install` keeps the plugins that it has replaced.
pub const REPLACED: &str = "replaced-by-cnm";

/// The directories of runtimes that bring their own plugins: k3s, MicroK8s, GKE, Apptainer and Singularity.
const BUNDLED_PLUGINS: [&str; 8] = [
    "/var/lib/rancher/k3s/data/cni",
    "/var/lib/rancher/k3s/data/current/bin",
    "/var/snap/microk8s/current/opt/cni/bin",
    "/home/kubernetes/bin",
    "/usr/libexec/apptainer/cni",
    "/usr/local/libexec/apptainer/cni",
    "/usr/libexec/singularity/cni",
    "/usr/local/libexec/singularity/cni",
];

/// Marks the endpoints whose DEL cnm will execute. Returns how many.
pub fn mark_endpoints(runtime: &Runtime) -> Result<usize, Error> {
    let attachments = runtime.attachments()?;
    let locator = Locator::default();
    let mut times = HashMap::new();
    let mut count = 0;
    for attachment in &attachments {
        let Ok(network) = network_of(runtime, attachment) else { continue };
        let driver = network.main_plugin();
        if driver.kind() == PluginKind::Loopback {
            continue;
        }
        let replaced =
            *times.entry(driver.name.clone()).or_insert_with_key(|driver| time_of_replacement(runtime, driver));
        let is_older = runtime.cache.saved_at(attachment).zip(replaced).is_some_and(|(saved, time)| saved <= time);
        count += usize::from(is_older && mark(&locator, attachment).is_some());
    }
    Ok(count)
}

/// When cnm has replaced the plugin `kind`. `None` if it has not, or if there is another one.
fn time_of_replacement(runtime: &Runtime, kind: &str) -> Option<SystemTime> {
    let mut times = Vec::new();
    let directories = runtime.path.split(':').chain(PLUGINS.split(':')).chain(BUNDLED_PLUGINS).map(Path::new);
    for directory in directories.filter(|directory| directory.join(kind).exists()) {
        if !is_own_binary(&directory.join(kind)).ok()? {
            return None;
        }
        // Where `cnm install` and the Debian package keep the replaced plugin.
        let backups = [directory.join(REPLACED).join(kind), directory.join(format!("{kind}.distrib"))];
        times.extend(backups.iter().filter_map(|backup| {
            let backup = fs::symlink_metadata(backup).ok()?;
            Some(Duration::new(backup.ctime().try_into().ok()?, backup.ctime_nsec().try_into().ok()?))
        }));
    }
    Some(SystemTime::UNIX_EPOCH + times.into_iter().max()?)
}

/// Sets the alias of an endpoint's link. `None` if it has one, or does not exist.
fn mark(locator: &Locator, attachment: &Attachment) -> Option<()> {
    let endpoint = locator.locate(attachment);
    let is_foreign = (endpoint.netns_state, endpoint.link_state) == (NetnsState::Exists, LinkState::Foreign);
    // host-device keeps the link's name on the host in the alias.
    let (netns, link) = endpoint.link.filter(|(_, link)| is_foreign && link.alias.is_empty())?;

    let addresses: Vec<IpNet> = attachment.addresses().iter().filter_map(|address| address.parse().ok()).collect();
    let mut kernel = Sandbox::at(&endpoint.netns).open().ok()?;
    kernel.assign_sandbox_id().ok()?;
    kernel.apply(netns, &[Change::Alias(LinkName::Index(link.index), attachment.owner().alias(&addresses))]).pop()?.ok()
}
