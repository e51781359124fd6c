//! `cnm install`: puts the binaries where container runtimes and systemd search for them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cni::{Code, Error};
use libcni::runtime::{Runtime, own_plugins};
use networks::privileges::require_root;
use networks::store::podman::DRIVERS;
use serde_json::json;
use system::daemon::has_systemd;
use system::file::{self, Access, Durability, is_same_file};
use system::process::{Call, run};

use super::upgrade::{REPAIR_UNIT, systemctl, upgrade};
use crate::arguments::InstallArguments;
use crate::output::Output;

/// Installs the plugins, the commands, podman's drivers and the systemd `units`, and switches the host to them.
///
/// # Errors
/// If the binary of the plugins is not beside `cnm`, or a file cannot be written.
pub(crate) fn install(
    runtime: &Runtime,
    arguments: &InstallArguments,
    units: &[(&str, &str)],
) -> Result<Output, Error> {
    let InstallArguments { plugin_dir, bin_dir, driver_dir, unit_dir, root } = arguments;
    if root.is_none() {
        require_root()?;
    }
    let [plugin_dir, bin_dir, driver_dir, unit_dir] = [plugin_dir, bin_dir, driver_dir, unit_dir].map(|directory| {
        root.as_ref()
            .map_or_else(|| directory.clone(), |root| root.join(directory.strip_prefix("/").unwrap_or(directory)))
    });

    let (plugins, names) = find_plugins()?;
    let names: Vec<&str> = names.split_whitespace().collect();
    let driver_names = DRIVERS.map(|(name, _)| name);
    // The plugin `dnsname` searches for the resolver beside the plugins. It comes first, because a plugin needs the
    // resolver of its version.
    link(&plugins.with_file_name(dns::PROGRAM), &plugin_dir, &[dns::PROGRAM])?;
    link(&plugins, &plugin_dir, &names)?;
    link(&plugins.with_file_name("cnm"), &driver_dir, &driver_names)?;
    for command in ["cnm", "overlay-agent"] {
        // `cargo install` may have put it there, or left out the agent.
        let source = plugins.with_file_name(command);
        if source.exists() && !is_same_file(&source, &bin_dir.join(command)) {
            link(&source, &bin_dir, &[command])?;
        }
    }

    // Only at the first installation: the administrator may disable it.
    let is_watcher_new = !unit_dir.join(REPAIR_UNIT).exists();
    let mut unit_files = Vec::new();
    for (name, text) in units {
        let path = unit_dir.join(name);
        file::replace(&path, &unit_dir.join(".cnm-new"), text.as_bytes(), Access::Public, Durability::Synced)
            .map_err(|error| failed(&path, &error))?;
        unit_files.push(path.display().to_string());
    }

    let mut output = Output::new(
        format!(
            "{}: {}\n{}: {}\n{}\n",
            plugin_dir.display(),
            names.join(" "),
            driver_dir.display(),
            driver_names.join(" "),
            unit_files.join("\n")
        ),
        json!({
            "plugins": {"folder": plugin_dir, "names": names},
            "drivers": {"folder": driver_dir, "names": driver_names},
            "unit": unit_files[0],
            "units": unit_files,
        }),
    );
    if root.is_none() {
        let mut runtime = runtime.clone();
        runtime.path.insert_str(0, &format!("{}:", plugin_dir.display()));
        let upgraded = upgrade(&runtime)?;
        output.text.push_str(&upgraded.text);
        output.json["upgrade"] = upgraded.json;
        if is_watcher_new {
            output.text.push_str(&enable_watcher());
        }
    }
    Ok(output)
}

/// Enables `cnm repair --watch`, and returns a line about it.
fn enable_watcher() -> String {
    if !has_systemd() {
        return "systemd is not running: let the init system run `cnm repair --watch`\n".into();
    }
    match systemctl(&["enable", "--now", REPAIR_UNIT]) {
        Ok(_) => format!("enabled {REPAIR_UNIT}\n"),
        Err(error) => {
            eprintln!("warning: {REPAIR_UNIT} is not enabled: {error}");
            String::new()
        }
    }
}

/// The binary with all plugins, and their names.
fn find_plugins() -> Result<(PathBuf, String), Error> {
    let mut plugins = own_plugins().map_err(|error| Error::internal(format!("the path of cnm is unknown: {error}")))?;
    if !plugins.exists() && plugins.with_file_name("host-local").exists() {
        // `make` creates only the links with the names of the plugins.
        plugins.set_file_name("host-local");
    }
    let listed = run(&Call { arguments: &["--plugins"], ..Call::new(&plugins) }).map_err(|error| {
        Error::new(Code::Io, format!("cannot execute {}: {error}", plugins.display()))
            .with_details("run the cnm that is beside the new plugins; a package has installed them already")
    })?;
    Ok((plugins, String::from_utf8_lossy(&listed.stdout).into_owned()))
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::new(Code::Io, format!("cannot install {}: {error}", path.display()))
}

/// Installs an executable under several names, as hard links.
///
/// Existing files are replaced by a rename. So a runtime that starts a plugin gets the old or the new file, and never
/// the error "text file busy".
fn link(program: &Path, directory: &Path, names: &[&str]) -> Result<(), Error> {
    let (copy, new_link) = (directory.join(".cnm-new"), directory.join(".cnm-link"));
    let install = || {
        fs::create_dir_all(directory)?;
        // A killed process may have left links to the installed binaries, which must not be written to.
        file::remove(&copy).and(file::remove(&new_link))?;
        fs::copy(program, &copy)?;
        fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
        fs::File::open(&copy)?.sync_all()?;

        for name in names {
            fs::hard_link(&copy, &new_link)?;
            fs::rename(&new_link, directory.join(name))?;
        }
        Ok(())
    };
    install().and(file::remove(&copy)).map_err(|error| failed(directory, &error))
}
