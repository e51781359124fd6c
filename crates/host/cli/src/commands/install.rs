//! `cnm install`: puts the binaries where container runtimes and systemd search for them.
//!
//! All CNI plugins are one multicall binary, `cnm-plugins`, which is installed under the name of each plugin. In the
//! same way, the binary `cnm` is also installed under the names of cnm's network drivers for podman.
//!
//! This module decides which file goes where, and `crate::installation` writes the files. Then [`upgrade`] restarts the
//! daemons and updates the running containers' networking. With `--root DIR`, the files are only written below `DIR`,
//! for an image or a package.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap_complete::Shell;
use cni_protocol::{Error, OWN_VERSION};
use cni_runtime::plugin_kind::CNM_TUNING;
use cni_runtime::runtime::{DEFAULT_CNI_PATH, Runtime};
use installed_runtimes::podman::DRIVER_PATH;
use networks::privileges::require_root;
use networks::remove::uninstall::STATE_DIRECTORIES;
use networks::store::podman::DRIVERS;
use networks::upgrade::before::{check_containers_stay_connected, warn_of_stricter_networks};
use serde_json::json;
use system::daemon::has_systemd;
use system::file::is_same_file;

use super::upgrade::{Caller, upgrade};
use crate::arguments::{InstallArguments, completion, manual_pages};
use crate::installation::binaries::Binaries;
use crate::installation::hidden::{self, hiding_files, is_found_first};
use crate::installation::next_steps::{Installed, RuntimeUse, describe_first_network};
use crate::installation::units::{self, DEFAULT_UNITS, REPAIR_UNIT, systemctl};
use crate::installation::{Content, Installation, Item, previous, share_directory, warn};
use crate::output::Output;

const BIN_DIR: &str = "/usr/local/bin";
const DRIVER_DIR: &str = "/usr/local/libexec/netavark";
const UNIT_DIR: &str = "/usr/local/lib/systemd/system";
/// The binaries that are installed into `--bin-dir`.
const COMMANDS: [&str; 2] = ["cnm", "overlay-agent"];
/// The path of each shell's completion script, relative to a directory like `/usr/local/share`.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/cnm"),
    (Shell::Zsh, "zsh/site-functions/_cnm"),
    (Shell::Fish, "fish/vendor_completions.d/cnm.fish"),
];

/// Runs `cnm install`: installs the plugins, the commands, podman's drivers, the systemd `units`, the shell completion
/// and the manual pages.
///
/// # Errors
/// If the plugins' binary is missing, a file cannot be written, or running containers would be cut off. Nothing is
/// changed then.
pub(crate) fn install(
    runtime: &Runtime,
    arguments: &InstallArguments,
    units: &[(&str, &str)],
) -> Result<Output, Error> {
    let is_for_this_host = arguments.root.is_none();
    if is_for_this_host {
        require_root()?;
    }
    let binaries = Binaries::find()?;
    let plugin_names = binaries.list_plugins()?;
    let source = binaries.installation.as_ref();
    let bin_dir = source.and_then(|source| source.find_file(&binaries.command)?.parent());
    let bin_dir = arguments.bin_dir.as_deref().or(bin_dir).unwrap_or(BIN_DIR.as_ref());
    let driver_dir = arguments.driver_dir.clone().or_else(|| source?.directories_of("cnm-bridge").pop());
    let unit_dir = arguments.unit_dir.clone().or_else(|| source?.directories_of(REPAIR_UNIT).pop());

    let mut installation = Installation::open(arguments.root.as_deref(), bin_dir)?;
    let plugin_dir = installation.locate(&arguments.plugin_dir);
    let mut other_plugin_dirs = installation.plugin_directories();
    other_plugin_dirs.retain(|directory| !is_same_file(directory, &plugin_dir));
    let layout = Layout {
        binaries: &binaries,
        plugin_names: plugin_names.split_whitespace().collect(),
        driver_names: DRIVERS.iter().map(|(name, _)| *name).collect(),
        units,
        plugin_dir,
        other_plugin_dirs,
        bin_dir: installation.locate(bin_dir),
        driver_dir: installation.locate(driver_dir.as_deref().unwrap_or(DRIVER_DIR.as_ref())),
        unit_dir: installation.locate(unit_dir.as_deref().unwrap_or(UNIT_DIR.as_ref())),
    };
    let files = list_files(&installation, &layout)?;

    if is_for_this_host {
        install_and_activate(runtime, &mut installation, &layout, &files)
    } else {
        let backup_dirs = installation.install(&files)?;
        Ok(summarize(&layout, &backup_dirs))
    }
}

