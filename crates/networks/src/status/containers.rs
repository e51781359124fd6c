//! Checks that connected containers match their configuration, and that their published ports do not conflict.

use std::collections::{BTreeMap, BTreeSet};

use cni::Error;
use libcni::cache::Attachment;
use libcni::container::describe;
use libcni::endpoint::{Locator, NetnsState};
use libcni::repair::RepairMode;
use libcni::runtime::Runtime;
use linux::Linux;

use super::findings::{Findings, and_others, network_problem};
use super::{ignored_keys, routes};
use crate::held_ports::{self, HeldPort};
use crate::repair::{Outcome, repair_attachments};

/// Checks the running containers of one network. Returns the number of containers that could not be checked.
pub(super) fn examine(findings: &mut Findings, runtime: &Runtime, network: &str, all: &[Attachment]) -> usize {
    let locator = Locator::default();
    let mut running = Vec::new();
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    // Skip attachments without a cached result: their ADD has not finished.
    for attachment in all.iter().filter(|attachment| attachment.network == network && attachment.result.is_some()) {
        match locator.netns_state(attachment) {
            NetnsState::Exists => running.push(attachment.clone()),
            NetnsState::Unknown => *reasons.entry("its network namespace is unknown".into()).or_default() += 1,
            NetnsState::Deleted => {}
        }
    }

    let (mut broken, mut others) = (Vec::new(), Vec::new());
    for (attachment, outcome) in running.iter().zip(repair_attachments(runtime, &running, all, RepairMode::DryRun)) {
        match outcome {
            Outcome::Repaired(errors) | Outcome::Failed(errors) => {
                broken.extend(errors.into_iter().next().map(|error| (attachment, error)));
            }
            Outcome::NotChecked(reason) => {
                *reasons.entry(reason).or_default() += 1;
                others.push(attachment);
            }
            Outcome::Intact => others.push(attachment),
            Outcome::Disconnected => {}
        }
    }

    if let Some((attachment, error)) = broken.first() {
        let msg = format!("{}{} may be cut off: {}", describe(attachment), and_others(broken.len()), error.msg);
        let advice = format!("restore it with `cnm repair {network}`; `--dry-run` lists all differences");
        findings.add(network_problem(network, Error::config(msg).with_details(advice)));
    }
    let unchecked = reasons.values().sum();
    if broken.len() + others.len() > unchecked {
        findings.note("the links, addresses and firewall rules of containers", Ok(()));
    }
    for (reason, count) in reasons {
        let containers = if count == 1 { "container was" } else { "containers were" };
        findings.not_examined.push(format!("network {network}: {count} {containers} not checked: {reason}"));
    }
    ignored_keys::examine_containers(findings, runtime, &running);
    routes::examine(findings, network, &others);
    unchecked
}

/// Reports the host ports that two containers publish. `only_network` limits the report to one network.
pub(super) fn examine_ports(findings: &mut Findings, runtime: &Runtime, all: &[Attachment], only: Option<&str>) {
    const WHAT: &str = "ports that two containers publish";
    let held = match held_ports::list(runtime, all) {
        Ok(held) if held.is_empty() => return,
        Ok(held) => held,
        Err(error) => return findings.note(WHAT, Err(error)),
    };
    let examined = examine_ended_holders(findings, runtime, all, &held, only);
    findings.note(WHAT, examined);

    let mut by_port: BTreeMap<_, Vec<&HeldPort<'_>>> = BTreeMap::new();
    for one in &held {
        let key = (one.port.port, one.port.protocol, one.port.target.0.is_ipv6());
        by_port.entry(key).or_default().push(one);
    }
    let mut reported = BTreeSet::new();
    for ((port, protocol, _), holders) in by_port {
        for (one, other) in holders.iter().flat_map(|one| holders.iter().map(move |other| (one, other))) {
            let (first, second) = (one.holder, other.holder);
            let concerned = [second, first].into_iter().find(|one| only.is_none_or(|name| one.network == name));
            if first.container_id < second.container_id
                && one.is_at(other.port.host)
                && let Some(Attachment { network, .. }) = concerned
                && reported.insert((&first.container_id, &second.container_id))
            {
                let msg = format!(
                    "{} and {} both publish port {port}/{protocol}, and only one gets its connections",
                    describe(first),
                    describe(second)
                );
                let error =
                    Error::config(msg).with_details("stop the container that has the port, and the other one gets it");
                findings.add(network_problem(network, error));
            }
        }
    }
}

/// Reports running containers whose published port still leads to a container that has exited without DEL.
fn examine_ended_holders(
    findings: &mut Findings,
    runtime: &Runtime,
    all: &[Attachment],
    held: &[HeldPort<'_>],
    only: Option<&str>,
) -> Result<(), Error> {
    let mut reported = BTreeSet::new();
    for ended in held_ports::list_of(runtime, all, NetnsState::Deleted)? {
        let (port, protocol, target) = (ended.port.port, ended.port.protocol, ended.port.target.0);
        // If a running container has reused the exited container's address, the port's rules may belong to the running
        // container.
        if held.iter().any(|one| one.port.target.0 == target) {
            continue;
        }
        let waits = |one: &&HeldPort<'_>| {
            (one.port.port, one.port.protocol) == (port, protocol)
                && one.is_at(ended.port.host)
                && only.is_none_or(|name| one.holder.network == name)
                && runtime.cache.saved_at(ended.holder) < runtime.cache.saved_at(one.holder)
        };
        if let Some(HeldPort { holder, .. }) = held.iter().find(waits)
            && reported.insert(&holder.container_id)
        {
            let advice = format!("remove what is left of it: cnm prune {}", ended.holder.network);
            let (waiting, ended) = (describe(holder), describe(ended.holder));
            let error =
                Error::config(format!("{waiting} waits for port {port}/{protocol} of {ended}, which has ended"));
            findings.add(network_problem(&holder.network, error.with_details(advice)));
        }
    }
    Ok(())
}

/// Lists as "not examined" the containers that cnm's plugins have connected, but that have no cached result.
/// `only_network` limits the list to one network.
pub(super) fn note_unsaved(findings: &mut Findings, all: &[Attachment], only: Option<&str>) {
    let connected =
        Linux::open(None).map_err(Error::from).and_then(|mut host| lifecycle::connected_endpoints(&mut host, only));
    let mut connected = match connected {
        Ok(connected) => connected,
        Err(error) => return findings.note("containers without a saved result", Err(error)),
    };
    let saved = BTreeSet::from_iter(all.iter().map(|attachment| (&attachment.container_id, &attachment.ifname)));
    connected.retain(|owner| !saved.contains(&(&owner.container, &owner.ifname)));

    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    connected.iter().for_each(|owner| *counts.entry(&owner.network).or_default() += 1);
    for (network, count) in counts {
        let containers = if count == 1 { "container has" } else { "containers have" };
        findings
            .not_examined
            .push(format!("network {network}: {count} {containers} no result in /var/lib/cni/results"));
    }
}
