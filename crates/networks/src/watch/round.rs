//! One round (a single pass) of the watcher, `cnm repair --watch`: selects the containers whose networking may be
//! broken, repairs them, and logs the repairs.
//!
//! A round is started by an event (such as a deleted link or a changed firewall), by the retry of a failed repair, or
//! by a periodic timer. It works on *attachments*: the containers' connections to networks, for which runtimes have
//! saved the result of ADD.
//!
//! Checking every container is slow. So after an event that may be harmless, a round checks one container of each
//! network (a *sample*). It checks the network's other containers only if the sample is not intact.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::SystemTime;

use cni::{Code, Error};
use libcni::cache::Attachment;
use libcni::container;
use libcni::endpoint::{LinkState, Locator, NetnsState};
use libcni::repair::RepairMode;
use libcni::runtime::Runtime;
use model::Owner;
use netfilter::HostFirewall;
use system::log;

use super::events::{CheckScope, EventSummary, is_link_of_network, needs_link};
use super::failures::{Failures, RepairTarget};
use super::foreign_rules::may_belong_to_other_plugin;
use super::schedule::RoundOutcome;
use crate::ingress;
use crate::repair::{Outcome, follow_podman, host, repair_attachments};

/// The maximum number of network names in one log line.
const MAX_NAMES_IN_LOG: usize = 5;

/// The attachments that the previous round saw, each with the time at which its CNI result was saved. The next round
/// uses them to recognise new and reconnected containers.
pub(super) type KnownAttachments = HashSet<(Owner, Option<SystemTime>)>;

/// The inputs of one round of checks and repairs.
pub(super) struct Round<'a> {
    pub(super) runtime: Runtime,
    /// The name of the watched network, or `None` to watch all networks.
    pub(super) network: Option<&'a str>,
    /// What the events since the last round may have broken. Its `scope` says whether to check all containers, one
    /// sample per network, or only the containers that an event concerns.
    pub(super) summary: EventSummary,
    /// The repairs that have failed, each with the time of its next retry.
    pub(super) failures: &'a mut Failures,
}

/// An attachment that the watcher has repaired, as the log describes it.
struct RepairedAttachment {
    network: String,
    /// The first difference that CHECK found.
    difference: Error,
}

