//! `cnm repair`: restores the networking of running containers after another program has changed it, for example by
//! deleting cnm's firewall rules.
//!
//! In the output, an attachment is called a "connection".

use cni_protocol::{AttachmentId, Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::container;
use cni_runtime::endpoint::Locator;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use docker_driver::Containers;
use networks::repair::{self, Outcome, advice};
use networks::{readiness, store};
use serde_json::{Value, json};

use crate::arguments::RepairArguments;
use crate::inspect::endpoint_json;
use crate::output::{Output, Style, escape_control_characters};

/// `cnm repair [NETWORK]`.
///
/// # Errors
/// If an attachment cannot be repaired. The other attachments are still repaired, and the error message contains the
/// report for all attachments.
pub(crate) fn repair(runtime: &Runtime, arguments: &RepairArguments, style: Style) -> Result<Output, Error> {
    let network = network_name(runtime, arguments)?;
    // Report a failure only after the rest of the repair.
    let lists_result = if arguments.dry_run { Ok(()) } else { networks::update::apply_cluster_edits(runtime) };
    if arguments.ingress {
        repair::join_ingress_networks(runtime, network.as_deref()).and(lists_result)?;
        return Ok(Output::new(String::new(), json!([])));
    }

    let mode = if arguments.dry_run { RepairMode::DryRun } else { RepairMode::Differences };
    if network.is_none()
        && !arguments.dry_run
        && let Err(error) = repair::host::give_up_admin_rules(runtime)
    {
        runtime.warn(format!("published ports may stay closed: {error}"));
    }
    let Repaired { changes, summary, json } = repair_containers(runtime, network.as_deref(), mode, style)?;
    Ok(Output { errors: Vec::from_iter(lists_result.err()), ..Output::new(changes + &summary, json) })
}

/// `cnm repair --watch`. Returns only if it fails.
pub(crate) fn watch(runtime: &Runtime, arguments: &RepairArguments) -> Result<Output, Error> {
    match watcher::watch(runtime, network_name(runtime, arguments)?.as_deref())? {}
}

/// `cnm repair --shutdown`.
pub(crate) fn announce_shutdown(runtime: &Runtime) -> Result<Output, Error> {
    // systemd also stops the unit when the user stops or upgrades cnm.
    if system::programs::systemctl(&["show", "--property=SystemState"])?.trim() == "SystemState=stopping" {
        readiness::announce_shutdown(runtime)?;
    }
    Ok(Output::new(String::new(), json!([])))
}

/// Returns the name of the network that the command line selects, or `None` if the command applies to all networks.
fn network_name(runtime: &Runtime, arguments: &RepairArguments) -> Result<Option<String>, Error> {
    let Some(argument) = &arguments.network else { return Ok(None) };
    store::used_network_name(runtime, argument, &runtime.saved_results()?).map(Some)
}

/// The output of a repair.
pub(super) struct Repaired {
    /// The lines that describe what was repaired or could not be checked.
    pub(super) changes: String,
    /// The line that counts the intact attachments, such as "3 connections are intact".
    pub(super) summary: String,
    pub(super) json: Value,
}

pub(super) fn repair_containers(
    runtime: &Runtime,
    network: Option<&str>,
    mode: RepairMode,
    style: Style,
) -> Result<Repaired, Error> {
    let dry_run = mode == RepairMode::DryRun;
    // Fetch the containers' names and ports from Docker. A dry run fetches only those that cnm has never fetched. A
    // real repair fetches all of them again, because Docker does not notify its network driver when a container is
    // renamed.
    docker_driver::catch_up(runtime, if dry_run { Containers::New } else { Containers::All });
    if !dry_run {
        docker_driver::learn_names(runtime, |_| true);
    }
    let mut host_text = String::new();
    let host_changes = if network.is_some() {
        Ok(Vec::new())
    } else if dry_run {
        repair::host::plan_repair()
    } else {
        repair::host::repair(runtime)
    };
    match host_changes {
        Ok(changes) => host_text.extend(changes.iter().map(|change| escape_control_characters(change) + "\n")),
        Err(error) => eprintln!(
            "warning: cannot clean up stale firewall rules, or check this host's routing block and `accept_ra` \
             sysctls: {error}; correct that error, and run `cnm repair`"
        ),
    }
    let outcomes = repair::repair(runtime, network, mode)?;
    if network.is_none() && !dry_run {
        host_text.extend(repair::host::close_loopback()?.map(|change| change + "\n"));
    } else if network.is_none() && outcomes.iter().all(|(_, outcome)| matches!(outcome, Outcome::Intact)) {
        host_text.extend(repair::host::find_open_loopback()?.map(|difference| difference + "\n"));
    }

    let failed_count = outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Failed(_))).count();
    if failed_count > 0 {
        // Errors are printed without colours.
        let text = host_text + &describe_outcomes(runtime, &outcomes, mode, Style::PLAIN) + &describe_intact(&outcomes);
        let msg = format!("{failed_count} of {} connections cannot be repaired\n{text}", outcomes.len());
        return Err(Error::new(Code::Internal, msg.trim_end()));
    }
    let locator = Locator::default();
    let json = outcomes.iter().map(|(saved, outcome)| to_json(&locator, saved, outcome, mode)).collect();
    Ok(Repaired {
        changes: host_text + &describe_outcomes(runtime, &outcomes, mode, style),
        summary: describe_intact(&outcomes),
        json,
    })
}

