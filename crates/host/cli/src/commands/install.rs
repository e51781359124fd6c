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

use agent_protocol::CONFIG_FILE;
use clap_complete::Shell;
use cni_protocol::Error;
use cni_runtime::runtime::{DEFAULT_CNI_PATH, Runtime, multicall_binary_path};
use networks::privileges::require_root;
use networks::remove::uninstall::STATE_DIRECTORIES;
use networks::store::podman::DRIVERS;
use serde_json::json;
use system::daemon::has_systemd;
use system::file::is_same_file;
use system::process::{Call, run};
use system::programs;

use super::upgrade::{Caller, installed_version, upgrade};
use crate::arguments::{InstallArguments, completion, manual_pages};
use crate::installation::hidden::{self, hiding_files};
use crate::installation::units::{self, DEFAULT_UNITS, is_default_plugin_dir, systemctl};
use crate::installation::{Installation, Item, share_directory, warn};
use crate::output::Output;

/// The binaries that are installed into `--bin-dir`.
const COMMANDS: [&str; 2] = ["cnm", "overlay-agent"];
/// The path of each shell's completion script, relative to a directory like `/usr/local/share`.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/cnm"),
    (Shell::Zsh, "zsh/site-functions/_cnm"),
    (Shell::Fish, "fish/vendor_completions.d/cnm.fish"),
];

/// The binary of each container runtime, and the commands that create a first network for that runtime.
const FIRST_NETWORK: [(&str, &str); 3] = [
    ("docker", "docker network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 NAME"),
    (
        "podman",
        "podman network create -d cnm-bridge NAME (for several hosts, use -d overlay; if podman 4 uses its CNI \
         backend, run: cnm network create NAME)",
    ),
    ("nerdctl", "cnm network create NAME, then nerdctl run --network NAME IMAGE"),
];

