//! Takes over the containers that the CNI reference plugins connected before cnm replaced those plugins. `cnm upgrade`
//! calls this module.
//!
//! cnm repairs a container's network only if the container's link has cnm's mark. The reference plugins set no such
//! mark, so this module adds it as a link alias.
//!
//! Marking is safe only if the runtime will call cnm's plugins for DEL, because the reference plugins would not remove
//! what a repair has added. cnm does not know from which directory the runtime runs its plugins. So it marks a
//! container only if both of these conditions hold:
//!
//! - cnm has replaced the network's main plugin, and the container was connected before that. If another project's
//!   plugin has connected a container later, the runtime evidently does not use cnm's plugin.
//! - No known plugin directory still has another project's binary of the main plugin.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::ok_unless_unreadable;
use cni_runtime::container;
use cni_runtime::endpoint::{LinkState, Locator, NetnsState};
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{DEFAULT_CNI_PATH, Runtime};
use cni_runtime::sandbox::Sandbox;
use model::errno::is_temporary;
use model::{Change, Kernel, KernelNames, LinkName};
use system::file::is_failed_read;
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

/// Marks the links of containers that the CNI reference plugins have connected, so that cnm repairs these containers.
/// Returns the number of links that were marked.
///
/// Warns of each container whose take-over fails, and continues with the next one.
pub fn mark_endpoints(runtime: &Runtime) -> Result<usize, Error> {
    let saved_results = runtime.saved_results()?;
    let locator = Locator::default();
    let mut replacement_times = HashMap::new();
    let mut count = 0;
    for saved in &saved_results {
        match mark_endpoint(runtime, &locator, &mut replacement_times, saved) {
            Ok(is_marked) => count += usize::from(is_marked),
            Err(error) => runtime.warn(format!(
                "cannot take over {} in network {}: {error}; correct that error, and run `cnm upgrade` again",
                container::describe(saved),
                saved.id.network
            )),
        }
    }
    Ok(count)
}

/// The results of [`time_of_replacement`], by the plugin's name.
type ReplacementTimes = HashMap<String, Result<Option<SystemTime>, Error>>;

/// Whether cnm has replaced a container's main plugin after the container was connected.
fn predates_replacement(
    runtime: &Runtime,
    replacement_times: &mut ReplacementTimes,
    saved: &SavedResult,
) -> Result<bool, Error> {
    let Some(network) = ok_unless_unreadable(network_of(runtime, saved))? else { return Ok(false) };
    let main_plugin = network.main_plugin();
    if main_plugin.kind() == PluginKind::Loopback {
        return Ok(false);
    }
    let replaced_at = replacement_times
        .entry(main_plugin.name.clone())
        .or_insert_with_key(|name| time_of_replacement(runtime, name))
        .clone()?;
    // The runtime saves the result of ADD, so the time of that file shows when the container was connected.
    // When cnm moves a port, it exchanges the times of one container's files.
    Ok(runtime.cache.try_saved_at(saved)?.zip(replaced_at).is_some_and(|(saved_at, time)| saved_at <= time))
}

/// Returns the time at which cnm replaced the plugin with this name. Returns `None` if cnm has not replaced it, or if a
/// plugin directory still has another project's binary of that name.
fn time_of_replacement(runtime: &Runtime, name: &str) -> Result<Option<SystemTime>, Error> {
    let mut replacement_times = Vec::new();
    let directories = runtime.path.split(':').chain(DEFAULT_CNI_PATH.split(':')).chain(BUNDLED_PLUGINS);
    for directory in directories.filter(|directory| !directory.is_empty()).map(Path::new) {
        let binary = directory.join(name);
        if if_present(&binary, fs::metadata(&binary))?.is_none() {
            continue;
        }
        match is_own_binary(&binary) {
            Ok(true) => {}
            Err(error) if is_failed_read(&error) => return Err(Error::io("read", &binary, error)),
            _ => return Ok(None),
        }
        // `cnm install` and the Debian package keep the replaced plugin as a hard link at one of these paths. Adding or
        // removing a hard link updates a file's ctime, so the backup's ctime is the time of the replacement.
        for backup in [directory.join(REPLACED).join(name), directory.join(format!("{name}.distrib"))] {
            replacement_times.extend(if_present(&backup, fs::symlink_metadata(&backup))?.and_then(|backup| {
                Some(Duration::new(backup.ctime().try_into().ok()?, backup.ctime_nsec().try_into().ok()?))
            }));
        }
    }
    Ok(replacement_times.into_iter().max().map(|time| SystemTime::UNIX_EPOCH + time))
}

/// Returns the `metadata` of the file at `path`, or `None` if no runtime finds a file there.
fn if_present(path: &Path, metadata: io::Result<Metadata>) -> Result<Option<Metadata>, Error> {
    match metadata {
        Err(error) if is_temporary(&error) => Err(Error::io("read", path, error)),
        metadata => Ok(metadata.ok()),
    }
}

/// Sets cnm's alias on the link of an endpoint that another project's plugin has created, if cnm has replaced that
/// plugin since.
///
/// Returns `false` if nothing was changed: the link is gone, is already marked as cnm's, or has another alias. Or the
/// runtime may still call another project's plugin.
fn mark_endpoint(
    runtime: &Runtime,
    locator: &Locator,
    replacement_times: &mut ReplacementTimes,
    saved: &SavedResult,
) -> Result<bool, Error> {
    let endpoint = locator.try_locate(saved)?;
    if endpoint.netns_state != NetnsState::Exists || endpoint.link_state != LinkState::Foreign {
        return Ok(false);
    }
    let Some((netns, link)) = endpoint.link else { return Ok(false) };
    // Never overwrite an alias: `host-device` stores the link's original name there.
    if !link.alias.is_empty() || !predates_replacement(runtime, replacement_times, saved)? {
        return Ok(false);
    }

    let set_alias = Change::Alias(LinkName::Index(link.index), saved.id.alias(&saved.ip_nets()));
    let mut kernel = Sandbox::at(&endpoint.netns).open()?;
    // Give the container's network namespace an id (nsid) on the host, as cnm's ADD does. When cnm later looks for a
    // marked link, it ignores namespaces without an nsid.
    kernel.assign_sandbox_id()?;
    kernel.apply(netns, &[set_alias]).into_iter().collect::<Result<(), _>>()?;
    Ok(true)
}
