//! `cnm upgrade`: switches systemd, the daemons and the running containers to the installed version. `cnm install` also
//! ends with this step.
//!
//! Running containers get the new version's firewall rules through a repair.

use std::path::Path;

use cni_protocol::Error;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use diagnosis::probes::find_cut_off_networks;
use networks::default_drop::default_drop_chains;
use networks::repair::mark_endpoints::mark_endpoints;
use networks::upgrade::{
    FirewallUpgrade, describe_isolated_networks, describe_opened_ports, is_before, take_over_live_keys,
};
use serde_json::{Value, json};
use system::file::is_failed_read;

use super::repair::repair_containers;
use crate::installation::binaries::read_version;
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
pub(crate) fn upgrade(runtime: &Runtime, previous_version: Option<&str>, caller: Caller) -> Result<Output, Error> {
    let from = previous_version.map(|version| format!(" --from {version}")).unwrap_or_default();
    // Do this first: every repair needs these values, including the new watcher's.
    if let Err(error) = take_over_live_keys(runtime) {
        eprintln!(
            "warning: cannot take over the networks' changed keys: {error}; correct that error, and run `cnm upgrade`"
        );
    }
    // Update the host's firewall settings (`cnm-firewall.json`) first, because the new daemons read them.
    let firewall = FirewallUpgrade::begin(runtime, previous_version).unwrap_or_else(|error| {
        eprintln!(
            "warning: cannot upgrade the firewall settings: {error}; correct that error, and run `cnm upgrade{from}`"
        );
        FirewallUpgrade::default()
    });
    let local_overlays = docker_driver::keep_local_names(runtime, previous_version).unwrap_or_else(|error| {
        eprintln!(
            "warning: cannot upgrade Docker's overlays: {error}; correct that error, and run `cnm upgrade{from}`"
        );
        Vec::new()
    });
    let replaced = replace_daemons()?;
    if let Err(error) = networks::store::holders::take_over() {
        eprintln!(
            "warning: containers may get other addresses after a reboot: {error}; correct that error, and run \
             `cnm upgrade`"
        );
    }

    let mut text: String = replaced.iter().map(|name| format!("replaced {name}\n")).collect();
    let mut json = json!({"replaced": replaced});
    if !local_overlays.is_empty() {
        json["preferLocal"] = json!(local_overlays);
    }
    for name in local_overlays {
        text += &format!(
            "Docker's overlay {name} now has the option preferLocal, so that its names resolve as before\n\
             if a Compose file creates {name}, add `driver_opts: {{preferLocal: \"true\"}}` to the network there, because \
             `docker compose down` deletes the option\n"
        );
    }
    // The repair below would otherwise skip the containers that the reference plugins have connected.
    match mark_endpoints(runtime) {
        Ok(0) => {}
        Ok(count) => text.push_str(&format!("existing container interfaces that cnm has taken over: {count}\n")),
        Err(error) => eprintln!(
            "warning: cannot take over the containers of the previous CNI plugins: {error}; correct that error, and \
             run `cnm upgrade`"
        ),
    }
    let repaired = repair_containers(runtime, None, RepairMode::Everything, Style::PLAIN);
    match docker_driver::find_live_restore_risks(runtime) {
        Ok(risks) => risks.into_iter().for_each(warn),
        Err(error) => warn(error.context("cannot check whether Docker's containers survive a live restore")),
    }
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
    text.push_str(&firewall.describe(&chains));
    if !chains.is_empty() {
        json["droppingChains"] = json!(chains);
    }
    if !cut_off_messages.is_empty() {
        text.extend(cut_off_messages.iter().map(|sentence| format!("{sentence}\n")));
        json["cutOff"] = json!(cut_off_messages);
    }
    if previous_version.is_none_or(|version| is_before(version, 9)) {
        report_changed_access(runtime, &mut text, &mut json);
    }
    Ok(Output::new(text, json))
}

/// COMPAT(0.8.0): names the networks that the upgrade isolates, and the ports that an upgrade from 0.7.0 opens. The
/// upgrade to 0.8.0 has not named these ports.
fn report_changed_access(runtime: &Runtime, text: &mut String, json: &mut Value) {
    match describe_opened_ports(runtime) {
        Ok(messages) if messages.is_empty() => {}
        Ok(messages) => {
            text.extend(messages.iter().map(|message| format!("{message}\n")));
            json["openedPorts"] = json!(messages);
        }
        Err(error) => eprintln!(
            "warning: cannot check whether the upgrade has opened published ports: {error}; correct that error, and run \
             `cnm upgrade`"
        ),
    }
    match describe_isolated_networks(runtime) {
        Ok((names, _)) if names.is_empty() => {}
        Ok((names, message)) => {
            text.push_str(&message);
            json["isolated"] = json!(names);
        }
        Err(error) => warn(error.context("cannot list the networks that the upgrade has isolated from podman's own")),
    }
}

/// Returns the cnm version of the `firewall` plugin in `plugin_dir`, or `None` if the plugin is missing or not cnm's.
/// Warns if the version is unknown.
pub(super) fn installed_version(plugin_dir: &Path) -> Option<String> {
    let plugin = plugin_dir.join("firewall");
    match read_version(&plugin) {
        Err(error) if is_failed_read(&error) => {
            eprintln!(
                "warning: cannot read the version of {}: {error}; if it is cnm 0.4.0 or earlier, run \
                 `cnm upgrade --from VERSION` after the installation",
                plugin.display()
            );
            None
        }
        version => version.ok().flatten(),
    }
}