/// Returns a line for each attachment that is not intact, followed by the reasons.
fn describe_outcomes(runtime: &Runtime, outcomes: &[(SavedResult, Outcome)], mode: RepairMode, style: Style) -> String {
    let mut text = String::new();
    let locator = Locator::default();
    for (saved, outcome) in outcomes {
        let (state, reasons) = match outcome {
            Outcome::Intact => continue,
            Outcome::NotChecked(reason) => ("not checked", vec![reason.clone()]),
            Outcome::Disconnected => ("disconnected meanwhile", Vec::new()),
            Outcome::ForeignDifferences(differences) => {
                ("fails the check of another project's plugin", differences.iter().map(ToString::to_string).collect())
            }
            Outcome::Repaired(differences) => {
                let state = if mode == RepairMode::DryRun { "would be repaired" } else { "repaired" };
                (state, differences.iter().map(ToString::to_string).collect())
            }
            Outcome::Failed(errors) => {
                let has_mistake = || {
                    network_of(runtime, saved)
                        .and_then(|mut network| runtime.refresh(&mut network))
                        .is_ok_and(|live| live.mistake.is_some())
                };
                let remedy = if errors.iter().any(|error| error.code == Code::Io) || has_mistake() {
                    "correct that error, and repeat the repair".to_owned()
                } else {
                    advice(&locator, saved)
                };
                ("cannot be repaired", errors.iter().map(ToString::to_string).chain([remedy]).collect())
            }
        };
        let AttachmentId { network, ifname, .. } = &saved.id;
        let name = container::name_in_id(saved).map_or_else(|| container::name_or_sandbox(saved), str::to_owned);
        let name = escape_control_characters(&name);
        text.push_str(&format!("{}: {ifname} of {name} {state}\n", style.bold(network)));
        reasons.iter().for_each(|reason| text.push_str(&format!("  {}\n", escape_control_characters(reason))));
    }
    text
}

/// Returns the line that counts the intact attachments. Empty if there are attachments, but none is intact.
fn describe_intact(outcomes: &[(SavedResult, Outcome)]) -> String {
    match outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Intact)).count() {
        0 if !outcomes.is_empty() => String::new(),
        1 => "1 connection is intact\n".into(),
        intact => format!("{intact} connections are intact\n"),
    }
}

/// Returns the JSON output for one attachment: its description, plus the fields `state` and `differences`.
fn to_json(locator: &Locator, saved: &SavedResult, outcome: &Outcome, mode: RepairMode) -> Value {
    let (state, differences) = match outcome {
        Outcome::Intact => ("intact", [].as_slice()),
        Outcome::NotChecked(_) => ("notChecked", [].as_slice()),
        Outcome::Disconnected => ("disconnected", [].as_slice()),
        Outcome::Repaired(differences) | Outcome::ForeignDifferences(differences) => {
            (if mode == RepairMode::DryRun { "different" } else { "repaired" }, differences.as_slice())
        }
        Outcome::Failed(errors) => ("failed", errors.as_slice()),
    };
    let mut json = endpoint_json(locator, saved);
    json["state"] = state.into();
    json["differences"] = differences.iter().map(ToString::to_string).collect();
    json
}
