//! Removes the stale state of deleted containers from one network, for `cnm prune` and `cnm network rm`.
//!
//! Pruning first calls DEL for each attachment whose endpoint is gone, and then calls each plugin's GC. GC removes the
//! state of every attachment that is not listed in `cni.dev/valid-attachments`. To protect running containers, pruning
//! puts two kinds of attachments on that list: those with a saved result that are still in use, and those that have an
//! endpoint but no saved result.
//!
//! Runtimes start containers meanwhile. So each DEL, and the GC, first blocks the network's ADDs and then looks again.
//! The ADDs can go on between these steps, and so do not time out behind many DELs.
//!
//! If a network's configuration was deleted, GC cannot be called. This module then deletes the network's links itself.

use std::fs::File;

use cni_protocol::{Command, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::endpoint::Locator;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::{detach, join_errors};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{ContainerVariables, Runtime, lock_network};
use cni_runtime::sandbox::lock;
use linux::Linux;
use model::{AttachmentId, Link, LockMode};
use serde_json::{Value, json};
use system::lock::add::{self, Adds};
use system::progress;

use crate::cluster::definitions;
use crate::cni_status::gc_or_status_request;
use crate::remove::unknown;
use crate::store::docker::{PLACEHOLDER_IFNAME, recent_placeholders};

/// The options of `cnm prune`, which select the attachments to remove.
#[derive(Debug, Clone, Default)]
pub struct PruneOptions {
    /// Also disconnect the containers that still exist.
    pub all: bool,
    /// The containers that `--keep` protects from being disconnected.
    pub keep: Vec<Keep>,
    /// Only report what would be removed.
    pub dry_run: bool,
}

/// An argument of `--keep`: a container that pruning must not disconnect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keep {
    container_id: String,
    /// The interface to keep, or `None` to keep all of the container's interfaces.
    ifname: Option<String>,
}

impl Keep {
    /// Parses `ID` or `ID:INTERFACE`. A container id has no colon.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (id, ifname) = text.split_once(':').map_or((text, None), |(id, ifname)| (id, Some(ifname)));
        cni_protocol::validate_container_id(id)
            .and_then(|()| ifname.map_or(Ok(()), cni_protocol::validate_ifname))
            .map_err(|error| error.to_string())?;
        Ok(Self { container_id: id.to_owned(), ifname: ifname.map(str::to_owned) })
    }

    fn matches(&self, id: &AttachmentId) -> bool {
        self.container_id == id.container && self.ifname.as_ref().is_none_or(|name| *name == id.ifname)
    }
}

/// What pruning has removed from one network, or would remove with `--dry-run`.
#[derive(Debug, Default)]
pub struct Report {
    /// The name of the network.
    pub network: String,
    /// The disconnected attachments.
    pub removed: Vec<SavedResult>,
    /// The attachments that stay connected.
    pub kept: Vec<SavedResult>,
    /// The names of the deleted host links. They are listed only for a network whose configuration was deleted.
    pub links: Vec<String>,
    /// The plugins whose GC was called.
    pub called: Vec<String>,
    /// A note for the user that explains why GC was skipped for some or all plugins.
    pub note: Option<String>,
    /// Whether the network itself was removed.
    pub is_network_removed: bool,
}

impl Report {
    pub(crate) fn new(network: &str) -> Self {
        Self { network: network.to_owned(), ..Self::default() }
    }

    fn or_errors(self, errors: &[Error]) -> Result<Self, Error> {
        join_errors(errors).map_err(|error| error.context(format!("network {}", self.network)))?;
        Ok(self)
    }

    /// Whether pruning has found nothing in the network: neither an attachment nor an unused link.
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.kept.is_empty() && self.links.is_empty()
    }
}

/// Prunes one network.
pub(crate) struct Pruner<'a> {
    runtime: &'a Runtime,
    options: &'a PruneOptions,
    saved_results: Vec<SavedResult>,
    /// The network's endpoints, as found in the kernel. This includes containers for which cnm finds no saved CNI
    /// result, for example because their runtime saves its results in another directory.
    connected: Vec<AttachmentId>,
    locator: Locator,
}

impl<'a> Pruner<'a> {
    /// Reads the saved results and the endpoints of a network.
    pub(crate) fn new(runtime: &'a Runtime, options: &'a PruneOptions, network: &str) -> Result<Self, Error> {
        let connected = lifecycle::connected_endpoints(&mut Linux::open(None)?, Some(network))?;
        let content = runtime.cache.read_network(network)?;
        // GC would release the addresses of a running container whose saved result could not be read.
        if !options.all {
            content.check_complete()?;
        }
        let saved_results = runtime.take_valid_results(content);
        Ok(Self { runtime, options, saved_results, connected, locator: Locator::default() })
    }

    /// Locks a network, reads its saved results, and calls `prune`. Without the lock, `cnm connect` could add a
    /// container after they were read, and GC would disconnect that container.
    pub(super) fn with_lock(
        runtime: &'a Runtime,
        options: &'a PruneOptions,
        network: &str,
        prune: impl FnOnce(&Self) -> Result<Report, Error>,
    ) -> Result<Report, Error> {
        let _lock = lock_network(network, LockMode::Exclusive)?;
        prune(&Self::new(runtime, options, network)?)
    }

