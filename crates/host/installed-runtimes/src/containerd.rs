//! Reads the CNI settings of containerd 1 and 2, as containerd-config.toml(5) describes them.
//!
//! `containerd config dump` cannot replace this module: in 2.0, it does not convert files of version 2.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use cni_protocol::Error;
use system::file::is_same_file;
use system::programs::{self, query, read_version};
use system::running::{processes_named, start_time};

use super::settings::{Section, flag_value, matching_files, read_file, read_words};
use super::{CniSettings, NETWORK_DIR, NetworkBackend, UsedFiles};

const PROGRAM: &str = "containerd";
const CONFIG_FILE: &str = "/etc/containerd/config.toml";
/// The name of the plugin with the CNI settings, in files with `version` 1, 2, and 3 or more.
const CRI_PLUGINS: [&str; 3] = ["cri", "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"];

/// Returns the backend of each running containerd, or else of the installed one.
pub(super) fn find_backends() -> Vec<Result<NetworkBackend, Error>> {
    let program = programs::find(PROGRAM, PROGRAM).ok();
    let processes = processes_named(PROGRAM);
    if processes.is_empty() && program.is_some() {
        return vec![read_backend(Path::new(CONFIG_FILE), program.as_deref())];
    }

    let mut backends = Vec::new();
    for process in processes {
        let file = find_config_file(&process, program.as_deref());
        let backend = file.and_then(|file| read_backend(&file, program.as_deref()));
        if !backends.contains(&backend) {
            backends.push(backend);
        }
    }
    backends
}