/// Runs `cnm install`: installs the plugins, the commands, podman's drivers, the systemd `units`, the shell completion
/// and the manual pages.
///
/// # Errors
/// If the plugins' binary is not in the same directory as `cnm`, or a file cannot be written. Nothing is changed then.
pub(crate) fn install(
    runtime: &Runtime,
    arguments: &InstallArguments,
    units: &[(&str, &str)],
) -> Result<Output, Error> {
    let is_for_this_host = arguments.root.is_none();
    if is_for_this_host {
        require_root()?;
    }
    let mut installation = Installation::open(arguments.root.as_deref(), &arguments.bin_dir)?;
    let (plugin_binary, plugin_names) = find_plugins()?;
    let layout = Layout {
        plugin_binary,
        plugin_names: plugin_names.split_whitespace().collect(),
        driver_names: DRIVERS.iter().map(|(name, _)| *name).collect(),
        units,
        plugin_dir: installation.locate(&arguments.plugin_dir),
        bin_dir: installation.locate(&arguments.bin_dir),
        driver_dir: installation.locate(&arguments.driver_dir),
        unit_dir: installation.locate(&arguments.unit_dir),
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
    /// The multicall binary. The other binaries to install are in the same directory.
    plugin_binary: PathBuf,
    plugin_names: Vec<&'a str>,
    /// The names of cnm's network drivers for podman, such as `cnm-bridge`.
    driver_names: Vec<&'a str>,
    /// The name and the template of each systemd unit.
    units: &'a [(&'a str, &'a str)],
    plugin_dir: PathBuf,
    bin_dir: PathBuf,
    driver_dir: PathBuf,
    unit_dir: PathBuf,
}

/// Returns the files in the order in which they are installed.
fn list_files<'a>(installation: &Installation, layout: &'a Layout<'_>) -> Result<Vec<Item<'a>>, Error> {
    let Layout { plugin_binary, plugin_names, driver_names, units, plugin_dir, bin_dir, driver_dir, unit_dir } = layout;
    let mut files = vec![
        // Install `cnm-resolver` in the plugin directory, where the plugin `dnsname` searches for it. Install it before
        // the plugins, because the new `dnsname` needs the same version of `cnm-resolver`.
        Item::Binary {
            source: plugin_binary.with_file_name(resolver_client::PROGRAM),
            path: plugin_dir.join(resolver_client::PROGRAM),
        },
        Item::Plugins { source: plugin_binary.clone(), directory: plugin_dir, names: plugin_names },
        Item::Drivers { source: plugin_binary.with_file_name("cnm"), directory: driver_dir, names: driver_names },
    ];

    for command in COMMANDS {
        let source = plugin_binary.with_file_name(command);
        let path = bin_dir.join(command);
        // Skip a binary that is missing or already in place. Both can happen after `cargo install`: the user may not
        // have built `overlay-agent`, and cargo may have put `cnm` directly into `bin_dir`.
        if exists(&source)? && !is_same_file(&source, &path) {
            files.push(Item::Binary { source, path });
        }
    }

    // The systemd units must name the directories as the installed system will see them, without the `--root` prefix.
    let final_bin_dir = installation.without_root(bin_dir);
    let final_plugin_dir = installation.without_root(plugin_dir);
    for (name, template) in *units {
        let text = units::with_directories(template, &final_bin_dir, &final_plugin_dir)?;
        files.push(Item::Text { path: unit_dir.join(name), text });
    }

    files.extend(documentation(&share_directory(bin_dir)));
    Ok(files)
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(|error| Error::io("read", path, error))
}

/// Installs the files. Then restarts the daemons and systemd units, and updates the running containers' networking.
fn install_and_activate(
    runtime: &Runtime,
    installation: &mut Installation,
    layout: &Layout<'_>,
    files: &[Item<'_>],
) -> Result<Output, Error> {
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
    let previous_version = installed_version(&layout.plugin_dir);
    let backup_dirs = installation.install(files)?;

    let mut runtime = runtime.clone();
    // Put the plugin directory first in `CNI_PATH`, so that `upgrade` finds the plugins that were just installed.
    runtime.path.insert_str(0, &format!("{}:", layout.plugin_dir.display()));
    let upgraded = upgrade(&runtime, previous_version.as_deref(), Caller::Install)?;
    let started = start_units(installation);
    warn_of_hiding_files(layout);

    let mut output = summarize(layout, &backup_dirs);
    output.text = upgraded.text + &started + &output.text + &next_step(&layout.plugin_dir);
    output.json["upgrade"] = upgraded.json;
    Ok(output)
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
    files.extend(hiding_files(hidden::DRIVER_PATH, &layout.driver_dir, &layout.driver_names));
    files.extend(hiding_files(hidden::UNIT_PATH, &layout.unit_dir, &unit_names));

    if !files.is_empty() {
        let files: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        eprintln!(
            "warning: these files of another installation come earlier in the search path, and will be used instead \
             of the new ones: {}\n  remove the other installation, or install into its directories",
            files.join(", ")
        );
    }
}

/// Returns the commands to run after the installation, for the container runtimes that this host has.
fn next_step(plugin_dir: &Path) -> String {
    let mut text = String::new();
    if !is_default_plugin_dir(plugin_dir) {
        text += &format!(
            "set CNI_PATH={} when you run cnm, and configure your container runtime to load CNI plugins from that \
             directory\n",
            plugin_dir.display()
        );
    }
    // A host that has a configuration of `overlay-agent` already belongs to a cluster.
    if Path::new(CONFIG_FILE).exists() {
        return text + "next: `cnm status` checks this host and its cluster\n";
    }

    text += "next: to connect several hosts, run `cnm cluster init` on one of them. To create a network:\n";
    let mut has_runtime = false;
    for (program, commands) in FIRST_NETWORK {
        if programs::find(program, program).is_ok() {
            has_runtime = true;
            text += &format!("  with {program}: {commands}\n");
        }
    }
    if !has_runtime {
        text += "  cnm network create NAME\n";
    }
    text
}

fn documentation<'a>(share: &Path) -> Vec<Item<'a>> {
    let mut files = COMPLETIONS.map(|(shell, path)| (share.join(path), completion(shell))).to_vec();
    files.extend(manual_pages().into_iter().map(|(name, roff)| (share.join("man/man1").join(name), roff)));
    files.into_iter().map(|(path, text)| Item::Text { path, text }).collect()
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

/// Returns the path of the multicall binary. Also returns the plugins' names, separated by white space.
fn find_plugins() -> Result<(PathBuf, String), Error> {
    let mut binary = multicall_binary_path().map_err(|error| {
        Error::internal(format!("cannot find the running cnm binary through /proc/self/exe: {error}"))
    })?;
    if !binary.exists() && binary.with_file_name("host-local").exists() {
        // `make` puts the multicall binary into `bin/` only under the plugins' names, and not as `cnm-plugins`. Any of
        // those files will do, so use `host-local`.
        binary.set_file_name("host-local");
    }
    let output = run(&Call { arguments: &["--plugins"], ..Call::new(&binary) }).map_err(|error| {
        Error::io("execute", &binary, error).with_details(
            "run `cnm install` from the unpacked archive; if you installed cnm as a package, skip `cnm install`",
        )
    })?;
    if !output.status.success() || output.stdout.is_empty() {
        let msg = format!("{} does not list its plugins ({})", binary.display(), output.status);
        return Err(Error::internal(msg).with_details("the file may be damaged; unpack the archive again"));
    }
    Ok((binary, String::from_utf8_lossy(&output.stdout).into_owned()))
}
