//! One round of the watcher: selects the containers whose networking may be broken, repairs them, and logs the repairs.
//!
//! A round is started by an event (such as a deleted link or a changed firewall), by the retry of a failed repair, or
//! by a periodic timer.
//!
//! Checking every container is slow. So after an event that may be harmless, a round checks one container of each
//! network (a *sample*). It checks the network's other containers only if the sample is not intact.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Instant;

use cni_protocol::{Code, Error};
use cni_runtime::cache::{SavedResult, Tracker};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::endpoint::{LinkState, Locator, NetnsState};
use cni_runtime::plugin_chain::join_errors;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::without_var;
use model::AttachmentId;
use netfilter::HostFirewall;
use system::log;

use super::events::{CheckScope, EventSummary, is_link_of_network, needs_link};
use super::failures::{Failures, RepairTarget, one_line};
use super::foreign_rules::may_belong_to_other_plugin;
use super::repair_log::{Entry, LONGEST_DEL, RepairLog, RepairedAttachment};
use super::schedule::RoundOutcome;
use networks::cluster::definitions::advertise_live_keys;
use networks::repair::{Outcome, Unsaved, follow_podman, host, repair_with_unsaved};
use networks::{ingress, routing_block};

pub(super) struct Round<'a> {
    pub(super) runtime: Runtime,
    /// The name of the watched network, or `None` to watch all networks.
    pub(super) network: Option<&'a str>,
    /// What the events since the last round may have broken.
    pub(super) summary: EventSummary,
    pub(super) failures: &'a mut Failures,
    pub(super) log: &'a mut RepairLog,
}