/// What is installed, and into which directories. With `--root DIR`, the directories' paths already begin with `DIR`.
struct Layout<'a> {
    binaries: &'a Binaries,
    plugin_names: Vec<&'a str>,
    /// The names of cnm's network drivers for podman, such as `cnm-bridge`.
    driver_names: Vec<&'a str>,
    /// The name and the template of each systemd unit.
    units: &'a [(&'a str, &'a str)],
    plugin_dir: PathBuf,
    /// The directories of earlier installations. cnm's files there are upgraded, so that all runtimes run one version.
    other_plugin_dirs: Vec<PathBuf>,
    bin_dir: PathBuf,
    driver_dir: PathBuf,
    unit_dir: PathBuf,
}

/// Returns the files in the order in which they are installed.
fn list_files(installation: &Installation, layout: &Layout<'_>) -> Result<Vec<Item>, Error> {
    let Layout { binaries, plugin_names, driver_names, units, plugin_dir, bin_dir, driver_dir, unit_dir, .. } = layout;
    let mut files = list_plugin_files(binaries, plugin_dir, plugin_names);
    let mut dirs_in_use = vec![plugin_dir];
    for directory in &layout.other_plugin_dirs {
        let remaining = installation.remaining_plugins(directory)?;
        let mut names = plugin_names.clone();
        names.retain(|name| remaining.contains(&directory.join(name)));
        // A runtime may search only this directory, and cnm's networks need that name.
        if !names.is_empty() && !names.contains(&CNM_TUNING) {
            names.push(CNM_TUNING);
        }
        if names.contains(&"bridge") {
            dirs_in_use.push(directory);
        }
        if !names.is_empty() {
            files.extend(list_plugin_files(binaries, directory, &names));
        }
    }

    for name in driver_names {
        files.push(Item::Plugin(driver_dir.join(name), Content::SharedBinary(binaries.command.with_file_name("cnm"))));
    }
    for command in COMMANDS {
        let source = binaries.command.with_file_name(command);
        let path = bin_dir.join(command);
        // After `cargo install`, `overlay-agent` may be missing, and the `cnm` in `bin_dir` may belong to cargo.
        let belongs_to_cargo = is_same_file(&source, &path) && binaries.installation.is_none();
        if exists(&source)? && !belongs_to_cargo {
            files.push(Item::Other(path, Content::SharedBinary(source)));
        }
    }

    // The systemd units must name the directories as the installed system will see them, without the `--root` prefix.
    let final_bin_dir = installation.without_root(bin_dir);
    let final_plugin_dirs = Vec::from_iter(dirs_in_use.iter().map(|directory| installation.without_root(directory)));
    for (name, template) in *units {
        let text = units::with_directories(template, &final_bin_dir, &final_plugin_dirs)?;
        files.push(Item::Other(unit_dir.join(name), Content::Text(text)));
    }

    files.extend(documentation(&share_directory(bin_dir)));
    Ok(files)
}

