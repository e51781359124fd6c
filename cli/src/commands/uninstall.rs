//! `cnm uninstall`: removes cnm from the host.

use cni::{Code, Error};
use libcni::runtime::Runtime;
use networks::privileges::require_root;
use networks::remove::uninstall::{self, Cleared};
use serde_json::json;
use system::daemon::has_systemd;
use system::file::is_same_file;
use system::running::{self, Signal};

use super::upgrade::{DOCKER_UNIT, REPAIR_UNIT, systemctl};
use crate::arguments::UninstallArguments;
use crate::installation::Installation;
use crate::output::Output;

/// Removes the networks, services and state of cnm, then the files of `cnm install`. With `--root`, only the files.
///
/// # Errors
/// If cnm is in use, or something cannot be removed. It can be run again then.
pub(crate) fn uninstall(runtime: &Runtime, arguments: &UninstallArguments) -> Result<Output, Error> {
    let UninstallArguments { bin_dir, root } = arguments;
    if root.is_none() {
        require_root()?;
    }
    let installation = Installation::open(root.as_deref(), bin_dir)?;
    if !installation.exists() && (root.is_some() || !is_packaged()) {
        let msg = format!("`cnm install` has recorded no installation in {}", installation.locate(bin_dir).display());
        return Err(Error::config(msg).with_details(
            "name its directory with --bin-dir. If you have copied the files, or installed 0.1.0, run `cnm install` first",
        ));
    }

    let cleared = if root.is_none() { clear_host(runtime, &installation)? } else { Cleared::default() };
    let restored = installation.remove()?;
    if root.is_none() && has_systemd() {
        systemctl(&["daemon-reload"]).map(drop).unwrap_or_else(|error| eprintln!("warning: {error}"));
    }

    let mut text: String = cleared.networks.iter().map(|name| format!("removed the network {name}\n")).collect();
    if cleared.has_left_cluster {
        text += "this host has left the cluster\n";
    }
    text.extend(restored.iter().map(|path| format!("restored {}\n", path.display())));
    text += if installation.exists() {
        "cnm is uninstalled\n"
    } else {
        "the files of cnm belong to a package; remove it: apt purge cnm, or dnf remove cnm\n"
    };
    let json = json!({"networks": cleared.networks, "leftCluster": cleared.has_left_cluster, "restored": restored});
    Ok(Output::new(text, json))
}

/// Whether this process is the `cnm` of the Debian or RPM package.
fn is_packaged() -> bool {
    is_same_file("/proc/self/exe".as_ref(), "/usr/bin/cnm".as_ref())
}

/// Stops the services, and removes everything but the installed files.
fn clear_host(runtime: &Runtime, installation: &Installation) -> Result<Cleared, Error> {
    let mut runtime = runtime.clone();
    for directory in installation.plugin_directories() {
        runtime.path.insert_str(0, &format!("{}:", directory.display()));
    }
    uninstall::check_unused(&runtime)?;

    // The automatic repair would restore what is removed next.
    if has_systemd() {
        for unit in [REPAIR_UNIT, DOCKER_UNIT] {
            // Fails if the unit is not installed.
            let _ = systemctl(&["disable", "--now", unit]);
        }
    }
    let failed = |error| Error::new(Code::Io, format!("cannot end `cnm repair --watch`: {error}"));
    for watcher in running::find_by_arguments(&["repair", "--watch"]).map_err(failed)? {
        if watcher.status("Name").as_deref() == Some("cnm") {
            watcher.end(Signal::SIGTERM).map_err(failed)?;
        }
    }

    uninstall::clear_host(&runtime)
}