impl Round<'_> {
    /// Checks and repairs the containers and networks that may be broken, and retries the failed repairs that are due.
    /// `tracker` has the saved results as of the previous round.
    pub(super) fn run(mut self, tracker: &mut Tracker) -> RoundOutcome {
        let mut host_changes = self.repair_routing_block();
        self.repair_host();
        let repaired = self.repair_containers(tracker);
        host_changes.extend(self.close_loopback());

        let new_overlays = self.follow_podman();
        let mut listed =
            ingress::networks(&self.runtime).map(|networks| self.repair_overlays(&networks, &new_overlays));
        if self.summary.scope == CheckScope::All || self.failures.contains(&RepairTarget::Networks) {
            listed = listed.and(advertise_live_keys(&self.runtime));
        }
        if listed.is_err() {
            // The retry checks every overlay, so it replaces the retries of single overlays.
            self.failures.retain(|target| !matches!(target, RepairTarget::Ingress { .. }));
        }
        self.failures.record(RepairTarget::Networks, "read the networks", listed);

        if repaired.is_empty() {
            // One flush gets one line in the log, and the containers' repair says more.
            host_changes.into_iter().for_each(log::warn);
            return RoundOutcome::NothingRepaired;
        }
        let are_rules_deleted = self.summary.scope == CheckScope::All && self.summary.has_firewall_changed;
        let due = if are_rules_deleted { Instant::now() } else { Instant::now() + LONGEST_DEL };
        self.log.0.push(Entry { repaired, causes: self.summary.describe_causes(), due });
        self.log.write_due(&self.runtime.cache);
        RoundOutcome::Repaired
    }

    /// Checks and repairs the containers that may be broken, and returns the repaired attachments.
    fn repair_containers(&mut self, tracker: &mut Tracker) -> Vec<RepairedAttachment> {
        let (mut selected, mut unchecked) = self.select_attachments(tracker);
        let samples =
            if self.summary.scope == CheckScope::Sample { self.choose_samples(&unchecked) } else { HashSet::new() };
        selected.extend(unchecked.extract_if(.., |saved| samples.contains(&saved.id)));
        let is_of_few = self.summary.scope == CheckScope::OnlyAffected && !self.failures.is_due(&RepairTarget::Unsaved);
        let unsaved = if is_of_few { Unsaved::Skip } else { Unsaved::of(self.network) };
        let (mut repaired, damaged_networks) = self.repair(&selected, unsaved, tracker);

        // After the samples, check the skipped containers of each network in which damage was found, because they may
        // have the same damage.
        let has_sampled = !samples.is_empty();
        unchecked.retain(|saved| has_sampled && damaged_networks.contains(&saved.id.network));
        let (also_repaired, _) = self.repair(&unchecked, Unsaved::Skip, tracker);
        repaired.extend(also_repaired);
        repaired
    }

    /// Cleans up after another program has changed the firewall, because that program may have restored an old ruleset.
    /// Replaces cnm's tables if their layout is unknown, and deletes stale rules.
    ///
    /// This affects the whole host, so it is skipped if the user has limited the watcher to one network.
    fn repair_host(&mut self) {
        let is_due = self.summary.has_firewall_changed || self.failures.is_due(&RepairTarget::StaleRules);
        if self.network.is_none() && is_due {
            let result = self.delete_stale_rules();
            self.failures.record(RepairTarget::StaleRules, "delete stale firewall rules", result);
        }
    }

    /// Restores or lifts the routing block, unless only one network is watched. Returns a message for each change.
    fn repair_routing_block(&mut self) -> Vec<String> {
        let is_due = self.summary.has_firewall_changed
            || self.summary.scope != CheckScope::OnlyAffected
            || self.failures.is_due(&RepairTarget::RoutingBlock);
        let mut changes = Vec::new();
        if self.network.is_none() && is_due {
            let result = routing_block::repair().map(|messages| changes = messages);
            let task = "keep the host from routing between its own interfaces";
            self.failures.record(RepairTarget::RoutingBlock, task, result);
        }
        changes
    }

    /// Restores the rules that guard the host's loopback addresses, unless only one network is watched.
    fn close_loopback(&mut self) -> Option<String> {
        let is_due = self.summary.has_firewall_changed || self.failures.is_due(&RepairTarget::LoopbackFilter);
        let mut change = None;
        if self.network.is_none() && is_due {
            let result = host::close_loopback().map(|message| change = message);
            self.failures.record(RepairTarget::LoopbackFilter, "keep containers from the host's 127.0.0.1", result);
        }
        change
    }

    fn delete_stale_rules(&self) -> Result<(), Error> {
        host::replace_unknown_layout(&self.runtime, &[])?.into_iter().for_each(log::warn);

        // Keep the rules that another project's plugin may be responsible for deleting, also if that is unknown.
        let failure = Cell::new(None);
        let deleted =
            host::delete_stale_rules(&|rule_owner| match may_belong_to_other_plugin(&self.runtime, rule_owner) {
                Ok(is_foreign) => !is_foreign,
                Err(error) => {
                    failure.set(Some(error));
                    false
                }
            })?;
        deleted.into_iter().for_each(log::warn);
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// Returns the saved results that can be read. If some cannot, schedules a retry.
    fn read_saved_results(&mut self) -> Vec<SavedResult> {
        let mut saved_results = Vec::new();
        let result = self.runtime.cache.read().and_then(|content| {
            let completeness = content.check_complete();
            if completeness.is_ok() {
                self.runtime.warn_of_invalid_files(&content.invalid_files);
            }
            saved_results = content.saved_results;
            completeness
        });
        self.failures.record(RepairTarget::SavedResults, "list all containers", result);
        saved_results
    }

    fn is_watched(&self, network: &str) -> bool {
        self.network.is_none_or(|name| name == network)
    }

    /// Splits the attachments of cnm's running containers into two lists. The first list has the attachments that may
    /// be broken or are due for a retry. The second list has the rest, if the round takes samples.
    ///
    /// The failures of attachments that are gone are forgotten.
    fn select_attachments(&mut self, tracker: &mut Tracker) -> (Vec<SavedResult>, Vec<SavedResult>) {
        let changes = tracker.refresh();
        let new_results: HashSet<&AttachmentId> = changes.added.iter().map(|saved| &saved.id).collect();
        // A container that an earlier round could not list may have any damage.
        let checks_all = self.summary.scope == CheckScope::All || self.failures.contains(&RepairTarget::SavedResults);
        let due_endpoints = self.failures.due_endpoints();
        let is_affected = |summary: &EventSummary, saved: &SavedResult| {
            checks_all
                || due_endpoints.contains(&saved.id)
                || (summary.has_new_results && new_results.contains(&saved.id))
                || summary.links.iter().any(|link| needs_link(saved, link))
        };

        // A connect or disconnect starts a round, too. Such a round reads and locates only the affected attachments.
        let needs_all = self.summary.scope != CheckScope::OnlyAffected || !self.summary.sandboxes.is_empty();
        let mut saved_results = if checks_all || needs_all || changes.error.is_some() {
            self.read_saved_results()
        } else {
            let affected = tracker.saved_results().filter(|saved| is_affected(&self.summary, saved));
            affected.filter(|saved| !tracker.is_delegated(saved)).cloned().collect()
        };
        saved_results.retain(|saved| self.is_watched(&saved.id.network));

        let mut selected = Vec::new();
        let mut unchecked = Vec::new();
        // Each due retry is among `saved_results`, unless its container is gone.
        let mut gone_endpoints = due_endpoints.clone();
        let locator = Locator::default();
        for saved in saved_results {
            let target = RepairTarget::Endpoint(saved.id.clone());
            let endpoint = match locator.try_locate(&saved) {
                Ok(endpoint) => endpoint,
                Err(error) => {
                    let message = format!("cannot check {}, trying again: {}", describe(&saved), one_line(&[error]));
                    self.failures.add(target.clone(), message, self.summary.describe_causes());
                    gone_endpoints.remove(&saved.id);
                    continue;
                }
            };
            // Skip the containers that other projects' plugins have connected. A `Missing` link may have been created
            // by cnm, so its container is watched, too.
            let may_belong_to_cnm =
                matches!(endpoint.link_state, LinkState::Marked | LinkState::Moved | LinkState::Missing);
            if !may_belong_to_cnm || endpoint.netns_state != NetnsState::Exists {
                continue;
            }

            gone_endpoints.remove(&saved.id);
            let is_selected = is_affected(&self.summary, &saved)
                || endpoint.netns_id.is_some_and(|id| self.summary.sandboxes.contains(&id));
            if is_selected { selected.push(saved) } else { unchecked.push(saved) }
        }

        gone_endpoints
            .extend(changes.removed.iter().map(|saved| &saved.id).filter(|id| !new_results.contains(id)).cloned());
        self.failures.retain(|target| !matches!(target, RepairTarget::Endpoint(id) if gone_endpoints.contains(id)));
        (selected, unchecked)
    }

    /// Chooses one sample for each network. If a network's attachments were created with different versions of its
    /// configuration, each version gets its own sample.
    ///
    /// Attachments without a failed repair are preferred. Among them, attachments with published ports are preferred,
    /// because they need the most firewall rules.
    fn choose_samples(&self, saved_results: &[SavedResult]) -> HashSet<AttachmentId> {
        let mut candidates = Vec::from_iter(saved_results);
        candidates.sort_by_cached_key(|saved| {
            let has_ports = !saved.port_mappings().is_empty();
            let has_no_failed_repair = !self.failures.contains(&RepairTarget::Endpoint(saved.id.clone()));
            (has_no_failed_repair, has_ports, saved.capabilities.len())
        });
        // `candidates` is sorted from worst to best, and a later entry overwrites an earlier entry with the same key.
        let samples: HashMap<_, _> =
            candidates.into_iter().map(|saved| ((&saved.id.network, &saved.config), saved)).collect();
        samples.into_values().map(|saved| saved.id.clone()).collect()
    }

    /// Checks and repairs the attachments, and records the failures.
    ///
    /// Returns the repaired attachments, and the names of the networks that may have new damage. A network is left out
    /// if each of its `saved_results` is intact, or has only failed a repair that had failed before.
    fn repair(
        &mut self,
        saved_results: &[SavedResult],
        unsaved: Unsaved<'_>,
        tracker: &Tracker,
    ) -> (Vec<RepairedAttachment>, BTreeSet<String>) {
        let sandboxes: HashSet<&str> = saved_results.iter().map(|saved| without_var(&saved.netns)).collect();
        let in_sandboxes = tracker.saved_results().filter(|saved| sandboxes.contains(without_var(&saved.netns)));
        let host_results = Vec::from_iter(in_sandboxes.filter(|saved| !tracker.is_delegated(saved)).cloned());
        let (outcomes, others) =
            repair_with_unsaved(&self.runtime, saved_results, &host_results, unsaved, RepairMode::HostOnly);
        if unsaved != Unsaved::Skip {
            let task = "restore the firewall rules of a container without a saved result";
            self.failures.record(RepairTarget::Unsaved, task, log_further_repairs(others));
        }
        let mut repaired = Vec::new();
        let mut damaged_networks = BTreeSet::new();
        for (saved, outcome) in saved_results.iter().zip(outcomes) {
            let target = RepairTarget::Endpoint(saved.id.clone());
            let network = &saved.id.network;
            let name = describe(saved);
            let has_failed_before = self.failures.contains(&target);
            let is_expected = |error: &Error| self.is_expected(error) || is_interface_away(error);
            match outcome {
                // Schedule a retry, and log the failure only if the retry fails, too. `Failures::add` does not log an
                // empty message.
                Outcome::Failed(errors) if !has_failed_before && errors.iter().all(is_expected) => {
                    self.failures.add(target, String::new(), None);
                }
                Outcome::Failed(errors) => {
                    let message = format!("cannot repair {name}, trying again: {}", one_line(&errors));
                    self.failures.add(target, message, self.summary.describe_causes());
                    if has_failed_before {
                        continue;
                    }
                }
                Outcome::Repaired(differences) | Outcome::ForeignDifferences(differences) => {
                    self.failures.remove(&target);
                    if let Some(difference) = differences.into_iter().find(|one| !is_interface_away(one)) {
                        repaired.push(RepairedAttachment { saved: saved.clone(), difference });
                    }
                }
                Outcome::Intact => {
                    if self.failures.remove(&target) {
                        log::info(format!("{name} is intact again"));
                    }
                    continue;
                }
                Outcome::NotChecked(_) | Outcome::Disconnected => _ = self.failures.remove(&target),
            }
            damaged_networks.insert(network.clone());
        }
        (repaired, damaged_networks)
    }

    /// Whether an error is expected while another process connects or disconnects the container.
    fn is_expected(&self, error: &Error) -> bool {
        match error.code {
            // The container's interface is missing. Its runtime will probably delete the saved CNI result in a moment.
            Code::UnknownContainer => true,
            // The other process probably has the container's lock. But if a program has damaged something, the log must
            // name that program, and a retry does not know it any more.
            Code::TryAgain => self.summary.causes.is_empty(),
            _ => false,
        }
    }

    /// Handles the overlays that podman has created or removed, and returns the names of the new ones.
    fn follow_podman(&mut self) -> Vec<String> {
        let is_due = self.summary.has_podman_changed
            || self.summary.scope != CheckScope::OnlyAffected
            || self.failures.is_due(&RepairTarget::PodmanNetworks);
        if self.network.is_some() || !is_due {
            return Vec::new();
        }

        let (new_overlays, errors) = match follow_podman::apply_changes(&self.runtime) {
            Ok(changes) => (changes.new_overlays, changes.removal_errors),
            Err(error) => (Vec::new(), vec![error]),
        };
        if errors.is_empty() {
            self.failures.remove(&RepairTarget::PodmanNetworks);
        } else {
            let message = format!("cannot apply podman's network changes, trying again: {}", one_line(&errors));
            self.failures.add(RepairTarget::PodmanNetworks, message, None);
        }
        new_overlays
    }

    /// Restores the links and rules of the overlays with the option `ingress` or `podNetwork`.
    ///
    /// `new_overlays` names the overlays that podman has just created.
    fn repair_overlays(&mut self, networks: &[NetworkConfig], new_overlays: &[String]) {
        self.failures.retain(|target| match target {
            RepairTarget::Ingress { network } => networks.iter().any(|other| other.name == *network),
            _ => true,
        });

        for network in networks {
            let name = &network.name;
            let target = RepairTarget::Ingress { network: name.clone() };
            if !self.is_watched(name) {
                continue;
            }
            let result = if new_overlays.contains(name) || self.failures.is_due(&target) || self.may_be_damaged(network)
            {
                ingress::join(&self.runtime, network)
            } else if self.summary.scope == CheckScope::Sample && !self.failures.contains(&target) {
                self.restore_legacy_rules(network)
            } else {
                continue;
            };

            match result {
                Ok(()) if self.failures.remove(&target) => log::info(format!("network {name} is intact again")),
                Ok(()) => {}
                Err(error) => {
                    let message = format!("cannot repair network {name}, trying again: {}", one_line(&[error]));
                    self.failures.add(target, message, self.summary.describe_causes());
                }
            }
        }
    }

    /// Whether an event may have damaged an overlay, or whether a check of everything is due.
    fn may_be_damaged(&self, network: &NetworkConfig) -> bool {
        let EventSummary { scope, causes, links, .. } = &self.summary;
        // The scope `Sample` comes either from an event, which adds its description to `causes`, or from the timer.
        *scope == CheckScope::All
            || (*scope == CheckScope::Sample && !causes.is_empty())
            || self.failures.contains(&RepairTarget::Networks)
            || links.iter().any(|link| is_link_of_network(&network.name, &network.bytes, link))
    }

    /// Restores an overlay if its rules in the legacy iptables, which sends no notifications, have changed.
    ///
    /// The rules are compared first, because `ingress::join` connects a temporary network namespace. That is too costly
    /// to do every minute.
    fn restore_legacy_rules(&self, network: &NetworkConfig) -> Result<(), Error> {
        let Some(bridge) = network.primary_bridge_name() else { return Ok(()) };
        let mut firewall = HostFirewall::new(linux::is_own_address);
        let differences = firewall.compare_legacy_accepts(&bridge)?;
        let Some(difference) = differences.first() else { return Ok(()) };

        ingress::join(&self.runtime, network)?;
        if !firewall.compare_legacy_accepts(&bridge)?.contains(difference) {
            log::warn(format!("repaired network {}: {difference}", network.name));
        }
        Ok(())
    }
}

/// Logs the repairs of containers that the round has not selected, and returns the first error.
fn log_further_repairs(outcomes: Vec<(SavedResult, Outcome)>) -> Result<(), Error> {
    let mut result = Ok(());
    for (saved, outcome) in outcomes {
        match outcome {
            Outcome::Repaired(found) => log::warn(format!("repaired {}: {}", describe(&saved), one_line(&found))),
            Outcome::Failed(errors) => result = result.and(join_errors(&errors)),
            _ => {}
        }
    }
    result
}

/// Whether a plugin's error says that the container's interface is not in its sandbox. That is normal for a moment
/// while Docker connects or disconnects a container, because the interface passes through the host.
fn is_interface_away(error: &Error) -> bool {
    error.code == Code::MissingInterface
}

/// Describes an attachment for the log, like `web (eth0) in network shop`.
fn describe(saved: &SavedResult) -> String {
    format!("{} in network {}", container::describe(saved), saved.id.network)
}
