//! Removes what belongs to deleted sandboxes, for `cnm prune` and `cnm network rm`.
//!
//! First calls DEL for each attachment whose sandbox is deleted, then GC of the plugins. GC removes everything of the attachments that
//! are not in its list. So these are listed: the attachments that runtimes have saved, and those that exist in the kernel. If the
//! configuration of a network was deleted, there is no plugin to call, so the links that our plugins created for it are deleted here.

use std::collections::BTreeSet;

use cni::{Code, Command, Error};
use linux::Linux;
use model::{LockMode, Owner};
use serde_json::{Value, json};

use crate::arguments::{Keep, PruneArguments};
use crate::cache::{Attachment, NetnsState, attached_to};
use crate::commands::status::request_of_1_1_0;
use crate::configuration::Network;
use crate::docker::endpoint_json;
use crate::docker_engine::recent_placeholders;
use crate::output::Style;
use crate::plugin_chain::{detach, join_errors};
use crate::runtime::{ContainerVariables, Runtime, lock_network};
use crate::sandbox::{lock, short_name};

/// What was removed of one network, or would be removed (`--dry-run`).
#[derive(Debug, Default)]
pub(super) struct Report {
    network: String,
    removed: Vec<Attachment>,
    pub(super) kept: Vec<Attachment>,
    /// Deleted links of the host, for a network without configuration.
    links: Vec<String>,
    /// The plugins whose GC was called.
    called: Vec<String>,
    /// What was not done, and why.
    note: Option<String>,
    /// Whether the network itself was removed.
    pub(super) is_network_removed: bool,
}

impl Report {
    pub(super) fn new(network: &str) -> Self {
        Self { network: network.to_owned(), ..Self::default() }
    }

    /// This report, or an error if there are errors.
    fn or_errors(self, errors: &[Error]) -> Result<Self, Error> {
        if errors.is_empty() { Ok(self) } else { Err(join_errors(errors).context(format!("network {}", self.network))) }
    }

    /// Whether the network has no attachments and no unused links.
    fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.kept.is_empty() && self.links.is_empty()
    }

    pub(super) fn text(&self, dry_run: bool, style: Style) -> String {
        let (disconnected, deleted, removal) = if dry_run {
            ("would be disconnected", "links that would be deleted", "the network would be removed")
        } else {
            ("disconnected", "deleted links", "removed the network")
        };
        let removal = format!("{removal}, because no container uses it\n");
        if self.is_network_removed && self.is_empty() {
            return format!("{}: {removal}", self.network);
        }
        let mut text = format!("{}: {} {disconnected}, {} kept\n", self.network, self.removed.len(), self.kept.len());
        for Attachment { ifname, netns, container_id, .. } in &self.removed {
            text.push_str(&format!("  {} {ifname} of {} ({container_id})\n", style.bold("-"), short_name(netns)));
        }
        if !self.links.is_empty() {
            text.push_str(&format!("  {deleted}: {}\n", self.links.join(", ")));
        }
        if !self.called.is_empty() {
            text.push_str(&format!("  plugins that have cleaned up: {}\n", self.called.join(", ")));
        }
        if let Some(note) = &self.note {
            text.push_str(&format!("  {note}\n"));
        }
        if self.is_network_removed {
            text.push_str(&format!("  {removal}"));
        }
        text
    }

    pub(super) fn json(&self, dry_run: bool) -> Value {
        let endpoints = |attachments: &[Attachment]| attachments.iter().map(endpoint_json).collect::<Vec<_>>();
        json!({
            "network": self.network,
            "dryRun": dry_run,
            "removed": endpoints(&self.removed),
            "kept": endpoints(&self.kept),
            "links": self.links,
            "asked": self.called,
            "note": self.note,
            "networkRemoved": self.is_network_removed,
        })
    }
}

/// Removes what belongs to deleted sandboxes.
pub(super) struct Pruner<'a> {
    pub(super) runtime: &'a Runtime,
    pub(super) arguments: &'a PruneArguments,
    /// The saved attachments of all networks.
    attachments: Vec<Attachment>,
    /// Those that exist in the kernel. A runtime may have saved them elsewhere.
    connected: Vec<Owner>,
}

