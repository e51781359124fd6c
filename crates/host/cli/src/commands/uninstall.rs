//! `cnm uninstall`: removes cnm's networks, services, state and files from the host.
//!
//! `cnm install` lists the files that it installs (`Installation`), and backs up the CNI plugins that it replaces.
//! Uninstalling deletes the listed files and restores the backups. With `--restore-plugins`, the command only
//! switches the host back to the original plugins, and the rest of cnm stays installed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use cni_protocol::{Code, Error};
use cni_runtime::runtime::Runtime;
use installed_runtimes::remedy::{is_packaged, packaged_plugin_dir, switch_back_command};
use networks::connect::name_files;
use networks::privileges::require_root;
use networks::remove::dependent_networks::{self, DependentNetworks};
use networks::remove::revert_to_reference::{RevertReport, revert_to_reference};
use networks::remove::successors::find_hidden_plugin;
use networks::remove::uninstall::{self, Cleared};
use serde_json::json;
use system::daemon::has_systemd;
use system::lock::add::{self, Adds};
use system::programs::is_own_binary;
use system::running::{self, Signal};

use crate::arguments::UninstallArguments;
use crate::installation::Installation;
use crate::installation::units::{DEFAULT_UNITS, systemctl};
use crate::output::{Output, confirm};

/// Removes cnm's networks, services and state, and then the installed files. With `--root DIR`, only removes the files
/// that were installed below `DIR`, and leaves the running host alone.
///
/// # Errors
/// If cnm is in use, or something cannot be removed. The command can then be repeated.
pub(crate) fn uninstall(runtime: &Runtime, arguments: &UninstallArguments) -> Result<Output, Error> {
    let UninstallArguments { bin_dir, root, restore_plugins, .. } = arguments;
    if root.is_none() {
        require_root()?;
    }
    let mut installation = Installation::open(root.as_deref(), bin_dir)?;
    // Only `cnm install` saves an installation. If cnm is from a Debian or RPM package, there is no manifest, but cnm's
    // networks and state can still be removed from the running host.
    if !installation.exists() && (root.is_some() || !is_packaged()) {
        let msg = format!("`cnm install` has recorded no installation in {}", installation.locate(bin_dir).display());
        return Err(Error::config(msg).with_details(
            "if cnm is installed in another directory, give its path in --bin-dir. If you copied cnm's files by hand, \
             run `cnm install` first: it records which files to remove",
        ));
    }
    let mut runtime = runtime.batched();
    for directory in installation.plugin_directories() {
        runtime.path.insert_str(0, &format!("{}:", directory.display()));
    }
    if *restore_plugins {
        return restore_replaced_plugins(&runtime, &mut installation);
    }

    let cleared = if root.is_none() { clear_host(&runtime, arguments, &mut installation)? } else { Cleared::default() };
    let restored = installation.remove()?;
    // Let systemd forget the unit files that were just deleted.
    if root.is_none() && has_systemd() {
        systemctl(&["daemon-reload"])
            .map(drop)
            .unwrap_or_else(|error| eprintln!("warning: {error}; run `systemctl daemon-reload` to unload cnm's units"));
    }

    let mut text: String = cleared.networks.iter().map(|name| format!("removed the network {name}\n")).collect();
    if cleared.has_left_cluster {
        text += "this host has left the cluster\n";
    }
    for link in &cleared.kept_links {
        text += &format!("left the link {link} to the programs that use it\n");
    }
    text += &describe_backups(&installation, &restored);
    let mut json = json!({"networks": cleared.networks, "leftCluster": cleared.has_left_cluster, "restored": restored});
    if root.is_none() && installation.exists() {
        match dependent_networks::find(&runtime, None, &installation.plugins()) {
            Ok(networks) if networks.to_change.is_empty() => {}
            Ok(networks) => {
                text += &describe_networks(&networks);
                json["networksToChange"] = json!(networks.to_change);
            }
            Err(error) => runtime.warn(format!("cannot list the networks that need cnm's plugins: {error}")),
        }
        if let Some(command) = switch_back_command() {
            text += &format!("to switch podman back to netavark, stop its containers, and run: {command}\n");
        }
    }
    text += if installation.exists() {
        "cnm is uninstalled\n"
    } else {
        "cnm's files belong to a package; remove the package with `apt purge cnm` or `dnf remove cnm`\n"
    };
    Ok(Output::new(text, json))
}

