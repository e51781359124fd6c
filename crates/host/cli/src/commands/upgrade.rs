//! `cnm upgrade`: switches systemd, the daemons and the running containers to the installed version. `cnm install` also
//! ends with this step.
//!
//! Running containers get the new version's firewall rules through a repair.

use cni_protocol::Error;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use diagnosis::probes::find_cut_off_networks;
use networks::default_drop::default_drop_chains;
use networks::repair::mark_endpoints::mark_endpoints;
use networks::upgrade::before::{check_containers_stay_connected, warn_of_stricter_networks};
use networks::upgrade::{describe_ports, has_networks_of_last_release, require_own_plugins};
use serde_json::json;

use super::repair::repair_containers;
use crate::installation::daemons::replace_daemons;
use crate::installation::warn;
use crate::output::{Output, Style};

/// The command that has called [`upgrade`]. It determines whether the output has a summary line like "3 connections are
/// intact".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// The command `cnm install`. It omits the summary line if the host has neither containers nor published ports.
    Install,
    /// The command `cnm upgrade`. Its output has a summary line even if the host has no containers.
    Upgrade,
}

/// Reloads systemd, replaces the running daemons, and repairs all containers. Most failures are only warnings, because
/// the new files are already installed.
pub(crate) fn upgrade(runtime: &Runtime, caller: Caller) -> Result<Output, Error> {
    // After binaries were copied by hand, this is the last chance. `cnm install` has checked before it wrote them.
    if caller == Caller::Upgrade {
        check_containers_stay_connected()?;
        if has_networks_of_last_release(runtime).map_err(warn).unwrap_or_default() {
            warn_of_stricter_networks(runtime);
        }
    }
    if let Err(error) = require_own_plugins(runtime) {
        warn_of_failed_step("other projects' plugins can still run cnm's networks unprotected", error);
    }
    let chains_before = default_drop_chains().map_err(warn).unwrap_or_default();
    let replaced = replace_daemons()?;
    if let Err(error) = networks::store::holders::take_over() {
        warn_of_failed_step("containers may get other addresses after a reboot", error);
    }

    let mut text: String = replaced.iter().map(|name| format!("replaced {name}\n")).collect();
    let mut json = json!({"replaced": replaced});
    // The repair below would otherwise skip the containers that the reference plugins have connected.
    match mark_endpoints(runtime) {
        Ok(0) => {}
        Ok(count) => text.push_str(&format!("existing container interfaces that cnm has taken over: {count}\n")),
        Err(error) => warn_of_failed_step("cannot take over the containers of the previous CNI plugins", error),
    }
    let repaired = repair_containers(runtime, None, RepairMode::Everything, Style::PLAIN);
    let cut_off_messages = find_cut_off_networks(runtime).map_err(warn).unwrap_or_default();
    let chains = default_drop_chains().map_err(warn).unwrap_or_default();
    let has_published_ports = chains.iter().any(|chain| chain.has_ports());
    let omits_summary = caller == Caller::Install
        && !has_published_ports
        && runtime.saved_results().is_ok_and(|saved_results| saved_results.is_empty());

    match repaired {
        Ok(repaired) => {
            text.push_str(&repaired.changes);
            // Omit the summary if the host drops the outgoing packets of any network. A line like "3 connections are
            // intact" would then be misleading.
            if cut_off_messages.is_empty() && !omits_summary {
                text.push_str(&repaired.summary);
            }
            json["repaired"] = repaired.json;
        }
        Err(error) => eprintln!(
            "warning: {error}\n  cnm is installed, but could not repair all containers; run `cnm repair` to try again"
        ),
    }

    // Report on the firewall even if no container is running, because `acceptPublishedPorts` also applies to containers
    // that start later.
    text.push_str(&describe_ports(&chains_before, &chains));
    if !chains.is_empty() {
        json["droppingChains"] = json!(chains);
    }
    if !cut_off_messages.is_empty() {
        text.extend(cut_off_messages.iter().map(|sentence| format!("{sentence}\n")));
        json["cutOff"] = json!(cut_off_messages);
    }
    Ok(Output::new(text, json))
}

fn warn_of_failed_step(effect: &str, error: Error) {
    eprintln!("warning: {effect}: {error}; correct that error, and run `cnm upgrade`");
}