    /// Calls DEL for a network's stale attachments, and then the GC of its plugins.
    pub(crate) fn prune_network(&self, network: &NetworkConfig) -> Result<Report, Error> {
        // Fail before changing anything if `cniVersion` is unknown.
        network.known_version()?;
        let mut report = Report::new(&network.name);
        let mut errors = self.detach_stale(&mut report);

        let _add_lock = if self.options.dry_run { None } else { Some(add::block(Adds::ToNetwork(&network.name))?) };
        let listed_at = host_local::file_time();
        // A dry run blocks no ADD and deletes nothing, so it need not look again.
        let current = if self.options.dry_run { self } else { &Self::new(self.runtime, self.options, &network.name)? };
        for saved in current.saved_results.iter().cloned().chain(current.unsaved_attachments()) {
            if report.kept.iter().any(|kept| kept.id == saved.id) {
                continue;
            }
            if current.must_keep(&saved) {
                report.kept.push(saved);
            } else if self.options.all && self.saved_results.iter().all(|listed| listed.id != saved.id) {
                // This container had no saved result, so it got no DEL. GC disconnects it, unless the network's main
                // plugin is another project's.
                let is_removed = self.runtime.for_network(network).is_own_plugin(&network.main_plugin().name);
                if is_removed { report.removed.push(saved) } else { report.kept.push(saved) }
            }
        }
        if self.options.dry_run {
            return report.or_errors(&errors);
        }

        // Skip GC if the network has a container whose id cnm does not know, unless the user has given `--all`. Such a
        // container cannot be listed in `cni.dev/valid-attachments`, so GC would release its addresses.
        //
        // This happens if a reference plugin has connected the container, and no CNI result was saved. Unlike cnm's
        // plugins, the reference plugins do not write the container id into the alias of the host's veth.
        let known_results = [&self.saved_results[..], &current.saved_results].concat();
        if let Some(link) = unknown::find_veth(self.runtime, network, &known_results)?
            && !self.options.all
        {
            report.note = Some(format!(
                "skipped the plugins' cleanup: it would release the addresses of an unknown container, which is \
                 connected through {link}; stop that container, and run `cnm prune` again"
            ));
            return report.or_errors(&errors);
        }

        let mut valid_attachments = self.valid_attachments(&report.kept);
        // While Docker starts or stops a container in an overlay, the container's address is reserved under a
        // placeholder. List these ids as valid, so that GC keeps their addresses.
        if definitions::is_agent_overlay(network) || network.metadata.origin == Origin::Docker {
            for id in recent_placeholders(&network.name)? {
                valid_attachments.push(gc_entry(&id, PLACEHOLDER_IFNAME));
            }
        }

        errors.extend(self.call_gc(network, &valid_attachments, listed_at, &mut report));
        report.or_errors(&errors)
    }

    /// Calls the GC of a network's plugins, and returns the errors. Records in `report` which plugins were called, and
    /// why the others were skipped. `listed_at` is the value of [`host_local::LISTED_AT`].
    fn call_gc(
        &self,
        network: &NetworkConfig,
        valid_attachments: &[Value],
        listed_at: i64,
        report: &mut Report,
    ) -> Vec<Error> {
        let mut errors = Vec::new();
        let runtime = &self.runtime.for_network(network);
        let mut notes = Vec::new();
        for plugin in &network.plugins {
            let mut request = match prepare_gc(runtime, network, plugin) {
                Ok(request) => request,
                Err(reason) => {
                    notes.push(format!("skipped the cleanup by plugin {}: {reason}", plugin.name));
                    continue;
                }
            };
            // The CNI specification defines `cni.dev/valid-attachments`. Go's libcni also sends the list as
            // `cni.dev/attachments` since version 1.2.3, so send both keys.
            request["cni.dev/valid-attachments"] = json!(valid_attachments);
            request["cni.dev/attachments"] = json!(valid_attachments);
            if !self.options.all && runtime.is_own_plugin(&plugin.name) {
                request[host_local::LISTED_AT] = listed_at.to_string().into();
            }
            match runtime.call(Command::Gc.as_str(), plugin, &request, &ContainerVariables::default()) {
                Ok(_) => report.called.push(plugin.listed_name().to_owned()),
                Err(error) => errors.push(error),
            }
        }
        report.note = Some(notes.join("\n  ")).filter(|notes| !notes.is_empty());
        errors
    }

    /// Prunes a network whose configuration file was deleted. Calls DEL with the copy of the configuration in each
    /// saved CNI result, and then deletes unused host links, such as the bridge.
    pub(crate) fn prune_without_configuration(&self, name: &str) -> Result<Report, Error> {
        let mut report = Report::new(name);
        report.note = Some("its configuration was deleted".into());
        let mut errors = self.detach_stale(&mut report);
        match self.delete_unused_links(name) {
            Ok(links) => report.links = links.into_iter().map(|link| link.name).collect(),
            Err(error) => errors.push(error),
        }
        report.or_errors(&errors)
    }

