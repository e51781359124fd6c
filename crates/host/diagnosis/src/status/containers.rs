//! The checks of `cnm status` for connected containers: each container must match its configuration, and the
//! containers' published ports must not conflict.
//!
//! A container is checked by a dry run of `cnm repair`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::iter;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::describe;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::repair::RepairMode;
use itertools::Itertools;
use linux::Linux;
use model::Problem;
use netfilter::{HostFirewall, admin_rules};
use networks::cni_status::duplicate_addresses;
use networks::connect::held_ports::{self, HeldPort};
use networks::repair::{Outcome, Unsaved, repair_with_unsaved};
use networks::store::attachments::Attachments;
use system::message::and_more;
use system::user_namespace::is_in_user_namespace;

use super::findings::Findings;
use super::routes::{self, HostRouting};
use super::{Scope, ignored_keys};

/// The checked containers of some networks.
pub(super) struct Containers<'a> {
    scope: Scope<'a>,
    /// The running containers that are not reported yet, by the network's name.
    outcomes: HashMap<String, Vec<(SavedResult, Outcome)>>,
    /// The containers without a saved result whose firewall rules differ from their records.
    unsaved: Vec<(SavedResult, Outcome)>,
    routing: Result<HostRouting, Error>,
}

impl<'a> Containers<'a> {
    /// Checks the running containers of all networks in one dry run.
    pub(super) fn check(scope: Scope<'a>) -> Self {
        let Scope { runtime, attachments, networks, only_network } = scope;
        let unsaved = only_network.map_or(Unsaved::All, Unsaved::OfNetwork);
        let is_running = |saved: &&SavedResult| attachments.locator().netns_state(saved) == NetnsState::Exists;
        let connected = networks.iter().flat_map(|network| connected_to(attachments, &network.name));
        let running = Vec::from_iter(connected.filter(is_running).cloned());
        let (checked, unsaved) = repair_with_unsaved(runtime, &running, attachments.all(), unsaved, RepairMode::DryRun);

        let locator = Locator::default();
        let mut outcomes = HashMap::<_, Vec<_>>::new();
        for (saved, outcome) in running.into_iter().zip(checked) {
            // The container may have ended since it was located.
            if !matches!(outcome, Outcome::Failed(_)) || locator.netns_state(&saved) != NetnsState::Deleted {
                outcomes.entry(saved.id.network.clone()).or_default().push((saved, outcome));
            }
        }
        Self { scope, outcomes, unsaved, routing: HostRouting::open() }
    }

    /// Adds the findings about the containers without a saved result. Their networks may have no file.
    pub(super) fn report_unsaved(&self, findings: &mut Findings) {
        for (saved, outcome) in &self.unsaved {
            if let Outcome::Repaired(errors) | Outcome::Failed(errors) = outcome
                && !findings.has_problem_in(&saved.id.network)
            {
                report_broken(findings, &Vec::from_iter(errors.first().map(|error| (saved, error.clone()))));
            }
        }
    }

    /// Adds the findings about the containers of one network. Returns the number of containers that were not checked.
    pub(super) fn report(&mut self, findings: &mut Findings, network: &str) -> usize {
        let attachments = self.scope.attachments;
        let mut unchecked_by_reason: BTreeMap<String, usize> = BTreeMap::new();
        for saved in connected_to(attachments, network) {
            if attachments.locator().netns_state(saved) == NetnsState::Unknown {
                *unchecked_by_reason.entry("its network namespace is unknown".into()).or_default() += 1;
            }
        }

        let (running, outcomes): (Vec<_>, Vec<_>) = self.outcomes.remove(network).into_iter().flatten().unzip();
        let mut has_intact = false;
        let mut broken = Vec::new();
        let mut doubted = Vec::new();
        let mut not_broken = Vec::new();
        for (saved, outcome) in running.iter().zip(outcomes) {
            match outcome {
                // In a dry run, `Repaired` holds the differences that a repair would correct.
                Outcome::Repaired(errors) | Outcome::Failed(errors) => {
                    broken.extend(errors.into_iter().next().map(|error| (saved, error)));
                    continue;
                }
                Outcome::Disconnected => continue,
                Outcome::ForeignDifferences(errors) => {
                    doubted.extend(errors.first().map(|error| (saved, error.clone())))
                }
                Outcome::NotChecked(reason) => *unchecked_by_reason.entry(reason).or_default() += 1,
                Outcome::Intact => has_intact = true,
            }
            not_broken.push(saved);
        }

        report_broken(findings, &broken);
        if let Some((saved, error)) = doubted.first() {
            let containers = format!("{}{}", describe(saved), and_more(doubted.len() - 1));
            let warning =
                Error::config(format!("another project's plugin fails its check of {containers}: {}", error.msg))
                    .with_details("cnm cannot repair that plugin's setup; if a container is cut off, restart it");
            findings.add_warning(network, warning);
        }
        let unchecked = unchecked_by_reason.values().sum();
        if has_intact || !broken.is_empty() {
            findings.record_check("the links, addresses and firewall rules of containers", Ok(()));
        }
        for (reason, count) in unchecked_by_reason {
            let containers = if count == 1 { "container was" } else { "containers were" };
            findings.not_examined.push(format!("network {network}: {count} {containers} not checked: {reason}"));
        }
        ignored_keys::examine_containers(findings, self.scope, &running);
        routes::examine(findings, &mut self.routing, network, &not_broken);
        unchecked
    }
}

