//! One round of the watcher: selects the containers that may be cut off, repairs them, and logs it.

use std::collections::{BTreeMap, BTreeSet};

use cni::Error;
use libcni::cache::{Attachment, NetnsState};
use libcni::container;
use libcni::repair::RepairMode;
use libcni::runtime::Runtime;
use system::log;

use super::events::{Extent, Suspicion, is_link_of_network, needs_link};
use super::failures::{Failures, Subject};
use crate::ingress;
use crate::repair::follow_podman;
use crate::repair::{Outcome, repair_attachments};

/// How many names of networks a line of the log has.
const NAMES_IN_LOG: usize = 5;

/// What a round works with.
pub(super) struct Round<'a> {
    pub(super) runtime: Runtime,
    /// The only network that is watched.
    pub(super) network: Option<&'a str>,
    pub(super) suspicion: Suspicion,
    pub(super) failures: &'a mut Failures,
}

/// A difference that is gone.
struct Repaired {
    network: String,
    difference: Error,
}

impl Round<'_> {
    /// Repairs what is suspected, and what is due for a retry. Returns whether something was repaired.
    ///
    /// # Errors
    /// If the saved results or the networks cannot be read.
    pub(super) fn run(mut self) -> Result<bool, Error> {
        let mut attachments = self.runtime.attachments()?;
        // Without a result, ADD has not ended. A container without a network namespace has.
        attachments.retain(|attachment| {
            self.is_watched(&attachment.network)
                && !attachment.is_loopback()
                && attachment.result.is_some()
                && attachment.netns_state() == NetnsState::Exists
        });
        let subjects: BTreeSet<Subject> = attachments.iter().map(Subject::of).collect();
        self.failures.retain(|subject| !matches!(subject, Subject::Endpoint { .. }) || subjects.contains(subject));

        let samples = if self.suspicion.extent == Extent::Sample { samples(&attachments) } else { BTreeSet::new() };
        let mut selected = Vec::new();
        let mut rest = Vec::new();
        for attachment in attachments {
            let subject = Subject::of(&attachment);
            let is_selected =
                self.is_suspected(&attachment) || samples.contains(&subject) || self.failures.is_due(&subject);
            if is_selected { selected.push(attachment) } else { rest.push(attachment) }
        }
        let (mut repaired, damaged) = self.repair(&selected);

        // What has hit the sample of a network may have hit its other containers.
        rest.retain(|attachment| !samples.is_empty() && damaged.contains(&attachment.network));
        repaired.extend(self.repair(&rest).0);

        let created = self.follow_podman();
        let joined = self.join_ingress_networks(&created);
        self.log(&repaired);
        joined.map(|()| !repaired.is_empty())
    }

    fn is_watched(&self, network: &str) -> bool {
        self.network.is_none_or(|name| name == network)
    }

    fn is_suspected(&self, attachment: &Attachment) -> bool {
        self.suspicion.extent == Extent::All || self.suspicion.links.iter().any(|link| needs_link(attachment, link))
    }

    /// Returns what it has repaired, and the networks with a difference, except for failures that are known.
    fn repair(&mut self, attachments: &[Attachment]) -> (Vec<Repaired>, BTreeSet<String>) {
        let outcomes = repair_attachments(&self.runtime, attachments, &[], RepairMode::HostOnly);
        let (mut repaired, mut damaged) = (Vec::new(), BTreeSet::new());
        for (attachment, outcome) in attachments.iter().zip(outcomes) {
            let (subject, network) = (Subject::of(attachment), attachment.network.clone());
            let name = || format!("{} in network {}", container::describe(attachment), attachment.network);
            match outcome {
                Outcome::Failed(errors) => {
                    let errors: Vec<String> = errors.iter().map(one_line).collect();
                    let message = format!("cannot repair {}, trying again: {}", name(), errors.join("; "));
                    if self.failures.add(subject, message, self.suspicion.describe_causes()) {
                        damaged.insert(network);
                    }
                }
                Outcome::Repaired(differences) => {
                    self.failures.remove(&subject);
                    damaged.insert(network.clone());
                    repaired.extend(differences.into_iter().next().map(|difference| Repaired { network, difference }));
                }
                Outcome::Intact if self.failures.remove(&subject) => log::info(format!("{} is intact again", name())),
                Outcome::Intact | Outcome::NotChecked(_) | Outcome::Disconnected => {
                    self.failures.remove(&subject);
                }
            }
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
            let errors: Vec<String> = errors.iter().map(one_line).collect();
            let message = format!("cannot follow podman's networks, trying again: {}", errors.join("; "));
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
            Subject::Endpoint { .. } | Subject::PodmanNetworks => true,
        });

        let Suspicion { causes, links, .. } = &self.suspicion;
        for network in networks {
            let (name, subject) = (&network.name, Subject::Ingress { network: network.name.clone() });
            let has_cause = !causes.is_empty()
                || created.contains(name)
                || links.iter().any(|link| is_link_of_network(name, &network.bytes, link));
            if !self.is_watched(name) || !(has_cause || self.failures.is_due(&subject)) {
                continue;
            }

            match ingress::join(&self.runtime, &network) {
                Ok(()) if self.failures.remove(&subject) => log::info(format!("network {name} is intact again")),
                Ok(()) => {}
                Err(error) => {
                    let message = format!("cannot repair network {name}, trying again: {}", one_line(&error));
                    self.failures.add(subject, message, self.suspicion.describe_causes());
                }
            }
        }
        Ok(())
    }

    /// Writes one line for all that was repaired.
    fn log(&self, repaired: &[Repaired]) {
        let Some(first) = repaired.first() else { return };
        let networks: BTreeSet<&str> = repaired.iter().map(|repaired| repaired.network.as_str()).collect();
        let mut names = networks.iter().take(NAMES_IN_LOG).copied().collect::<Vec<_>>().join(", ");
        if networks.len() > NAMES_IN_LOG {
            names.push_str(&format!(" and {} more networks", networks.len() - NAMES_IN_LOG));
        }

        let cause = self.suspicion.describe_causes().map(|causes| format!(" {causes}")).unwrap_or_default();
        let connections = if repaired.len() == 1 { "connection" } else { "connections" };
        log::warn(format!(
            "repaired {} {connections} in {names}{cause}: {}",
            repaired.len(),
            one_line(&first.difference)
        ));
    }
}

/// One attachment of each network: that with the most capabilities, because published ports need the most rules.
fn samples(attachments: &[Attachment]) -> BTreeSet<Subject> {
    let weight = |attachment: &Attachment| {
        let ports = attachment.capabilities.get("portMappings").and_then(|ports| ports.as_array());
        (ports.is_some_and(|ports| !ports.is_empty()), attachment.capabilities.len())
    };
    let mut by_network: BTreeMap<&str, &Attachment> = BTreeMap::new();
    for attachment in attachments {
        let sample = by_network.entry(&attachment.network).or_insert(attachment);
        if weight(attachment) > weight(sample) {
            *sample = attachment;
        }
    }
    by_network.into_values().map(Subject::of).collect()
}

fn one_line(error: &Error) -> String {
    error.to_string().replace(char::is_control, " ")
}
