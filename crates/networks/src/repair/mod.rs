//! Restores what other programs have changed since containers were connected.

mod dhcp_lease;
pub(crate) mod follow_podman;
pub mod host;
pub mod mark_endpoints;

use std::collections::HashSet;

use cni::Error;
use libcni::cache::Attachment;
use libcni::configuration::NetworkConfig;
use libcni::endpoint::{LinkState, Locator, NetnsState};
use libcni::metadata::Origin;
use libcni::parallel;
use libcni::repair::{RepairMode, RepairReport};
use libcni::runtime::Runtime;
use libcni::sandbox::{lock, short_name};
use linux::Linux;
use model::Kernel;
use serde_json::json;

use crate::cluster::definitions;
use crate::connect::endpoint_options::saved_options;
use crate::connect::gateway_order::GatewayOrder;
use crate::engines::podman_copies;
use crate::privileges::quote;
use crate::store;
use crate::{daemon_socket, held_ports, ingress};

/// What was found and done for one attachment.
pub enum Outcome {
    /// CHECK finds no difference.
    Intact,
    /// CHECK was not called, for this reason.
    NotChecked(String),
    /// Another program has disconnected the container meanwhile.
    Disconnected,
    /// These differences were repaired, or would be in a dry run.
    Repaired(Vec<Error>),
    /// These errors stay. What other plugins have found is repaired.
    Failed(Vec<Error>),
}

/// Calls CHECK and REPAIR for each attachment of the network with this name, or of all networks. The outcomes are in
/// the order of the saved results.
///
/// # Errors
/// If the attachments cannot be read, or the host cannot join a network with `ingress`.
pub fn repair(runtime: &Runtime, network: Option<&str>, mode: RepairMode) -> Result<Vec<(Attachment, Outcome)>, Error> {
    if mode != RepairMode::DryRun {
        daemon_socket::kill_hung_daemons()
            .for_each(|name| runtime.warn(format!("{name} did not answer, and is replaced")));
    }
    let mut attachments = runtime.attachments()?;
    let all = attachments.clone();
    attachments.retain(|attachment| network.map_or(!attachment.is_loopback(), |name| attachment.network == name));
    let outcomes = repair_attachments(runtime, &attachments, &all, mode);

    if mode != RepairMode::DryRun {
        join_ingress_networks(runtime, network)?;
    }
    Ok(attachments.into_iter().zip(outcomes).collect())
}

/// Repairs some of `all` attachments of the host, and returns an outcome for each.
pub(crate) fn repair_attachments(
    runtime: &Runtime,
    attachments: &[Attachment],
    all: &[Attachment],
    mode: RepairMode,
) -> Vec<Outcome> {
    let runtime = &runtime.batched();
    // COMPAT(0.1.0-beta): find outdated rules now, because a network's first REPAIR marks them as upgraded.
    let outdated = if mode == RepairMode::Differences { outdated_networks(attachments) } else { HashSet::new() };
    // One container of each network comes first: that restores what all of them share.
    let mut networks = HashSet::new();
    // Whoever has a port gets it again, before those that wait for it.
    let waiting = held_ports::waiting(runtime, attachments);
    let mut order: Vec<usize> = (0..attachments.len()).filter(|index| !waiting.contains(index)).collect();
    order.sort_by_cached_key(|&index| !networks.insert(&attachments[index].network));

    let locator = Locator::default();
    let repair_one = |runtime: &Runtime, &index: &usize| {
        let attachment = &attachments[index];
        let mode = if outdated.contains(attachment.network.as_str()) { RepairMode::Everything } else { mode };
        match repair_attachment(runtime, &locator, attachment, all, mode) {
            // What DEL has removed is no difference.
            _ if !runtime.cache.contains(attachment) => Outcome::Disconnected,
            Ok(report) => report.into(),
            Err(error) => Outcome::Failed(vec![error]),
        }
    };
    let mut outcomes = parallel::visit(runtime, &order, repair_one);
    outcomes.extend(waiting.iter().map(|index| repair_one(runtime, index)));

    let mut outcomes: Vec<(usize, Outcome)> = order.into_iter().chain(waiting).zip(outcomes).collect();
    outcomes.sort_by_key(|(index, _)| *index);
    outcomes.into_iter().map(|(_, outcome)| outcome).collect()
}

impl From<RepairReport> for Outcome {
    fn from(report: RepairReport) -> Self {
        match report.not_checked {
            _ if report.is_disconnected => Self::Disconnected,
            _ if !report.errors.is_empty() => Self::Failed(report.errors),
            _ if !report.differences.is_empty() => Self::Repaired(report.differences),
            Some(reason) => Self::NotChecked(reason),
            None => Self::Intact,
        }
    }
}

/// Returns the networks whose firewall rules still have the layout of 0.1.0-alpha or 0.1.0-beta.
fn outdated_networks(attachments: &[Attachment]) -> HashSet<&str> {
    let mut networks: HashSet<&str> = attachments.iter().map(|attachment| attachment.network.as_str()).collect();
    // If the rules cannot be read, the plugins report it.
    if let Ok(mut host) = Linux::open(None) {
        networks.retain(|network| host.firewall().has_outdated_rules(network).unwrap_or(false));
    }
    networks
}