/// Whether the main configuration file of a running containerd has changed since its start. containerd reads the file
/// only once, so its settings may then differ from the file's.
pub fn has_unread_settings() -> Result<bool, Error> {
    /// Covers the rounding of a process's start time.
    const TOLERANCE: Duration = Duration::from_millis(100);

    let program = programs::find(PROGRAM, PROGRAM).ok();
    for process in processes_named(PROGRAM) {
        // Skip a process whose configuration file is unknown.
        let Ok(file) = find_config_file(&process, program.as_deref()) else { continue };
        let changed_at = match fs::metadata(&file).and_then(|metadata| metadata.modified()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            changed_at => changed_at.map_err(|error| Error::io("examine", &file, error))?,
        };
        if changed_at > start_time(&process).map_err(|error| Error::io("examine", &process, error))? + TOLERANCE {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the main configuration file of a running containerd. `program` is the installed binary.
fn find_config_file(process: &str, program: Option<&Path>) -> Result<PathBuf, Error> {
    match flag_value(&read_words(process, "cmdline")?, &["c", "config"]) {
        Some(file) => {
            fs::canonicalize(Path::new(process).join("cwd").join(file)).map_err(|error| Error::io("read", file, error))
        }
        None if program.is_some_and(|program| has_executed(process, program)) => Ok(CONFIG_FILE.into()),
        // Another program, such as k3s, contains this containerd.
        None => Err(Error::config("it runs, but is not in PATH, and its command line names no configuration file")),
    }
}

/// Whether a process was started from the file `program`, which an upgrade may have replaced since.
fn has_executed(process: &str, program: &Path) -> bool {
    let Ok(executable) = fs::read_link(Path::new(process).join("exe")) else { return false };
    let executable = executable.to_string_lossy();
    is_same_file(executable.trim_end_matches(" (deleted)").as_ref(), program)
}

fn read_backend(main_file: &Path, program: Option<&Path>) -> Result<NetworkBackend, Error> {
    let files = read_with_imports(main_file)?;
    let mut format_version = 1;
    for file in &files {
        let disabled: Vec<String> = file.get("disabled_plugins")?.unwrap_or_default();
        if disabled.iter().any(|plugin| CRI_PLUGINS.contains(&plugin.as_str())) {
            return Ok(NetworkBackend::Disabled);
        }
        format_version = file.get("version")?.unwrap_or(format_version);
    }

    let program = program.ok_or_else(|| Error::config("its settings depend on its binary, which is not in PATH"));
    let mut cni = merge_like_containerd_2(&files)?;
    let of_containerd_1 = merge_like_containerd_1(&files, format_version);
    if format_version < 3 && of_containerd_1.0 != cni.0 && read_version(program.clone()?)? < (2, 0) {
        cni = of_containerd_1;
    }

    let mut plugin_dirs = plugin_dirs(&cni)?;
    if plugin_dirs.is_empty() {
        plugin_dirs = read_default_plugin_dirs(program?)?;
    }
    Ok(NetworkBackend::Cni(CniSettings {
        plugin_dirs,
        network_dir: cni.get("conf_dir")?.unwrap_or_else(|| NETWORK_DIR.into()),
        used_files: if cni.get("max_conf_num")?.unwrap_or(1) == 1 { UsedFiles::First } else { UsedFiles::Any },
    }))
}

/// Asks containerd for its default plugin directories, which Debian 13 has changed.
fn read_default_plugin_dirs(program: &Path) -> Result<Vec<PathBuf>, Error> {
    let command = format!("`{} config default`", program.display());
    let defaults = Section::parse(&query(program, &["config", "default"])?, &command)?;
    let directories = plugin_dirs(&merge_like_containerd_2(&[defaults])?)?;
    if directories.is_empty() {
        return Err(Error::config(format!("{command} prints no plugin directory")));
    }
    Ok(directories)
}

/// Reads a file, and then the files in its `imports`, breadth first.
fn read_with_imports(main_file: &Path) -> Result<Vec<Section>, Error> {
    let mut files = Vec::new();
    let mut seen = BTreeSet::new();
    let mut pending = VecDeque::from([main_file.to_owned()]);
    while let Some(path) = pending.pop_front() {
        if !seen.insert(fs::canonicalize(&path).unwrap_or_else(|_| path.clone())) {
            continue;
        }
        let file = read_file(&path)?;
        for pattern in file.get::<Vec<PathBuf>>("imports")?.unwrap_or_default() {
            pending.extend(matching_files(&path.parent().unwrap_or(&path).join(pattern))?);
        }
        files.push(file);
    }
    Ok(files)
}

/// Returns the table `cni` of containerd 1, in which a later file replaces all settings of the CRI plugin.
fn merge_like_containerd_1(files: &[Section], format_version: usize) -> Section {
    let plugin = if format_version < 2 { CRI_PLUGINS[0] } else { CRI_PLUGINS[1] };
    let cri = files.iter().rev().find_map(|file| file.table(&["plugins", plugin]));
    let mut cni = cri.and_then(|cri| cri.table(&["cni"])).unwrap_or_default();
    cni.0.remove("bin_dirs");
    cni
}

/// Returns the table `cni` of containerd 2, which converts old files, and merges them key by key.
fn merge_like_containerd_2(files: &[Section]) -> Result<Section, Error> {
    let mut merged = Section::default();
    for file in files {
        let format_version: usize = file.get("version")?.unwrap_or(1);
        for plugin in &CRI_PLUGINS[format_version.clamp(1, CRI_PLUGINS.len()) - 1..] {
            let cni = file.table(&["plugins", plugin, "cni"]).unwrap_or_default();
            if cni.0.contains_key("bin_dirs") {
                merged.0.remove("bin_dir");
            }
            merged.0.extend(cni.0);
        }
    }
    Ok(merged)
}

/// Returns the plugin directories in a table `cni`. Empty if it sets none.
fn plugin_dirs(cni: &Section) -> Result<Vec<PathBuf>, Error> {
    match cni.get::<PathBuf>("bin_dir")? {
        Some(directory) if directory.is_relative() => Err(Error::config("bin_dir is not an absolute path")),
        Some(directory) => Ok(vec![directory]),
        None => cni.directories("bin_dirs", &[]),
    }
}
