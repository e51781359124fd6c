//! `cnm repair`: restores the links, addresses, routes and firewall rules of connected containers, after other programs
//! have changed them.
//!
//! `cnm repair` also restores the routing mesh (`ingress`) of overlays.

mod current_records;
mod dhcp_lease;
pub mod follow_podman;
pub mod host;
pub mod mark_endpoints;
mod plans;
mod port_order;
mod rules;

use std::collections::{HashMap, HashSet};

use cni_protocol::{AttachmentId, Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::{LinkState, Locator, NetnsState};
use cni_runtime::metadata::Origin;
use cni_runtime::parallel;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::repair::{Located, RecordState, RepairMode, RepairReport, repair_located};
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::{lock, short_name};
use itertools::Itertools;
use serde_json::json;

use self::plans::Plans;
pub use self::rules::Unsaved;
use crate::cluster::definitions;
use crate::connect::endpoint_options::saved_options;
use crate::connect::podman_isolation;
use crate::engines::podman_copies;
use crate::{daemon_socket, ingress, store};
use system::message::quote;

/// The outcome of checking and repairing one attachment.
pub enum Outcome {
    /// CHECK finds no difference.
    Intact,
    /// CHECK was not called, for this reason.
    NotChecked(String),
    /// Another program has disconnected the container meanwhile.
    Disconnected,
    /// These differences were found and repaired. In a dry run, they were only found.
    Repaired(Vec<Error>),
    /// In a dry run: only other projects' plugins have found differences. Their CHECK may be wrong, and a repair cannot
    /// correct what they report.
    ForeignDifferences(Vec<Error>),
    /// The repair failed with these errors. If only one plugin has failed, the network's other plugins may still have
    /// repaired their part.
    Failed(Vec<Error>),
}

/// Checks and repairs the attachments of `network`, or of all networks if it is `None`. Returns each saved result with
/// its outcome, in the order of [`Runtime::saved_results`], and then the damaged containers without a saved result.
///
/// # Errors
/// If a saved result cannot be read, or the links and rules of an overlay with `ingress` cannot be created. The other
/// attachments are still repaired.
pub fn repair(
    runtime: &Runtime,
    network: Option<&str>,
    mode: RepairMode,
) -> Result<Vec<(SavedResult, Outcome)>, Error> {
    if mode != RepairMode::DryRun {
        daemon_socket::kill_hung_daemons().for_each(|name| {
            runtime.warn(format!("{name} did not answer, so cnm has killed it; cnm will restart it if needed"))
        });
    }
    let content = runtime.cache.read()?;
    let completeness = content.check_complete();
    let mut saved_results = runtime.take_valid_results(content);
    saved_results.retain(|saved| !ingress::is_empty_sandbox(saved));
    let host_results = saved_results.clone();
    saved_results.retain(|saved| network.map_or(!saved.is_loopback(), |name| saved.id.network == name));
    let (outcomes, unsaved) = repair_with_unsaved(runtime, &saved_results, &host_results, Unsaved::of(network), mode);

    if mode != RepairMode::DryRun {
        join_ingress_networks(runtime, network)?;
    }
    completeness?;
    Ok(saved_results.into_iter().zip(outcomes).chain(unsaved).collect())
}

/// Repairs `saved_results`, and returns their outcomes in the same order. `host_results` lists all saved results of the
/// host, among which a container's plan finds its other networks.
pub fn repair_attachments(
    runtime: &Runtime,
    saved_results: &[SavedResult],
    host_results: &[SavedResult],
    mode: RepairMode,
) -> Vec<Outcome> {
    repair_with_unsaved(runtime, saved_results, host_results, Unsaved::Skip, mode).0
}

/// Like [`repair_attachments`], but also restores the firewall rules of the `unsaved` containers. The second value has
/// the further containers that were damaged. An unsaved one gets a saved result with only its id.
pub fn repair_with_unsaved(
    runtime: &Runtime,
    saved_results: &[SavedResult],
    host_results: &[SavedResult],
    unsaved: Unsaved<'_>,
    mode: RepairMode,
) -> (Vec<Outcome>, Vec<(SavedResult, Outcome)>) {
    let runtime = &runtime.batched();
    if mode != RepairMode::DryRun && !saved_results.is_empty() {
        match host::replace_unknown_layout(runtime, saved_results) {
            Ok(changes) => changes.into_iter().for_each(|change| runtime.warn(change)),
            Err(error) => runtime.warn(error),
        }
    }

    let fail_all = |error: Error| {
        let failed = saved_results.iter().map(|_| Outcome::Failed(vec![error.clone()]));
        (failed.collect(), Vec::new())
    };
    let mut restored = match rules::restore(runtime, saved_results, unsaved, mode) {
        Ok(restored) => restored,
        // The plugins would wait for the same lock, and some might get it.
        Err(error) if error.code == Code::TryAgain && !saved_results.is_empty() => return fail_all(error),
        // The plugins still restore the rules that they know.
        Err(error) => {
            runtime.warn(error.context("cannot use the records of the firewall rules"));
            rules::Restored::default()
        }
    };

    let plans = Plans::prepare(runtime, saved_results, host_results, mode);
    let mut reports = match call_plugins(runtime, saved_results, &restored, mode) {
        Ok(reports) => reports,
        Err(error) => return fail_all(error),
    };
    restored.follow_plugins(runtime, unsaved, mode);

    for (saved, report) in saved_results.iter().zip(&mut reports) {
        let Some(RepairReport { differences, errors, .. }) = restored.reports.remove(&saved.id) else { continue };
        // A plugin that was called has found again whatever is left.
        let has_called_plugins = report.not_checked.is_none();
        if !has_called_plugins || mode != RepairMode::DryRun {
            report.differences.splice(..0, differences);
        }
        if !has_called_plugins {
            report.errors.extend(errors);
        }
    }

    let mut outcomes = Vec::from_iter(reports.into_iter().map(Outcome::from));
    plans.repair(saved_results, &mut outcomes);
    let others = restored.reports.into_iter().map(|(id, report)| {
        let id_only = SavedResult { id, ..SavedResult::default() };
        (runtime.cache.read_again(&id_only).unwrap_or(id_only), Outcome::from(report))
    });
    (outcomes, others.collect())
}

/// Lets the plugins check and repair `saved_results`, and returns their reports in the same order.
fn call_plugins(
    runtime: &Runtime,
    saved_results: &[SavedResult],
    restored: &rules::Restored,
    mode: RepairMode,
) -> Result<Vec<RepairReport>, Error> {
    let locator = Locator::default();
    // A real repair has killed such daemons.
    let has_hung_daemon = mode == RepairMode::DryRun && !daemon_socket::list_hung_daemons().is_empty();
    let repair_one = |runtime: &Runtime, saved: &SavedResult| {
        if has_hung_daemon
            && let Ok(network) = network_of(runtime, saved)
            && let Err(error) = daemon_socket::check_daemons_of(&network)
        {
            return RepairReport { errors: vec![error], ..RepairReport::default() };
        }
        match repair_attachment(runtime, &locator, saved, restored.state_of(&saved.id), mode) {
            // A DEL has removed the attachment during the repair. That explains any differences or errors, so ignore
            // them.
            _ if !runtime.cache.contains(saved) => RepairReport { is_disconnected: true, ..RepairReport::default() },
            Ok(report) => report,
            Err(error) => RepairReport { errors: vec![error], ..RepairReport::default() },
        }
    };

    let may_publish =
        |saved: &&SavedResult| mode != RepairMode::DryRun && restored.state_of(&saved.id) == RecordState::Unknown;
    let later = port_order::select_later(runtime, saved_results.iter().filter(may_publish))?;
    let later_ids = HashSet::<_>::from_iter(later.iter().map(|saved| &saved.id));
    let first_reports = parallel::visit(runtime, saved_results, |runtime, saved| {
        (!later_ids.contains(&saved.id)).then(|| repair_one(runtime, saved))
    });
    let mut later_reports =
        HashMap::<_, _>::from_iter(later.iter().map(|saved| (&saved.id, repair_one(runtime, saved))));
    let reports = saved_results.iter().zip(first_reports);
    Ok(reports.map(|(saved, report)| report.or_else(|| later_reports.remove(&saved.id)).unwrap_or_default()).collect())
}

impl From<RepairReport> for Outcome {
    fn from(report: RepairReport) -> Self {
        if report.is_disconnected {
            Self::Disconnected
        } else if !report.errors.is_empty() {
            Self::Failed(report.errors)
        } else if report.foreign_count > 0 && report.foreign_count == report.differences.len() {
            Self::ForeignDifferences(report.differences)
        } else if !report.differences.is_empty() {
            Self::Repaired(report.differences)
        } else if let Some(reason) = report.not_checked {
            Self::NotChecked(reason)
        } else {
            Self::Intact
        }
    }
}

/// Sends `overlay-agent` any missing definitions of this host's overlays, so that the agent can advertise them to the
/// cluster.
///
/// The agent lacks a definition if the overlay was created while the agent was not running.
fn define_missed_overlays(runtime: &Runtime) -> Result<(), Error> {
    let mut missed_overlays = store::read_networks(runtime)?.networks;
    missed_overlays.retain(|network| {
        network.metadata.origin != Origin::Other
            && definitions::is_agent_overlay(network)
            && !definitions::has_agent_saved_options(&network.name)
    });
    if !missed_overlays.is_empty() {
        // Take the lock, so that no other command removes an overlay while its definition is sent to the agent. Skip an
        // overlay that was removed before the lock was taken.
        let _lock = runtime.lock_configurations()?;
        missed_overlays.iter().filter(|network| network.file.exists()).for_each(definitions::define_existing);
    }
    Ok(())
}

/// Creates the links and rules of the overlays that have a routing mesh (`ingress`).
///
/// This is needed after a reboot, and after podman has created such an overlay. If `name` is given, only that network's
/// links and rules are created.
///
/// # Errors
/// If an overlay's links and rules cannot be created.
pub fn join_ingress_networks(runtime: &Runtime, name: Option<&str>) -> Result<(), Error> {
    let is_selected = |network: &NetworkConfig| name.is_none_or(|name| network.name == name);
    define_missed_overlays(runtime)?;
    definitions::advertise_live_keys(runtime)?;
    loop {
        let overlays = podman_copies::overlays(runtime)?;
        for error in follow_podman::apply_changes(runtime)?.removal_errors {
            runtime.warn(error);
        }
        ingress::join_all(runtime, is_selected)?;
        // If podman has changed its overlays during this pass, run another pass. The systemd unit `cnm-ingress.path`
        // normally starts this command after each change, but it misses changes that happen while the command runs.
        if podman_copies::overlays(runtime)? == overlays {
            return Ok(());
        }
    }
}

/// Repairs one attachment. Reads its saved CNI result again first, because the container may have been
/// disconnected or reconnected since the caller read it.
fn repair_attachment(
    runtime: &Runtime,
    locator: &Locator,
    listed: &SavedResult,
    records: RecordState,
    mode: RepairMode,
) -> Result<RepairReport, Error> {
    let endpoint = locator.try_locate(listed)?;
    // Lock the sandbox, so that no other cnm process connects or disconnects it during the repair.
    //
    // There is one exception. If the interface is missing, `cnm repair --watch` (`HostOnly`) only reports the fault,
    // and so needs no lock. Skipping the lock avoids creating lock files on hosts whose containers do not use cnm's
    // plugins.
    let is_only_reported = mode == RepairMode::HostOnly && endpoint.link_state == LinkState::Missing;
    let lock = if is_only_reported { None } else { lock(&endpoint.netns)? };
    let Some(saved) = runtime.cache.try_read_again(listed)? else {
        return Ok(RepairReport { is_disconnected: true, ..RepairReport::default() });
    };
    if saved != *listed {
        // The container was reconnected after the caller had read the saved result, perhaps with other addresses.
        // Release the lock, and start again with the new one.
        drop(lock);
        return repair_attachment(runtime, &Locator::default(), &saved, RecordState::Unknown, mode);
    }

    // Prefer the current DHCP lease to the saved result. Otherwise, REPAIR would restore an address that the DHCP
    // server has withdrawn.
    let saved_before = Some(saved.clone());
    let (saved, lease_change) = match dhcp_lease::find_change(runtime, &saved)? {
        Some(changed) => (changed.saved, Some(changed.difference)),
        None => (saved, None),
    };
    let is_marked = endpoint.link_state == LinkState::Marked;
    let mut report =
        repair_located(runtime, locator, Located { saved: &saved, saved_before, endpoint, records }, mode)?;
    if is_marked && !report.is_disconnected {
        match podman_isolation::restore(&network_of(runtime, &saved)?, mode) {
            Ok(difference) => report.differences.extend(difference),
            Err(error) => report.errors.push(error),
        }
    }
    // If the DHCP lease has changed, report that as a difference, and write the new lease into the saved result.
    // `cnm repair --watch` (`HostOnly`) skips this step, so CHECK keeps reporting the changed lease until the user runs
    // `cnm repair`.
    if let Some(lease_change) = lease_change
        && mode != RepairMode::HostOnly
        && !report.is_disconnected
    {
        if mode != RepairMode::DryRun {
            runtime.cache.update(&saved)?;
        }
        report.differences.insert(0, lease_change);
    }
    Ok(report)
}

/// Returns advice for the user about an attachment that cannot be repaired.
pub fn advice(locator: &Locator, saved: &SavedResult) -> String {
    let SavedResult { id: AttachmentId { network, container, ifname }, netns, args, capabilities, .. } = saved;
    if locator.netns_state(saved) == NetnsState::Deleted {
        return format!("remove the deleted container's stale state: cnm prune {}", quote(network));
    }
    if netfilter::settings::FirewallSettings::read().is_err() {
        return format!("correct {}, and repeat the repair", netfilter::settings::FILE);
    }
    // The container ids that `cnm connect` and cnitool generate begin with `cnitool-`. Assume that any other id belongs
    // to a runtime's container, which a restart connects again.
    if !container.starts_with("cnitool-") {
        return "restart the container".into();
    }

    let mut command = format!("cnm connect {} {} --ifname {ifname}", quote(network), quote(short_name(netns)));
    if !args.is_empty() {
        let args = args.iter().map(|(key, value)| format!("{key}={value}")).join(";");
        command.push_str(&format!(" --args {}", quote(&args)));
    }
    if !capabilities.is_empty() {
        command.push_str(&format!(" --cap {}", quote(&json!(capabilities).to_string())));
    }
    format!("connect it again: {command}{}", saved_options(&saved.config))
}
