//! `cnm install`: puts the binaries where container runtimes and systemd search for them.

use std::path::{Path, PathBuf};

use clap_complete::Shell;
use cni::{Code, Error};
use libcni::runtime::{Runtime, own_plugins};
use networks::privileges::require_root;
use networks::remove::uninstall::STATE_DIRECTORIES;
use networks::store::podman::DRIVERS;
use serde_json::json;
use system::daemon::has_systemd;
use system::file::is_same_file;
use system::process::{Call, run};

use super::upgrade::{DOCKER_UNIT, REPAIR_UNIT, systemctl, upgrade};
use crate::arguments::{InstallArguments, completion, manual_pages};
use crate::installation::{Installation, Item, share_directory};
use crate::output::Output;

/// Where each shell searches for completion scripts, below `share`.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/cnm"),
    (Shell::Zsh, "zsh/site-functions/_cnm"),
    (Shell::Fish, "fish/vendor_completions.d/cnm.fish"),
];

/// Installs the plugins, the commands, podman's drivers, the systemd `units`, the completion and the manual pages, and
/// switches the host to them.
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
    let mut installation = Installation::open(root.as_deref(), bin_dir)?;
    let [plugin_dir, bin_dir, driver_dir, unit_dir] =
        [plugin_dir, bin_dir, driver_dir, unit_dir].map(|directory| installation.locate(directory));

    let (plugins, names) = find_plugins()?;
    let names: Vec<&str> = names.split_whitespace().collect();
    let driver_names = DRIVERS.map(|(name, _)| name);
    let mut items = vec![
        // The plugin `dnsname` searches for the resolver beside the plugins. It comes first, because a plugin needs the
        // resolver of its version.
        Item::Binary { source: plugins.with_file_name(dns::PROGRAM), path: plugin_dir.join(dns::PROGRAM) },
        Item::Plugins { source: plugins.clone(), directory: &plugin_dir, names: &names },
        Item::Plugins { source: plugins.with_file_name("cnm"), directory: &driver_dir, names: &driver_names },
    ];
    for command in ["cnm", "overlay-agent"] {
        // `cargo install` may have put it there, or left out the agent.
        let (source, path) = (plugins.with_file_name(command), bin_dir.join(command));
        if source.exists() && !is_same_file(&source, &path) {
            items.push(Item::Binary { source, path });
        }
    }
    items.extend(units.iter().map(|(name, text)| Item::Text { path: unit_dir.join(name), text: (*text).to_owned() }));
    items.extend(documentation(&share_directory(&bin_dir)));

    // Only at the first installation: the administrator may disable them.
    let new_units: Vec<&str> =
        [REPAIR_UNIT, DOCKER_UNIT].into_iter().filter(|unit| !unit_dir.join(unit).exists()).collect();
    if root.is_none() {
        STATE_DIRECTORIES.into_iter().for_each(|directory| installation.record_missing(Path::new(directory)));
    }
    let kept = installation.install(&items)?;

    let unit_files: Vec<String> = units.iter().map(|(name, _)| unit_dir.join(name).display().to_string()).collect();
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
            "kept": kept,
        }),
    );
    for directory in &kept {
        output.text += &format!("the replaced plugins are in {}; `cnm uninstall` restores them\n", directory.display());
    }
    if root.is_none() {
        let mut runtime = runtime.clone();
        runtime.path.insert_str(0, &format!("{}:", plugin_dir.display()));
        let upgraded = upgrade(&runtime)?;
        output.text.push_str(&upgraded.text);
        output.json["upgrade"] = upgraded.json;
        output.text.extend(new_units.into_iter().map(enable_unit));
    }
    Ok(output)
}

/// The completion scripts and the manual pages.
fn documentation<'a>(share: &Path) -> Vec<Item<'a>> {
    let mut files = COMPLETIONS.map(|(shell, path)| (share.join(path), completion(shell))).to_vec();
    files.extend(manual_pages().into_iter().map(|(name, roff)| (share.join("man/man1").join(name), roff)));
    files.into_iter().map(|(path, text)| Item::Text { path, text }).collect()
}

/// Enables and starts a unit, and returns a line about it.
fn enable_unit(unit: &str) -> String {
    if !has_systemd() {
        let advice = "systemd is not running: let the init system run `cnm repair --watch`\n";
        return if unit == REPAIR_UNIT { advice.into() } else { String::new() };
    }
    match systemctl(&["enable", "--now", unit]) {
        Ok(_) => format!("enabled {unit}\n"),
        Err(error) => {
            eprintln!("warning: {unit} is not enabled: {error}");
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