/// Returns the files of a plugin directory. The plugin `dnsname` needs the `cnm-resolver` of its version beside it, so
/// the resolver comes first.
fn list_plugin_files(binaries: &Binaries, directory: &Path, names: &[&str]) -> Vec<Item> {
    let resolver = Content::SharedBinary(binaries.plugins.with_file_name(resolver_client::PROGRAM));
    let mut files = vec![Item::Other(directory.join(resolver_client::PROGRAM), resolver)];
    // Install a separate copy of the binary for each plugin, not links to one file. A user may copy another project's
    // `bridge` over cnm's `bridge` with `cp`. With links, that would overwrite all of cnm's plugins.
    for name in names {
        files.push(Item::Plugin(directory.join(name), Content::Binary(binaries.plugins.clone())));
    }
    files
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(|error| Error::io("read", path, error))
}

/// Installs the files. Then restarts the daemons and systemd units, and updates the running containers' networking.
fn install_and_activate(
    runtime: &Runtime,
    installation: &mut Installation,
    layout: &Layout<'_>,
    files: &[Item],
) -> Result<Output, Error> {
    let versions = previous::read_versions(layout.other_plugin_dirs.iter().chain([&layout.plugin_dir]))?;
    previous::check_can_be_replaced(runtime, &versions)?;
    check_containers_stay_connected()?;
    if versions.iter().any(|version| version != OWN_VERSION) {
        warn_of_stricter_networks(runtime);
    }

    // Save the systemd units that `start_units` must enable. Save only new units: the administrator may have
    // disabled an existing one.
    for unit in DEFAULT_UNITS {
        if !exists(&layout.unit_dir.join(unit))? {
            installation.pending_units().insert(unit.to_owned());
        }
    }
    // cnm creates its state directories on demand. Save those that do not exist yet as part of the installation, so
    // that `cnm uninstall` deletes them.
    for directory in STATE_DIRECTORIES {
        installation.list_if_missing(Path::new(directory));
    }
    let backup_dirs = installation.install(files)?;

    let mut runtime = runtime.clone();
    // Put the plugin directory first in `CNI_PATH`, so that `upgrade` finds the plugins that were just installed.
    runtime.path.insert_str(0, &format!("{}:", layout.plugin_dir.display()));
    let upgraded = upgrade(&runtime, Caller::Install)?;
    let started = start_units(installation);
    warn_of_hiding_files(layout);
    warn_of_package_upgrades(&backup_dirs);

    let mut output = summarize(layout, &backup_dirs);
    output.text = upgraded.text + &started + &output.text;
    output.json["upgrade"] = upgraded.json;
    add_next_steps(&runtime, layout, &mut output);
    Ok(output)
}

/// Adds what the user has to do next. The last lines say whether each runtime uses cnm.
fn add_next_steps(runtime: &Runtime, layout: &Layout<'_>, output: &mut Output) {
    let Layout { plugin_dir, plugin_names, bin_dir, driver_dir, .. } = layout;
    if !is_found_first(&plugin_dir.join("bridge"), DEFAULT_CNI_PATH.split(':')) {
        output.text += &format!("set CNI_PATH={} when you run cnm\n", plugin_dir.display());
    }

    let runtimes = installed_runtimes::find();
    output.text += &describe_first_network(&runtimes);
    let installed = Installed { runtime, cnm: &bin_dir.join("cnm"), plugin_dir, driver_dir, plugin_names };
    let uses = Vec::from_iter(runtimes.iter().map(|runtime| installed.examine(runtime)));
    output.text.extend(uses.iter().map(RuntimeUse::line));
    output.json["runtimes"] = json!(uses);
    if uses.is_empty() {
        output.text += &format!(
            "found no containerd, CRI-O or podman; another CNI runtime must take its plugins from {}\n",
            plugin_dir.display()
        );
    }
}