fn describe_backups(installation: &Installation, restored: &[PathBuf]) -> String {
    let mut text = String::new();
    for path in restored {
        text += &format!("restored {}\n", path.display());
    }
    for path in installation.remaining_backups() {
        text += &format!(
            "kept {}: this backup was not restored, because another installer has since replaced cnm's plugin with \
             its own\n",
            path.display()
        );
    }
    text
}

/// Implements `--restore-plugins`, which switches the host back to the CNI plugins that cnm has replaced. It has two
/// steps:
///
/// 1. Restore the plugins from the backups that `cnm install` has made, and link to those that cnm hides.
/// 2. Hand over the running containers: convert their firewall rules, so that the restored plugins can disconnect the
///    containers without cnm.
///
/// cnm's Debian and RPM packages also run this command, just before they are removed. They need only step 2, because
/// the package manager restores the plugins. For a package, `installation.exists()` is false.
fn restore_replaced_plugins(runtime: &Runtime, installation: &mut Installation) -> Result<Output, Error> {
    // Restore the plugins first, so that cnm's plugins connect no further container.
    let restored = installation.restore_plugins()?;
    let links = link_to_hidden_plugins(runtime, installation)?;
    // The directory from which the package manager is about to delete cnm's plugins.
    let packaged_dir = if installation.exists() { None } else { packaged_plugin_dir() };
    // The containers go to the restored plugins, although another directory may keep cnm's plugins for the drivers.
    let mut runtime = runtime.clone();
    for directory in installation.plugin_directories() {
        if is_own_binary(&directory.join("bridge")).is_ok_and(|is_own| !is_own) {
            runtime.path.insert_str(0, &format!("{}:", directory.display()));
        }
    }
    let containers = revert_to_reference(&runtime, packaged_dir)?;

    let mut text = describe_backups(installation, &restored) + &describe_links(&links);
    text += &describe_containers(&containers);
    text += &describe_networks(&containers.networks);
    if installation.exists() {
        text += "next: once no container uses cnm any more, run `cnm uninstall` to remove the rest\n";
    } else if !containers.to_restart.is_empty() {
        text += "next: the runtimes may need cnm to stop the containers above. Install the package again, stop the \
                 containers, and remove the package\n";
    }
    let mut json = json!(containers);
    json["restored"] = json!(restored);
    json["linked"] = json!(links);
    Ok(Output::new(text, json))
}

/// Replaces each of cnm's plugins that hides another project's plugin with a symlink to it. Returns the links.
///
/// This is the way back from a directory in which cnm has replaced nothing. The plugins are not deleted, because a
/// runtime whose settings cnm does not read may search only their directory.
fn link_to_hidden_plugins(
    runtime: &Runtime,
    installation: &mut Installation,
) -> Result<BTreeMap<PathBuf, PathBuf>, Error> {
    let runtimes = installed_runtimes::find();
    for installed in &runtimes {
        if let Err(error) = &installed.backend {
            runtime.warn(format!(
                "{} may still use cnm, because its plugin directory is unknown: {error}",
                installed.kind
            ));
        }
    }

    let mut links = BTreeMap::new();
    for directory in installation.plugin_directories() {
        for plugin in installation.remaining_plugins(&directory)?.into_iter().filter(|path| !path.is_symlink()) {
            if let Some(target) = find_hidden_plugin(&runtimes, &plugin)? {
                links.insert(plugin, target);
            }
        }
    }
    if !links.is_empty() {
        installation.link_plugins(&links)?;
    }
    Ok(links)
}

fn describe_links(links: &BTreeMap<PathBuf, PathBuf>) -> String {
    let directories: BTreeSet<_> =
        links.iter().filter_map(|(link, target)| link.parent().zip(target.parent())).collect();
    let mut text = String::new();
    for (directory, target_directory) in directories {
        text += &format!("linked the plugins in {} to those in {}\n", directory.display(), target_directory.display());
    }
    text
}

