//! One round of the watcher: selects the containers that may be cut off, repairs them, and logs it.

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

use super::events::{Extent, Suspicion, is_link_of_network, needs_link};
use super::failures::{Failures, Subject};
use super::foreign_rules::is_foreign;
use crate::ingress;
use crate::repair::{Outcome, follow_podman, host, repair_attachments};

/// How many names of networks a line of the log has.
const NAMES_IN_LOG: usize = 5;

/// The attachments of the last round, with the times at which they were saved.
pub(super) type Known = HashSet<(Owner, Option<SystemTime>)>;

/// What a round works with.
pub(super) struct Round<'a> {
    pub(super) runtime: Runtime,
    /// The only network that is watched.
    pub(super) network: Option<&'a str>,
    pub(super) suspicion: Suspicion,
    pub(super) failures: &'a mut Failures,
}

/// The networks of the repaired attachments, with their first differences.
type Repaired = Vec<(String, Error)>;

impl Round<'_> {
    /// Repairs what is suspected, and what is due for a retry. Returns whether something was repaired.
    ///
    /// # Errors
    /// If the saved results or the networks cannot be read.
    pub(super) fn run(mut self, known: &mut Known) -> Result<bool, Error> {
        self.repair_host();
        let (mut selected, mut rest) = self.select(known)?;
        let samples = if self.suspicion.extent == Extent::Sample { self.samples(&rest) } else { HashSet::new() };
        selected.extend(rest.extract_if(.., |attachment| samples.contains(&attachment.owner())));
        let (mut repaired, damaged) = self.repair(&selected);

        // What has hit the sample of a network may have hit its other containers.
        rest.retain(|attachment| !samples.is_empty() && damaged.contains(&attachment.network));
        repaired.extend(self.repair(&rest).0);

        let created = self.follow_podman();
        let joined = self.join_ingress_networks(&created);
        self.log(&repaired);
        joined.map(|()| !repaired.is_empty())
    }

    /// Repairs what belongs to no container.
    fn repair_host(&self) {
        if self.network.is_some() || !self.suspicion.has_firewall_changed {
            return;
        }
        // Upgrade first: CHECK finds no damage while the tables have an earlier version's layout. A saved ruleset may
        // have loaded such tables again.
        let upgraded = HostFirewall::new(linux::is_own_address).upgrade().map_err(Error::from);
        match upgraded.and_then(|()| host::delete_stale_rules(&|user| !is_foreign(&self.runtime, user))) {
            Ok(deleted) => deleted.into_iter().for_each(log::warn),
            Err(error) => log::error(format!("cannot delete stale firewall rules: {}", one_line(&[error]))),
        }
    }

    fn is_watched(&self, network: &str) -> bool {
        self.network.is_none_or(|name| name == network)
    }

    /// The running containers of cnm that are suspected or due for a retry, and the others.
    fn select(&mut self, known: &mut Known) -> Result<(Vec<Attachment>, Vec<Attachment>), Error> {
        let mut selected = Vec::new();
        let mut rest = Vec::new();
        let mut subjects = HashSet::new();
        let attachments = self.runtime.attachments()?;
        let locator = Locator::default();
        let earlier = std::mem::take(known);
        let Suspicion { extent, links, sandboxes, has_new_results, .. } = &self.suspicion;
        for attachment in attachments.into_iter().filter(|attachment| self.is_watched(&attachment.network)) {
            let endpoint = locator.locate(&attachment);
            let is_own = matches!(endpoint.link_state, LinkState::Marked | LinkState::Moved | LinkState::Missing);
            if !is_own || endpoint.netns_state != NetnsState::Exists {
                continue;
            }

            let subject = Subject::Endpoint(attachment.owner());
            let version = (attachment.owner(), self.runtime.cache.saved_at(&attachment));
            let is_selected = *extent == Extent::All
                || self.failures.is_due(&subject)
                || (*has_new_results && !earlier.contains(&version))
                || endpoint.netns_id.is_some_and(|id| sandboxes.contains(&id))
                || links.iter().any(|link| needs_link(&attachment, link));
            known.insert(version);
            subjects.insert(subject);
            if is_selected { selected.push(attachment) } else { rest.push(attachment) }
        }
        self.failures.retain(|subject| !matches!(subject, Subject::Endpoint(_)) || subjects.contains(subject));
        Ok((selected, rest))
    }

    /// One attachment of each configuration: one without a failure, and with published ports, which need the most
    /// rules.
    fn samples(&self, attachments: &[Attachment]) -> HashSet<Owner> {
        let mut sorted = Vec::from_iter(attachments);
        sorted.sort_by_cached_key(|attachment| {
            let ports = attachment.capabilities.get("portMappings").and_then(|ports| ports.as_array());
            let is_intact = !self.failures.contains(&Subject::Endpoint(attachment.owner()));
            (is_intact, ports.is_some_and(|ports| !ports.is_empty()), attachment.capabilities.len())
        });
        let last: HashMap<_, _> = sorted.into_iter().map(|one| ((&one.network, &one.config), one)).collect();
        last.into_values().map(Attachment::owner).collect()
    }

    /// Returns what it has repaired, and the networks that may have a difference, except for failures that are known.
    fn repair(&mut self, attachments: &[Attachment]) -> (Repaired, BTreeSet<String>) {
        let outcomes = repair_attachments(&self.runtime, attachments, &[], RepairMode::HostOnly);
        let mut repaired = Vec::new();
        let mut damaged = BTreeSet::new();
        for (attachment, outcome) in attachments.iter().zip(outcomes) {
            let subject = Subject::Endpoint(attachment.owner());
            let network = &attachment.network;
            let name = format!("{} in network {network}", container::describe(attachment));
            let is_known = self.failures.contains(&subject);
            match outcome {
                // The runtime deletes the saved result a moment after the interface.
                Outcome::Failed(errors)
                    if !is_known && errors.iter().all(|error| error.code == Code::UnknownContainer) =>
                {
                    self.failures.add(subject, String::new(), None);
                }
                Outcome::Failed(errors) => {
                    let message = format!("cannot repair {name}, trying again: {}", one_line(&errors));
                    self.failures.add(subject, message, self.suspicion.describe_causes());
                    if is_known {
                        continue;
                    }
                }
                Outcome::Repaired(differences) => {
                    self.failures.remove(&subject);
                    repaired.extend(differences.into_iter().next().map(|difference| (network.clone(), difference)));
                }
                Outcome::Intact => {
                    if self.failures.remove(&subject) {
                        log::info(format!("{name} is intact again"));
                    }
                    continue;
                }
                Outcome::NotChecked(_) | Outcome::Disconnected => _ = self.failures.remove(&subject),
            }
            damaged.insert(network.clone());
        }
        (repaired, damaged)
    }

    /// Follows podman's changes of its overlays, and returns the names of the new ones.
    fn follow_podman(&mut self) -> Vec<String> {
        let is_due = self.suspicion.has_podman_changed
            || self.suspicion.extent != Extent::None
            || self.failures.is_due(&Subject::PodmanNetworks);
        if self.network.is_some() || !is_due {
            return Vec::new();
        }

        let (created, errors) = match follow_podman::follow(&self.runtime) {
            Ok(followed) => (followed.created, followed.kept),
            Err(error) => (Vec::new(), vec![error]),
        };
        if errors.is_empty() {
            self.failures.remove(&Subject::PodmanNetworks);
        } else {
            let message = format!("cannot follow podman's networks, trying again: {}", one_line(&errors));
            self.failures.add(Subject::PodmanNetworks, message, None);
        }
        created
    }

    /// Restores the networks in which this host only publishes the ports of other hosts. That connects a sandbox, so it
    /// is not done without a cause, except for those that podman has just `created`.
    fn join_ingress_networks(&mut self, created: &[String]) -> Result<(), Error> {
        let networks = ingress::networks(&self.runtime)?;
        self.failures.retain(|subject| match subject {
            Subject::Ingress { network } => networks.iter().any(|other| other.name == *network),
            Subject::Endpoint(_) | Subject::PodmanNetworks => true,
        });

        let Suspicion { extent, causes, links, .. } = &self.suspicion;
        for network in networks {
            let name = &network.name;
            let subject = Subject::Ingress { network: network.name.clone() };
            let has_cause = (*extent != Extent::None && !causes.is_empty())
                || created.contains(name)
                || links.iter().any(|link| is_link_of_network(name, &network.bytes, link));
            if !self.is_watched(name) || !(has_cause || self.failures.is_due(&subject)) {
                continue;
            }

            match ingress::join(&self.runtime, &network) {
                Ok(()) if self.failures.remove(&subject) => log::info(format!("network {name} is intact again")),
                Ok(()) => {}
                Err(error) => {
                    let message = format!("cannot repair network {name}, trying again: {}", one_line(&[error]));
                    self.failures.add(subject, message, self.suspicion.describe_causes());
                }
            }
        }
        Ok(())
    }

    /// Writes one line for all that was repaired.
    fn log(&self, repaired: &Repaired) {
        let Some((_, first)) = repaired.first() else { return };
        let networks: BTreeSet<&str> = repaired.iter().map(|(network, _)| network.as_str()).collect();
        let mut names = networks.iter().take(NAMES_IN_LOG).copied().collect::<Vec<_>>().join(", ");
        if networks.len() > NAMES_IN_LOG {
            names.push_str(&format!(" and {} more networks", networks.len() - NAMES_IN_LOG));
        }

        let cause = self.suspicion.describe_causes().map(|causes| format!(" {causes}")).unwrap_or_default();
        let count = repaired.len();
        let first = one_line(std::slice::from_ref(first));
        let connections = if count == 1 { "connection" } else { "connections" };
        log::warn(format!("repaired {count} {connections} in {names}{cause}: {first}"));
    }
}

fn one_line(errors: &[Error]) -> String {
    Vec::from_iter(errors.iter().map(Error::to_string)).join("; ").replace(char::is_control, " ")
}