/// Returns the command's output, which says where the files were installed. `backup_dirs` are the directories with the
/// backups of any plugins that were replaced.
fn summarize(layout: &Layout<'_>, backup_dirs: &BTreeSet<PathBuf>) -> Output {
    let mut parts = vec![
        ("commands", &layout.bin_dir),
        ("CNI plugins", &layout.plugin_dir),
        ("podman's drivers", &layout.driver_dir),
        ("systemd units", &layout.unit_dir),
    ];
    parts.extend(layout.other_plugin_dirs.iter().map(|directory| ("more CNI plugins", directory)));
    parts.extend(backup_dirs.iter().map(|directory| ("replaced plugins", directory)));
    let mut text = format!("cnm {} is installed\n", env!("CARGO_PKG_VERSION"));
    for (part, directory) in parts {
        text += &format!("  {part:<18}{}\n", directory.display());
    }

    let unit_files: Vec<PathBuf> = layout.units.iter().map(|(name, _)| layout.unit_dir.join(name)).collect();
    let json = json!({
        "plugins": {"folder": layout.plugin_dir, "names": layout.plugin_names},
        "drivers": {"folder": layout.driver_dir, "names": layout.driver_names},
        "unit": unit_files[0],
        "units": unit_files,
        "kept": backup_dirs,
    });
    Output::new(text, json)
}

/// Warns if another installation hides the new files. That happens if its files come earlier in the search path of the
/// shell, a container runtime or systemd.
fn warn_of_hiding_files(layout: &Layout<'_>) {
    let unit_names: Vec<&str> = layout.units.iter().map(|(name, _)| *name).collect();
    let mut files = hiding_files(hidden::COMMAND_PATH, &layout.bin_dir, &COMMANDS);
    // Check only `bridge`, as a sample of the CNI plugins.
    files.extend(hiding_files(DEFAULT_CNI_PATH, &layout.plugin_dir, &["bridge"]));
    files.extend(hiding_files(DRIVER_PATH, &layout.driver_dir, &layout.driver_names));
    files.extend(hiding_files(hidden::UNIT_PATH, &layout.unit_dir, &unit_names));

    if !files.is_empty() {
        eprintln!(
            "warning: these files of another installation come earlier in the search path, and will be used instead \
             of the new ones: {}\n  remove the other installation, or install into its directories",
            itertools::join(files.iter().map(|file| file.display()), ", ")
        );
    }
}

/// Warns of each directory in which plugins of the distribution were replaced.
fn warn_of_package_upgrades(backup_dirs: &BTreeSet<PathBuf>) {
    for directory in backup_dirs.iter().filter_map(|backups| backups.parent()) {
        if directory.starts_with("/usr") && !directory.starts_with("/usr/local") {
            eprintln!(
                "note: an upgrade of the distribution's plugins overwrites cnm's in {}; repeat this command then",
                directory.display()
            );
        }
    }
}

fn documentation(share: &Path) -> Vec<Item> {
    let mut files = COMPLETIONS.map(|(shell, path)| (share.join(path), completion(shell))).to_vec();
    files.extend(manual_pages().into_iter().map(|(name, roff)| (share.join("man/man1").join(name), roff)));
    files.into_iter().map(|(path, text)| Item::Other(path, Content::Text(text))).collect()
}

/// Enables the newly installed systemd units, and starts all enabled units. Returns one line of output for each unit
/// that it has enabled or started.
///
/// A unit that cannot be enabled stays in `pending_units`, so that the next `cnm install` tries again.
fn start_units(installation: &mut Installation) -> String {
    let pending = std::mem::take(installation.pending_units());
    let mut text = String::new();
    if has_systemd() {
        for unit in &pending {
            match systemctl(&["enable", "--now", unit]) {
                Ok(_) => text += &format!("enabled {unit}\n"),
                Err(error) => {
                    eprintln!("warning: {unit} is not enabled: {error}; correct that, and run `cnm install` again");
                    installation.pending_units().insert(unit.clone());
                }
            }
        }
        text += &units::start_enabled();
    } else if !pending.is_empty() {
        text += "systemd is not running: configure your init system to run `cnm repair --watch` as a service\n";
    }

    if pending != *installation.pending_units() {
        installation.save().unwrap_or_else(warn);
    }
    text
}
