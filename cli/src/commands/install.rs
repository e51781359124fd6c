//! `cnm install`: puts the binaries where container runtimes and systemd search for them.

use std::path::{Path, PathBuf};

use agent_protocol::CONFIG_FILE;
use clap_complete::Shell;
use cni::{Code, Error};
use libcni::runtime::{PLUGINS, Runtime, own_plugins};
use networks::privileges::require_root;
use networks::remove::uninstall::STATE_DIRECTORIES;
use networks::store::podman::DRIVERS;
use serde_json::json;
use system::daemon::has_systemd;
use system::file::is_same_file;
use system::process::{Call, run};

use super::upgrade::{installed_version, upgrade};
use crate::arguments::{InstallArguments, completion, manual_pages};
use crate::installation::hidden::{self, hiding_files};
use crate::installation::units::{self, DEFAULT_UNITS, is_default_plugin_dir, systemctl};
use crate::installation::{Installation, Item, share_directory, warn};
use crate::output::Output;

/// The binaries in `--bin-dir`.
const COMMANDS: [&str; 2] = ["cnm", "overlay-agent"];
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
/// If the binary of the plugins is not beside `cnm`, or a file cannot be written. Then nothing is changed.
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
        Item::Drivers { source: plugins.with_file_name("cnm"), directory: &driver_dir, names: &driver_names },
    ];
    for command in COMMANDS {
        // `cargo install` may have put it there, or left out the agent.
        let (source, path) = (plugins.with_file_name(command), bin_dir.join(command));
        if source.exists() && !is_same_file(&source, &path) {
            items.push(Item::Binary { source, path });
        }
    }
    for (name, template) in units {
        let [bin_dir, plugin_dir] = [&bin_dir, &plugin_dir].map(|directory| installation.without_root(directory));
        items.push(Item::Text {
            path: unit_dir.join(name),
            text: units::with_directories(template, &bin_dir, &plugin_dir)?,
        });
    }
    items.extend(documentation(&share_directory(&bin_dir)));

    if root.is_none() {
        // Only at the first installation: the administrator may disable them.
        let new_units = DEFAULT_UNITS.into_iter().filter(|unit| !unit_dir.join(unit).exists());
        installation.pending_units().extend(new_units.map(String::from));
        STATE_DIRECTORIES.into_iter().for_each(|directory| installation.record_missing(Path::new(directory)));
    }
    let previous_version = if root.is_none() { installed_version(&plugin_dir) } else { None };
    let kept = installation.install(&items)?;

    let unit_files: Vec<PathBuf> = units.iter().map(|(name, _)| unit_dir.join(name)).collect();
    let json = json!({
        "plugins": {"folder": plugin_dir, "names": names},
        "drivers": {"folder": driver_dir, "names": driver_names},
        "unit": unit_files[0],
        "units": unit_files,
        "kept": kept,
    });
    let mut output = Output::new(String::new(), json);
    if root.is_none() {
        let mut runtime = runtime.clone();
        runtime.path.insert_str(0, &format!("{}:", plugin_dir.display()));
        let upgraded = upgrade(&runtime, previous_version.as_deref())?;
        output.text = upgraded.text + &start_units(&mut installation);
        output.json["upgrade"] = upgraded.json;

        let unit_names: Vec<&str> = units.iter().map(|(name, _)| *name).collect();
        warn_of_hiding_files(
            &[
                hiding_files(hidden::COMMANDS, &bin_dir, &COMMANDS),
                hiding_files(PLUGINS, &plugin_dir, &["bridge"]),
                hiding_files(hidden::DRIVERS, &driver_dir, &driver_names),
                hiding_files(hidden::UNITS, &unit_dir, &unit_names),
            ]
            .concat(),
        );
    }

    output.text += &format!("cnm {} is installed\n", env!("CARGO_PKG_VERSION"));
    let parts = [
        ("commands", &bin_dir),
        ("CNI plugins", &plugin_dir),
        ("podman's drivers", &driver_dir),
        ("systemd units", &unit_dir),
    ];
    let backups = kept.iter().map(|directory| ("replaced plugins", directory));
    output.text.extend(
        parts.into_iter().chain(backups).map(|(part, directory)| format!("  {part:<18}{}\n", directory.display())),
    );
    if root.is_none() {
        output.text += &next_step(&plugin_dir);
    }
    Ok(output)
}

fn warn_of_hiding_files(files: &[PathBuf]) {
    if !files.is_empty() {
        let files: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        eprintln!(
            "warning: another installation hides this one, because its files are found first: {}\n  remove it, or \
             install into its directories",
            files.join(", ")
        );
    }
}

/// What the user can do after the installation.
fn next_step(plugin_dir: &Path) -> String {
    let mut text = String::new();
    if !is_default_plugin_dir(plugin_dir) {
        text += &format!(
            "set CNI_PATH={} for cnm, and name this directory in your container runtime\n",
            plugin_dir.display()
        );
    }
    text + if Path::new(CONFIG_FILE).exists() {
        "next: `cnm status` checks this host and its cluster\n"
    } else {
        "next: `cnm network create NAME` for one host, or `cnm cluster init` for several\n"
    }
}

/// The completion scripts and the manual pages.
fn documentation<'a>(share: &Path) -> Vec<Item<'a>> {
    let mut files = COMPLETIONS.map(|(shell, path)| (share.join(path), completion(shell))).to_vec();
    files.extend(manual_pages().into_iter().map(|(name, roff)| (share.join("man/man1").join(name), roff)));
    files.into_iter().map(|(path, text)| Item::Text { path, text }).collect()
}

/// Enables the units of a first installation, and starts all enabled ones. Returns a line for each.
fn start_units(installation: &mut Installation) -> String {
    let pending = std::mem::take(installation.pending_units());
    let mut text = String::new();
    if has_systemd() {
        for unit in &pending {
            match systemctl(&["enable", "--now", unit]) {
                Ok(_) => text += &format!("enabled {unit}\n"),
                Err(error) => {
                    eprintln!("warning: {unit} is not enabled: {error}");
                    installation.pending_units().insert(unit.clone());
                }
            }
        }
        text += &units::start_enabled();
    } else if !pending.is_empty() {
        text += "systemd is not running: let the init system run `cnm repair --watch`\n";
    }

    if pending != *installation.pending_units() {
        installation.save().unwrap_or_else(warn);
    }
    text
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
            .with_details("run `cnm install` from the unpacked archive; a package needs no `cnm install`")
    })?;
    Ok((plugins, String::from_utf8_lossy(&listed.stdout).into_owned()))
}