fn describe_containers(RevertReport { handed_over, to_restart, .. }: &RevertReport) -> String {
    let mut text = String::new();
    for connection in handed_over {
        text += &format!("handed over {} in {}\n", connection.container, connection.network);
    }
    if !to_restart.is_empty() {
        text += "warning: these containers still use cnm. Stop them, fix the problems listed below, and start \
                 them again:\n";
    }
    for connection in to_restart {
        text += &format!("  {} in {}\n", connection.container, connection.network);
        text.extend(connection.reasons.iter().map(|reason| format!("    {reason}\n")));
    }
    text
}

fn describe_networks(DependentNetworks { to_change, with_own_plugins }: &DependentNetworks) -> String {
    let mut text = String::new();
    for (network, plugins) in with_own_plugins {
        text += &format!("the network {network} still needs cnm's {}\n", itertools::join(plugins, ", "));
    }
    if !to_change.is_empty() {
        text += "warning: change these networks before you start a container in them; the reasons are listed below:\n";
    }
    for (network, reasons) in to_change {
        text += &format!("  {network}\n");
        text.extend(reasons.iter().map(|reason| format!("    {reason}\n")));
    }
    text
}

/// Lists what will be deleted. On a terminal and without `--force`, also asks for confirmation. `plan` describes the
/// expected outcome; nothing has been removed yet.
fn confirm_plan(arguments: &UninstallArguments, plan: &Cleared) -> Result<(), Error> {
    if !plan.networks.is_empty() {
        // stderr has no buffer. Write the line in one piece, so that the echo of an early answer cannot split it.
        let line = format!("These networks will be deleted: {}\n", plan.networks.join(", "));
        eprint!("{line}");
    }
    if plan.has_left_cluster {
        eprintln!("This host will leave its cluster.");
    }
    let must_ask =
        !arguments.force && io::stdin().is_terminal() && (plan.has_left_cluster || !plan.networks.is_empty());
    if must_ask && !confirm("Uninstall cnm?")? {
        return Err(Error::config("uninstall cancelled; nothing was changed"));
    }
    Ok(())
}

/// Stops cnm's services, leaves the cluster, and removes cnm's networks, firewall rules and state. The installed files,
/// such as the binaries, stay for the caller to delete.
fn clear_host(
    runtime: &Runtime,
    arguments: &UninstallArguments,
    installation: &mut Installation,
) -> Result<Cleared, Error> {
    uninstall::check_unused(runtime)?;
    confirm_plan(arguments, &uninstall::plan(runtime)?)?;
    // A runtime may have started a container since the first check.
    let _add_lock = add::block(Adds::All)?;
    uninstall::check_unused(runtime)?;

    // Stop cnm's systemd units first. One of them runs `cnm repair --watch`, which would restore what the next steps
    // remove.
    if has_systemd() {
        if installation.exists() {
            // Save the units as pending before disabling them. `cnm install` enables an existing unit only if that
            // unit is pending. If uninstalling fails halfway, the user can thus run `cnm install` to enable the units
            // again.
            installation.pending_units().extend(DEFAULT_UNITS.map(String::from));
            // Ignore a write error, so that a full disk does not prevent uninstalling.
            let _ = installation.save();
        }
        for unit in DEFAULT_UNITS {
            // An error does not matter if the unit is not installed.
            if let Err(error) = systemctl(&["disable", "--now", unit])
                && systemctl(&["is-active", unit]).is_ok()
            {
                return Err(Error::new(Code::Io, format!("cannot stop {unit}: {error}"))
                    .with_details("stop that unit yourself, and run `cnm uninstall` again"));
            }
        }
    }
    // Also end any `cnm repair --watch` that was started in another way, for example by hand.
    let failed = |error| {
        Error::new(Code::Io, format!("cannot end `cnm repair --watch`: {error}"))
            .with_details("stop that process yourself, and run `cnm uninstall` again")
    };
    for watcher in running::find_by_arguments(&["repair", "--watch"]).map_err(failed)? {
        // Skip other programs that happen to have the same arguments.
        if watcher.status("Name").as_deref() == Some("cnm") {
            watcher.end(Signal::SIGTERM).map_err(failed)?;
        }
    }

    let cleared = uninstall::clear_host(runtime)?;
    name_files::update_all(runtime);
    Ok(cleared)
}