    /// Deletes a network's host links if no container uses them, and returns them.
    fn delete_unused_links(&self, network: &str) -> Result<Vec<Link>, Error> {
        let mut host = Linux::open(None)?;
        let links = lifecycle::unused_links(&mut host, network)?;
        if self.options.dry_run {
            return Ok(links);
        }
        let _add_lock = add::block(Adds::ToNetwork(network))?;
        // Another network may share the bridge.
        let _bridge_locks: Vec<File> =
            links.iter().map(|link| add::block(Adds::ToBridge(&link.name))).collect::<Result<_, _>>()?;
        lifecycle::delete_unused_links(&mut host, network)
    }

    /// Calls DEL for the network's stale attachments. Records the kept and the removed attachments in the report, and
    /// returns the errors.
    fn detach_stale(&self, report: &mut Report) -> Vec<Error> {
        let mut errors = Vec::new();
        for saved in progress::count("container", &self.saved_results) {
            match self.detach_if_stale(saved) {
                Ok(true) => report.removed.push(saved.clone()),
                Ok(false) => report.kept.push(saved.clone()),
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    /// Calls DEL for an attachment, unless it must be kept. Returns whether it is stale.
    fn detach_if_stale(&self, saved: &SavedResult) -> Result<bool, Error> {
        if self.must_keep(saved) {
            return Ok(false);
        }
        if self.options.dry_run {
            return Ok(true);
        }

        let resolved = self.locator.resolve(saved);
        let _sandbox_lock = lock(&resolved.netns)?;
        let _add_lock = add::block(Adds::ToNetwork(&saved.id.network))?;
        if !self.options.all && self.has_returned(saved)? {
            return Ok(false);
        }
        detach(self.runtime, &resolved).map(|()| true)
    }

    /// Whether a runtime has connected the container of a stale attachment again, under the same id.
    fn has_returned(&self, stale: &SavedResult) -> Result<bool, Error> {
        if lifecycle::connected_endpoints(&mut Linux::open(None)?, Some(&stale.id.network))?.contains(&stale.id) {
            return Ok(true);
        }
        // Another project's plugin marks no link.
        Ok(self.runtime.cache.try_read_again(stale)?.is_some_and(|current| current.result != stale.result))
    }

    /// Whether `--keep` names the attachment, or its container is still connected and the user has not given `--all`.
    fn must_keep(&self, saved: &SavedResult) -> bool {
        if self.options.keep.iter().any(|keep| keep.matches(&saved.id)) {
            return true;
        }
        if self.options.all {
            return false;
        }
        self.connected.contains(&saved.id) || self.locator.locate(saved).is_in_use
    }

    /// Returns the attachments that exist in the kernel, but for which cnm finds no saved result.
    fn unsaved_attachments(&self) -> impl Iterator<Item = SavedResult> {
        let unsaved = self.connected.iter().filter(|id| self.saved_results.iter().all(|saved| saved.id != **id));
        unsaved.map(|id| SavedResult { id: id.clone(), ..SavedResult::default() })
    }

    /// Returns the attachments that GC must keep, as the value of `cni.dev/valid-attachments`.
    ///
    /// A container that `--keep` names is listed even without a saved result, because its runtime may save results
    /// elsewhere. Its interface defaults to `eth0`.
    fn valid_attachments(&self, kept: &[SavedResult]) -> Vec<Value> {
        let mut entries = Vec::from_iter(kept.iter().map(|saved| gc_entry(&saved.id.container, &saved.id.ifname)));
        for keep in &self.options.keep {
            if !kept.iter().any(|saved| keep.matches(&saved.id)) {
                entries.push(gc_entry(&keep.container_id, keep.ifname.as_deref().unwrap_or("eth0")));
            }
        }
        entries
    }
}

/// Returns an entry of `cni.dev/valid-attachments`.
fn gc_entry(container: &str, ifname: &str) -> Value {
    json!({"containerID": container, "ifname": ifname})
}

/// Returns the request for a plugin's GC, or the reason why the plugin is skipped.
fn prepare_gc(runtime: &Runtime, network: &NetworkConfig, plugin: &Plugin) -> Result<Value, String> {
    // `disableGC` exists because GC disconnects any running container that is missing from the list of valid
    // attachments. With cnm's plugins, no container is missing, because cnm finds all their containers in the kernel.
    // The key `disableGC` therefore counts only for the plugins of other projects.
    if network.disable_gc && !runtime.is_own_plugin(&plugin.name) {
        return Err("the network sets disableGC".into());
    }
    // Skip Multus, whose GC can disconnect running pods. It replaces cnm's list of valid attachments with its own list,
    // which lacks the pods that were started before Multus was installed.
    if plugin.kind() == PluginKind::Multus {
        return Err("it could disconnect running pods".into());
    }
    let reason = "the plugin must support CNI 1.1.0, and the network must have \"1.1.0\" in cniVersion or cniVersions";
    gc_or_status_request(runtime, network, plugin).map_err(|error| error.to_string())?.ok_or_else(|| reason.into())
}