/// Advertises the overlays that were created while `overlay-agent` did not run, or by an earlier version.
fn define_missed_overlays(runtime: &Runtime) -> Result<(), Error> {
    let mut missed = store::read_networks(runtime)?.networks;
    missed.retain(|network| {
        network.metadata.origin != Origin::Other
            && definitions::definition(network).is_some()
            && !definitions::is_defined(&network.name)
    });
    if !missed.is_empty() {
        // The lock keeps other commands from removing an overlay while it is advertised.
        let _lock = runtime.lock_configurations()?;
        missed.iter().filter(|network| network.file.exists()).for_each(definitions::define_existing);
    }
    Ok(())
}

/// Makes this host publish the ports of overlays in which it has no container, for example after it was restarted, or
/// after podman has created one. `name` selects one network.
///
/// # Errors
/// If the host cannot join a network.
pub fn join_ingress_networks(runtime: &Runtime, name: Option<&str>) -> Result<(), Error> {
    let is_selected = |network: &NetworkConfig| name.is_none_or(|name| network.name == name);
    define_missed_overlays(runtime)?;
    loop {
        let overlays = podman_copies::overlays(runtime)?;
        for error in follow_podman::follow(runtime)?.kept {
            runtime.warn(error);
        }
        ingress::join_all(runtime, is_selected)?;
        // systemd does not start the command again for a change that is made while it runs.
        if podman_copies::overlays(runtime)? == overlays {
            return Ok(());
        }
    }
}

/// Repairs one of `all` attachments of the host, as it is saved now.
fn repair_attachment(
    runtime: &Runtime,
    locator: &Locator,
    listed: &Attachment,
    all: &[Attachment],
    mode: RepairMode,
) -> Result<RepairReport, Error> {
    let endpoint = locator.locate(listed);
    // The container may be one of the reference plugins, on whose host the watcher creates no file.
    let is_only_reported = mode == RepairMode::HostOnly && endpoint.link_state == LinkState::Missing;
    let lock = if is_only_reported { None } else { lock(&endpoint.netns)? };
    let Some(attachment) = runtime.cache.read_again(listed) else {
        return Ok(RepairReport { is_disconnected: true, ..RepairReport::default() });
    };
    if attachment != *listed {
        // The container was connected again since the attachments were read, perhaps with other addresses.
        drop(lock);
        return repair_attachment(runtime, &Locator::default(), &attachment, all, mode);
    }

    // With the saved result, REPAIR would restore an address that the DHCP server has taken away.
    let (attachment, change) = match dhcp_lease::find_change(runtime, &attachment) {
        Some(changed) => (changed.attachment, Some(changed.difference)),
        None => (attachment, None),
    };
    let mut report = libcni::repair::repair(runtime, locator, &attachment, mode)?;
    // The watcher leaves the saved result alone, so CHECK reports the change until `cnm repair` is run.
    if let Some(change) = change
        && mode != RepairMode::HostOnly
        && !report.is_disconnected
    {
        if mode != RepairMode::DryRun {
            runtime.cache.update(&attachment)?;
        }
        report.differences.insert(0, change);
    }

    let is_at_saved_path = endpoint.link_state == LinkState::Marked && endpoint.netns == attachment.netns;
    let is_repaired = report.not_checked.is_none() && report.errors.is_empty() && !report.is_disconnected;
    if mode != RepairMode::HostOnly && is_at_saved_path && is_repaired {
        let ordered = repair_gateway_order(runtime, &attachment, all, mode, &mut report.differences);
        report.errors.extend(ordered.err());
    }
    Ok(report)
}

/// Orders the default routes of a sandbox with `--gw-priority`. Adds a wrong order to the `differences`.
fn repair_gateway_order(
    runtime: &Runtime,
    attachment: &Attachment,
    all: &[Attachment],
    mode: RepairMode,
    differences: &mut Vec<Error>,
) -> Result<(), Error> {
    let Some(order) = GatewayOrder::of(attachment, all) else { return Ok(()) };
    if differences.is_empty() && order.find_difference()?.is_none() {
        return Ok(());
    }

    // The sandbox may have been connected to another network since `all` was read.
    let current = runtime.attachments()?;
    let Some(order) = GatewayOrder::of(attachment, &current) else { return Ok(()) };
    if differences.is_empty() {
        differences.extend(order.find_difference()?);
    }
    // The plugins put a restored default route behind all others.
    if mode == RepairMode::DryRun || differences.is_empty() { Ok(()) } else { order.apply() }
}

/// Says what to do if an attachment cannot be repaired.
pub fn advice(locator: &Locator, attachment: &Attachment) -> String {
    let Attachment { network, container_id, ifname, netns, args, capabilities, .. } = attachment;
    if locator.netns_state(attachment) == NetnsState::Deleted {
        return format!("remove what is left of it: cnm prune {}", quote(network));
    }
    if !container_id.starts_with("cnitool-") {
        return "restart the container".into();
    }

    let mut command = format!("cnm connect {} {} --ifname {ifname}", quote(network), quote(short_name(netns)));
    if !args.is_empty() {
        let args: Vec<String> = args.iter().map(|(key, value)| format!("{key}={value}")).collect();
        command.push_str(&format!(" --args {}", quote(&args.join(";"))));
    }
    if !capabilities.is_empty() {
        command.push_str(&format!(" --cap {}", quote(&json!(capabilities).to_string())));
    }
    format!("connect it again: {command}{}", saved_options(&attachment.config))
}