/// Reports the damaged containers of one network.
fn report_broken(findings: &mut Findings, broken: &[(&SavedResult, Error)]) {
    let Some((saved, error)) = broken.first() else { return };
    let network = &saved.id.network;
    let msg = format!("{}{} may be cut off or exposed: {}", describe(saved), and_more(broken.len() - 1), error.msg);
    let advice = format!("restore the network setup with `cnm repair {network}`; `--dry-run` lists all differences");
    findings.add_error(network, Error::config(msg).with_details(advice));
}

/// Returns the attachments of a network whose ADD has finished.
fn connected_to<'a>(attachments: &'a Attachments, network: &str) -> impl Iterator<Item = &'a SavedResult> + use<'a> {
    attachments.of(network).filter(|saved| saved.result.is_some())
}

/// Reports the host ports that two containers publish.
pub(super) fn examine_port_conflicts(findings: &mut Findings, scope: Scope<'_>) {
    const SUBJECT: &str = "ports that two containers publish";
    let held = match held_ports::list(scope.runtime, scope.attachments, NetnsState::Exists) {
        Ok(held) if held.is_empty() => return,
        Ok(held) => held,
        Err(error) => return findings.record_check(SUBJECT, Err(error)),
    };
    let examined = examine_ports_of_exited_containers(findings, scope, &held);
    findings.record_check(SUBJECT, examined);

    // Only ports with the same number, protocol and IP family can conflict, so group the ports by these.
    let by_port =
        held.iter().into_group_map_by(|HeldPort { port, .. }| (port.port, port.protocol, port.target.is_ipv6()));
    let mut reported = BTreeSet::new();
    for ((port, protocol, _), mut publishers) in BTreeMap::from_iter(by_port) {
        publishers.sort_by_key(|held_port| &held_port.publisher.id.container);
        let pairs = publishers.iter().enumerate().flat_map(|(index, one)| iter::repeat(one).zip(&publishers[index..]));
        for (one, other) in pairs.filter(|(one, other)| one.collides_at(other.port.host)) {
            let ids = [&other.publisher.id, &one.publisher.id];
            let Some(id) = ids.iter().find(|id| scope.includes(&id.network)) else { continue };
            if ids[0].container != ids[1].container && reported.insert(ids.map(|id| &id.container)) {
                let names = format!("{} and {}", describe(one.publisher), describe(other.publisher));
                let msg = format!("{names} both publish port {port}/{protocol}, and only one gets its connections");
                let advice = "stop one of the two containers, or publish another host port";
                findings.add_error(&id.network, Error::config(msg).with_details(advice));
            }
        }
    }
}

/// Reports the addresses of a network's containers that another machine has, too.
pub(super) fn examine_addresses(findings: &mut Findings, network: &NetworkConfig, attachments: &Attachments) {
    let errors =
        findings.ok_or_record("addresses that another machine has", duplicate_addresses::find(network, attachments));
    errors.into_iter().flatten().for_each(|error| findings.add_error(&network.name, error));
}

/// Reports that the published ports are closed for lack of the administrator's rules.
pub(super) fn examine_admin_rules(findings: &mut Findings) {
    let problem = admin_rules::find_problem();
    if let Some(Some(problem)) = findings.ok_or_record("your rules in admin and CNI-ADMIN", problem) {
        findings.add(problem);
    }
}