impl Round<'_> {
    /// Checks and repairs the containers and networks that may be broken, and retries the failed repairs that are due.
    pub(super) fn run(mut self, known_attachments: &mut KnownAttachments) -> Result<RoundOutcome, Error> {
        self.repair_host();
        let (mut selected, mut unchecked) = self.select_attachments(known_attachments)?;
        let samples =
            if self.summary.scope == CheckScope::Sample { self.choose_samples(&unchecked) } else { HashSet::new() };
        selected.extend(unchecked.extract_if(.., |attachment| samples.contains(&attachment.owner())));
        let (mut repaired, damaged_networks) = self.repair(&selected);

        // A round that takes samples has so far skipped most containers. Check the skipped containers of each network
        // in which damage was found, because they may have the same damage.
        let has_sampled = !samples.is_empty();
        unchecked.retain(|attachment| has_sampled && damaged_networks.contains(&attachment.network));
        let (also_repaired, _) = self.repair(&unchecked);
        repaired.extend(also_repaired);

        let new_overlays = self.follow_podman();
        let join_result = self.join_ingress_networks(&new_overlays);
        self.log_repairs(&repaired);
        join_result?;
        Ok(if repaired.is_empty() { RoundOutcome::NothingRepaired } else { RoundOutcome::Repaired })
    }

    /// Cleans up after another program has changed the firewall, because that program may have restored an old ruleset.
    /// Converts cnm's tables to the current layout, and deletes stale rules.
    ///
    /// This affects the whole host, so it is skipped if the user has limited the watcher to one network.
    fn repair_host(&self) {
        if self.network.is_some() || !self.summary.has_firewall_changed {
            return;
        }
        // COMPAT(0.2.0): `nft -f` may have restored tables that cnm 0.2.0 or earlier created. CHECK does not report
        // their old layout as damage, so upgrade the tables here.
        let upgraded = HostFirewall::new(linux::is_own_address).upgrade().map_err(Error::from);
        match upgraded.and_then(|()| {
            // Keep the rules that another project's plugin may be responsible for deleting.
            host::delete_stale_rules(&|rule_owner| !may_belong_to_other_plugin(&self.runtime, rule_owner))
        }) {
            Ok(deleted) => deleted.into_iter().for_each(log::warn),
            Err(error) => log::error(format!(
                "cannot delete stale firewall rules: {}; run `cnm repair` to retry",
                one_line(&[error])
            )),
        }
    }

    fn is_watched(&self, network: &str) -> bool {
        self.network.is_none_or(|name| name == network)
    }

    /// Splits the attachments of cnm's running containers into two lists. The first list has the attachments that may
    /// be broken or are due for a retry, and the second list has the rest.
    ///
    /// Also updates `known_attachments`, and forgets the failures of attachments that are gone.
    fn select_attachments(
        &mut self,
        known_attachments: &mut KnownAttachments,
    ) -> Result<(Vec<Attachment>, Vec<Attachment>), Error> {
        let mut selected = Vec::new();
        let mut unchecked = Vec::new();
        let mut existing_targets = HashSet::new();
        let attachments = self.runtime.attachments()?;
        let locator = Locator::default();
        let previous_attachments = std::mem::take(known_attachments);
        let EventSummary { scope, links, sandboxes, has_new_results, .. } = &self.summary;
        for attachment in attachments.into_iter().filter(|attachment| self.is_watched(&attachment.network)) {
            let endpoint = locator.locate(&attachment);
            // Skip the containers that other projects' plugins have connected. A link in the state `Marked` or `Moved`
            // was created by cnm. A `Missing` link may have been created by cnm, so its container is watched, too.
            let may_belong_to_cnm =
                matches!(endpoint.link_state, LinkState::Marked | LinkState::Moved | LinkState::Missing);
            if !may_belong_to_cnm || endpoint.netns_state != NetnsState::Exists {
                continue;
            }

            let target = RepairTarget::Endpoint(attachment.owner());
            let saved_result = (attachment.owner(), self.runtime.cache.saved_at(&attachment));
            let is_selected = *scope == CheckScope::All
                || self.failures.is_due(&target)
                || (*has_new_results && !previous_attachments.contains(&saved_result))
                || endpoint.netns_id.is_some_and(|id| sandboxes.contains(&id))
                || links.iter().any(|link| needs_link(&attachment, link));
            known_attachments.insert(saved_result);
            existing_targets.insert(target);
            if is_selected { selected.push(attachment) } else { unchecked.push(attachment) }
        }
        self.failures
            .retain(|target| !matches!(target, RepairTarget::Endpoint(_)) || existing_targets.contains(target));
        Ok((selected, unchecked))
    }

    /// Chooses the *samples*: one attachment of each network, which is checked on behalf of the network's other
    /// attachments. If a network's attachments were created with different versions of its configuration, each version
    /// gets its own sample.
    ///
    /// Attachments without a failed repair are preferred. Among them, attachments with published ports are preferred,
    /// because they need the most firewall rules.
    fn choose_samples(&self, attachments: &[Attachment]) -> HashSet<Owner> {
        let mut candidates = Vec::from_iter(attachments);
        candidates.sort_by_cached_key(|attachment| {
            let has_ports = !attachment.port_mappings().is_empty();
            let has_no_failed_repair = !self.failures.contains(&RepairTarget::Endpoint(attachment.owner()));
            (has_no_failed_repair, has_ports, attachment.capabilities.len())
        });
        // Keep the best attachment for each pair of network and configuration. `candidates` is sorted from worst to
        // best, and a later entry overwrites an earlier entry with the same key.
        let samples: HashMap<_, _> =
            candidates.into_iter().map(|attachment| ((&attachment.network, &attachment.config), attachment)).collect();
        samples.into_values().map(Attachment::owner).collect()
    }

    /// Checks and repairs the attachments, and records the failures.
    ///
    /// Returns the repaired attachments, and the names of the networks that may have new damage. A network is left out
    /// if each of its `attachments` is intact, or has only failed a repair that had failed before.
    fn repair(&mut self, attachments: &[Attachment]) -> (Vec<RepairedAttachment>, BTreeSet<String>) {
        // Pass `&[]` instead of the list of all attachments on the host. That list is needed only to order the default
        // routes inside a container, and `HostOnly` checks only the host's network namespace.
        let outcomes = repair_attachments(&self.runtime, attachments, &[], RepairMode::HostOnly);
        let mut repaired = Vec::new();
        let mut damaged_networks = BTreeSet::new();
        for (attachment, outcome) in attachments.iter().zip(outcomes) {
            let target = RepairTarget::Endpoint(attachment.owner());
            let network = &attachment.network;
            let name = format!("{} in network {network}", container::describe(attachment));
            let has_failed_before = self.failures.contains(&target);
            match outcome {
                // Schedule a retry, and log the failure only if the retry fails, too. `Failures::add` does not log an
                // empty message.
                Outcome::Failed(errors) if !has_failed_before && errors.iter().all(|error| self.is_expected(error)) => {
                    self.failures.add(target, String::new(), None);
                }
                Outcome::Failed(errors) => {
                    let message = format!("cannot repair {name}, trying again: {}", one_line(&errors));
                    self.failures.add(target, message, self.summary.describe_causes());
                    if has_failed_before {
                        continue;
                    }
                }
                Outcome::Repaired(differences) => {
                    self.failures.remove(&target);
                    if let Some(difference) = differences.into_iter().next() {
                        repaired.push(RepairedAttachment { network: network.clone(), difference });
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
    ///
    /// For a new overlay, cnm saves a copy of its configuration. For a removed overlay, cnm uses that copy to clean up,
    /// because podman has deleted the original.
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

    /// Restores the links and rules of the overlays with the option `ingress` (routing mesh) or `podNetwork`
    /// (Kubernetes pods). This host sends packets through these overlays to containers on other hosts, so it needs them
    /// even if it has no container in them.
    ///
    /// `ingress::join` restores an overlay by connecting a temporary network namespace to it. That is too costly for
    /// the periodic checks, so it is done only in these cases:
    ///
    /// - An event may have damaged the overlay.
    /// - An earlier attempt has failed, and its retry is due.
    /// - podman has just created the overlay, so it is listed in `new_overlays`.
    fn join_ingress_networks(&mut self, new_overlays: &[String]) -> Result<(), Error> {
        let networks = ingress::networks(&self.runtime)?;
        self.failures.retain(|target| match target {
            RepairTarget::Ingress { network } => networks.iter().any(|other| other.name == *network),
            RepairTarget::Endpoint(_) | RepairTarget::PodmanNetworks => true,
        });

        let EventSummary { scope, causes, links, .. } = &self.summary;
        for network in networks {
            let name = &network.name;
            let target = RepairTarget::Ingress { network: network.name.clone() };
            // A `scope` other than `OnlyAffected` comes either from an event that may have damaged any network, or from
            // a periodic check. Only the event is a reason to restore the overlay. An event adds its description to
            // `causes`, while a periodic check leaves `causes` empty.
            let may_need_join = (*scope != CheckScope::OnlyAffected && !causes.is_empty())
                || new_overlays.contains(name)
                || links.iter().any(|link| is_link_of_network(name, &network.bytes, link));
            if !self.is_watched(name) || !(may_need_join || self.failures.is_due(&target)) {
                continue;
            }

            match ingress::join(&self.runtime, &network) {
                Ok(()) if self.failures.remove(&target) => log::info(format!("network {name} is intact again")),
                Ok(()) => {}
                Err(error) => {
                    let message = format!("cannot repair network {name}, trying again: {}", one_line(&[error]));
                    self.failures.add(target, message, self.summary.describe_causes());
                }
            }
        }
        Ok(())
    }

    /// Logs one line that summarises the repairs of this round.
    fn log_repairs(&self, repaired: &[RepairedAttachment]) {
        let Some(first_repair) = repaired.first() else { return };
        let networks: BTreeSet<&str> = repaired.iter().map(|attachment| attachment.network.as_str()).collect();
        let mut names = system::message::short_list(&networks, MAX_NAMES_IN_LOG);
        if networks.len() > MAX_NAMES_IN_LOG {
            names += " networks";
        }

        let cause = self.summary.describe_causes().map(|causes| format!(" {causes}")).unwrap_or_default();
        let count = repaired.len();
        let difference = one_line(std::slice::from_ref(&first_repair.difference));
        let connections = if count == 1 { "connection" } else { "connections" };
        log::warn(format!("repaired {count} {connections} in {names}{cause}: {difference}"));
    }
}

/// Joins errors into a single log line.
fn one_line(errors: &[Error]) -> String {
    Vec::from_iter(errors.iter().map(Error::to_string)).join("; ").replace(char::is_control, " ")
}