impl<'a> Pruner<'a> {
    /// Reads the attachments.
    pub(super) fn new(runtime: &'a Runtime, arguments: &'a PruneArguments) -> Result<Self, Error> {
        let connected = lifecycle::connected_endpoints(&mut open_host()?)?;
        Ok(Self { runtime, arguments, attachments: runtime.attachments()?, connected })
    }

    /// Locks a network, and prunes it with the attachments that exist then. GC would disconnect a container that `cnm` has connected
    /// since the attachments were read.
    pub(super) fn with_lock(
        &self,
        network: &str,
        prune: impl FnOnce(&Pruner<'_>) -> Result<Report, Error>,
    ) -> Result<Report, Error> {
        let _lock = lock_network(network, LockMode::Exclusive)?;
        prune(&Pruner::new(self.runtime, self.arguments)?)
    }

    pub(super) fn prune_one(&self, name: &str) -> Result<Report, Error> {
        cni::validate_network_name(name)?;
        match self.runtime.network(name) {
            Ok(network) => self.prune_network(&network),
            Err(error) if error.code == Code::InvalidConfig => {
                let report = self.prune_without_configuration(name)?;
                if report.is_empty() { Err(error) } else { Ok(report) }
            }
            Err(error) => Err(error),
        }
    }

    /// Prunes all networks except `unused`, which are removed.
    pub(super) fn prune_all(&self, unused: &[Network]) -> Result<Vec<Result<Report, Error>>, Error> {
        let mut existing: BTreeSet<String> = lifecycle::networks_with_links(&mut open_host()?)?.into_iter().collect();
        existing.extend(self.attachments.iter().map(|attachment| attachment.network.clone()));
        let mut networks = self.runtime.networks()?;
        networks.retain(|network| !network.is_built_in() || existing.contains(&network.name));
        let mut without_configuration = existing;
        without_configuration.retain(|name| networks.iter().all(|network| network.name != *name));

        networks.retain(|network| !unused.contains(network));
        let mut results: Vec<Result<Report, Error>> =
            networks.iter().map(|one| self.with_lock(&one.name, |pruner| pruner.prune_network(one))).collect();
        let others = without_configuration
            .iter()
            .map(|name| self.with_lock(name, |pruner| pruner.prune_without_configuration(name)));
        results.extend(others.filter(|result| !result.as_ref().is_ok_and(Report::is_empty)));
        Ok(results)
    }

    pub(super) fn prune_network(&self, network: &Network) -> Result<Report, Error> {
        network.known_version()?;
        let mut report = Report::new(&network.name);
        let mut errors = self.detach_invalid(&mut report);
        report.kept.extend(self.connected_elsewhere(&network.name));
        if self.arguments.dry_run {
            return report.or_errors(&errors);
        }
        let mut valid = self.valid_attachments(&report.kept);
        if network.metadata().created_by_docker {
            valid.extend(
                recent_placeholders(&network.name).map(|(id, ifname)| json!({"containerID": id, "ifname": ifname})),
            );
        }
        let mut notes = Vec::new();
        for plugin in &network.plugins {
            let kind = &plugin.kind;
            // `disableGC` protects containers that a runtime does not know. The kernel knows all those of our plugins, but not those
            // of others.
            if network.disable_gc && self.runtime.keys_of(kind).is_none() {
                notes.push(format!("{kind} has not cleaned up: the configuration has disableGC"));
                continue;
            }
            let Ok(Some(mut request)) = request_of_1_1_0(self.runtime, network, plugin) else {
                notes.push(format!("{kind} has not cleaned up: that needs plugins for CNI 1.1.0"));
                continue;
            };
            // The specification has the first key. libcni also sends the second one since 1.2.3.
            request["cni.dev/valid-attachments"] = json!(valid);
            request["cni.dev/attachments"] = json!(valid);
            match self.runtime.call(Command::Gc.as_str(), plugin, &request, &ContainerVariables::default()) {
                Ok(_) => report.called.push(kind.clone()),
                Err(error) => errors.push(error),
            }
        }
        report.note = Some(notes.join("\n  ")).filter(|notes| !notes.is_empty());
        report.or_errors(&errors)
    }

    /// Prunes a network whose configuration was deleted: uses the configurations that are saved with the attachments, and deletes the
    /// links that the network's endpoints shared.
    pub(super) fn prune_without_configuration(&self, name: &str) -> Result<Report, Error> {
        let mut report = Report::new(name);
        report.note = Some("its configuration was deleted".into());
        let mut errors = self.detach_invalid(&mut report);
        let mut host = open_host()?;
        let links = if self.arguments.dry_run {
            lifecycle::unused_links(&mut host, name)
        } else {
            lifecycle::delete_unused_links(&mut host, name)
        };
        match links {
            Ok(links) => report.links = links.into_iter().map(|link| link.name).collect(),
            Err(error) => errors.push(error),
        }
        report.or_errors(&errors)
    }

    /// Detaches the attachments of the network that are not valid. Adds all to the report, and returns the errors.
    fn detach_invalid(&self, report: &mut Report) -> Vec<Error> {
        let mut errors = Vec::new();
        for attachment in attached_to(&self.attachments, &report.network.clone()) {
            let detach = || lock(&attachment.netns).and_then(|_lock| detach(self.runtime, attachment));
            if self.is_valid(attachment) {
                report.kept.push(attachment.clone());
            } else if let Err(error) = if self.arguments.dry_run { Ok(()) } else { detach() } {
                errors.push(error);
            } else {
                report.removed.push(attachment.clone());
            }
        }
        errors
    }

    /// Whether an attachment is kept: its sandbox or its interface exists, or `--keep` names it.
    fn is_valid(&self, attachment: &Attachment) -> bool {
        let Attachment { container_id, ifname, .. } = attachment;
        self.arguments.keep.iter().any(|keep| keep.matches(container_id, ifname))
            || (!self.arguments.all
                && (attachment.netns_state() != NetnsState::Deleted
                    || self.connected.iter().any(|endpoint| is_of(attachment, endpoint))))
    }

    /// The attachments of a network that exist in the kernel, and are not saved where `cnm` reads them.
    fn connected_elsewhere(&self, network: &str) -> impl Iterator<Item = Attachment> {
        let of_network =
            self.connected.iter().filter(move |endpoint| endpoint.network == network && !self.arguments.all);
        let is_saved = |endpoint: &&Owner| self.attachments.iter().any(|attachment| is_of(attachment, endpoint));
        of_network.filter(move |endpoint| !is_saved(endpoint)).map(|endpoint| Attachment {
            network: endpoint.network.clone(),
            container_id: endpoint.container.clone(),
            ifname: endpoint.ifname.clone(),
            ..Attachment::default()
        })
    }

    /// The value of `cni.dev/valid-attachments`.
    ///
    /// An attachment that `--keep` names may belong to a runtime that saves its results elsewhere. If its interface is not named, it
    /// is probably `eth0`.
    fn valid_attachments(&self, kept: &[Attachment]) -> Vec<Value> {
        let saved = kept.iter().map(|attachment| (attachment.container_id.as_str(), attachment.ifname.as_str()));
        let is_saved = |keep: &&Keep| saved.clone().any(|(container_id, ifname)| keep.matches(container_id, ifname));
        let others = self.arguments.keep.iter().filter(|keep| !is_saved(keep));
        let others = others.map(|keep| (keep.container_id.as_str(), keep.ifname.as_deref().unwrap_or("eth0")));
        saved.clone().chain(others).map(|(id, ifname)| json!({"containerID": id, "ifname": ifname})).collect()
    }
}

/// Whether an endpoint in the kernel is that of a saved attachment.
fn is_of(attachment: &Attachment, endpoint: &Owner) -> bool {
    let Owner { network, container, ifname } = endpoint;
    (&attachment.network, &attachment.container_id, &attachment.ifname) == (network, container, ifname)
}

pub(super) fn open_host() -> Result<Linux, Error> {
    Linux::open(None).map_err(|error| Error::internal(error.to_string()))
}