/// Warns of a host port that iptables and nftables lead to different places. [`examine_port_conflicts`] has the ports
/// for which both containers are known.
pub(super) fn examine_ports_in_both_backends(findings: &mut Findings, saved_results: &[SavedResult]) {
    let pairs = HostFirewall::new(linux::is_own_address).redirections_in_both_backends();
    let Some(mut pairs) = findings.ok_or_record("ports that iptables and nftables publish", pairs) else { return };
    let known = BTreeSet::from_iter(saved_results.iter().flat_map(SavedResult::ips));
    pairs.retain(|[first, second]| {
        let one = first.target.ip();
        let other = second.target.ip();
        first.target != second.target && (one == other || !known.contains(&one) || !known.contains(&other))
    });
    if let Some([first, second]) = pairs.first() {
        let more = if pairs.len() > 1 { format!(" (and {} more ports)", pairs.len() - 1) } else { String::new() };
        let msg = format!(
            "both iptables and nftables publish port {}/{}{more}, so only one of {} and {} gets its connections",
            first.port, first.protocol, first.target, second.target
        );
        findings.add(Problem::warning(msg, "stop one of the two containers, or publish another host port"));
    }
}

/// Reports running containers whose published port still leads to a container that has exited without DEL. `held` lists
/// the published ports of the running containers.
fn examine_ports_of_exited_containers(
    findings: &mut Findings,
    scope: Scope<'_>,
    held: &[HeldPort<'_>],
) -> Result<(), Error> {
    let running_targets = BTreeSet::from_iter(held.iter().map(|held_port| held_port.port.target.ip()));
    let by_number = held_ports::group_by_number(held);
    let mut reported = BTreeSet::new();
    for exited in held_ports::list(scope.runtime, scope.attachments, NetnsState::Deleted)? {
        let port = exited.port.port;
        let protocol = exited.port.protocol;
        // Skip the port if a running container has reused the exited container's address. The rules that forward the
        // port to that address may then belong to the running container.
        if running_targets.contains(&exited.port.target.ip()) {
            continue;
        }
        // If several containers publish the same port, the container that was connected first gets all connections
        // until its DEL. So the exited container blocks a running container only if the exited one was connected
        // earlier.
        let is_waiting = |held_port: &&HeldPort<'_>| {
            held_port.port.protocol == protocol
                && held_port.collides_at(exited.port.host)
                && scope.includes(&held_port.publisher.id.network)
                && scope.runtime.cache.saved_at(exited.publisher) < scope.runtime.cache.saved_at(held_port.publisher)
        };
        if let Some(HeldPort { publisher, .. }) = by_number.get(&port).into_iter().flatten().copied().find(is_waiting)
            && reported.insert(&publisher.id.container)
        {
            let network = &exited.publisher.id.network;
            let advice = format!("to release the port that the exited container still holds, run: cnm prune {network}");
            let waiting = describe(publisher);
            let exited = describe(exited.publisher);
            let msg =
                format!("{waiting} waits for port {port}/{protocol}, which is held by the exited container {exited}");
            findings.add_error(&publisher.id.network, Error::config(msg).with_details(advice));
        }
    }
    Ok(())
}

/// Counts the containers that `cnm status` cannot check because they have no saved ADD result, and adds the count of
/// each network to `findings.not_examined`.
///
/// These containers are found by the links that cnm's plugins have created for them.
pub(super) fn record_unsaved_as_not_examined(findings: &mut Findings, scope: Scope<'_>) {
    const SUBJECT: &str = "containers without a saved result";
    let host = Linux::open(None).map_err(Error::from);
    let connected = host.and_then(|mut host| lifecycle::connected_endpoints(&mut host, scope.only_network));
    let mut connected = match connected {
        Ok(connected) => connected,
        // A host in a user namespace cannot list the namespace at the other end of its uplink.
        Err(error) if is_in_user_namespace() => return findings.record_skip(SUBJECT, &error),
        Err(error) => return findings.record_failure(SUBJECT, &error),
    };
    let saved_interfaces =
        BTreeSet::from_iter(scope.attachments.all().iter().map(|saved| (&saved.id.container, &saved.id.ifname)));
    connected.retain(|attachment| !saved_interfaces.contains(&(&attachment.container, &attachment.ifname)));

    for (network, count) in BTreeMap::from_iter(connected.iter().counts_by(|attachment| &attachment.network)) {
        let containers = if count == 1 { "container has" } else { "containers have" };
        findings.not_examined.push(format!(
            "network {network}: {count} {containers} no saved network setup (CNI result) in /var/lib/cni/results"
        ));
    }
}
