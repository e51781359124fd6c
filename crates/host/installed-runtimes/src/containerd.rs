//! Asks containerd for its CNI settings. Its versions merge and convert their files in different ways.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use cni_protocol::Error;
use system::file::is_same_file;
use system::programs::{self, query};
use system::running::{processes_named, start_time};

use super::settings::{Section, flag_value, matching_files, read_file, read_words};
use super::{CniSettings, NETWORK_DIR, NetworkBackend, UsedFiles};

pub(super) const PROGRAM: &str = "containerd";
const CONFIG_FILE: &str = "/etc/containerd/config.toml";
/// The name of the plugin with the CNI settings, in files with `version` 1, 2, and 3 or more.
const CRI_PLUGINS: [&str; 3] = ["cri", "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"];

/// How the plugin directory is written in the main file of a containerd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Syntax {
    file: PathBuf,
    /// The file's `version`, or 1 if it has none.
    version: usize,
    /// Whether this containerd has the key `bin_dirs`, which replaces `bin_dir` in files of version 3.
    has_list: bool,
    has_imports: bool,
}

/// Returns the backend of each running containerd, or else of the installed one.
pub(super) fn find_backends() -> Vec<Result<NetworkBackend, Error>> {
    let processes = processes_named(PROGRAM);
    if processes.is_empty() {
        let Ok(program) = programs::find(PROGRAM, PROGRAM) else { return Vec::new() };
        let file = Path::new(CONFIG_FILE);
        return vec![dump(&program, file).and_then(|dump| read_backend(&dump, file))];
    }

    let mut backends = Vec::new();
    for backend in processes.iter().map(|process| ask_process(process)) {
        if !backends.contains(&backend) {
            backends.push(backend);
        }
    }
    backends
}

/// Returns the backend of the containerd with the directory `/proc/PID`.
fn ask_process(process: &str) -> Result<NetworkBackend, Error> {
    // A container can give its process any name, and cnm must not execute a container's binary on the host.
    if !is_same_file(&Path::new(process).join("root"), Path::new("/")) {
        return Err(Error::config("it runs in another root directory"));
    }
    let program = Path::new(process).join("exe");
    let path = fs::read_link(&program).map_err(|error| Error::io("read", &program, error))?;
    // An upgrade may have replaced the file.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.trim_end_matches(" (deleted)") != PROGRAM {
        return Err(Error::config(format!("it is a part of {name}")));
    }

    let file = match flag_value(&read_words(process, "cmdline")?, &["c", "config"]) {
        Some(file) => fs::canonicalize(Path::new(process).join("cwd").join(file))
            .map_err(|error| Error::io("read", file, error))?,
        None => CONFIG_FILE.into(),
    };
    let dump = dump(&program, &file)?;
    let started = start_time(process).map_err(|error| Error::io("examine", process, error))?;
    let mut backend = read_backend(&dump, &file)?;
    if let NetworkBackend::Cni(settings) = &mut backend {
        settings.unread_file = find_changed_file(&file, &dump, started)?;
    }
    Ok(backend)
}

/// Returns the settings that `program` would have with `file`. Neither subcommand changes anything.
fn dump(program: &Path, file: &Path) -> Result<Section, Error> {
    // containerd starts without its file, but version 1 refuses to print its settings then.
    let exists = file.try_exists().map_err(|error| Error::io("examine", file, error))?;
    let file = if exists { file.to_string_lossy() } else { "/dev/null".into() };
    let text = match query(program, &["--config", &file, "config", "migrate"]) {
        // Only containerd 1 lacks `migrate`. Before 2.0.6, `dump` does not convert old files.
        Err(error) if error.message.contains("No help topic") => query(program, &["--config", &file, "config", "dump"]),
        result => result,
    };
    Section::parse(&text?, format!("containerd's dump of {file}"))
}

/// Returns the main file, an imported file or a directory of imports, if it has changed after `started`.
fn find_changed_file(main_file: &Path, dump: &Section, started: SystemTime) -> Result<Option<PathBuf>, Error> {
    /// Covers the rounding of a process's start time.
    const TOLERANCE: Duration = Duration::from_millis(100);

    // The dump of containerd 1 has only the files that match now.
    let mut imports: Vec<PathBuf> = read_file(main_file)?.get("imports")?.unwrap_or_default();
    imports.extend(dump.get::<Vec<PathBuf>>("imports")?.unwrap_or_default());
    let mut paths = vec![main_file.to_owned()];
    for import in imports.iter().filter(|import| *import != Path::new("/dev/null")) {
        let pattern = main_file.with_file_name("").join(import);
        paths.extend(matching_files(&pattern)?);
        // A deleted file has changed its directory.
        if import.to_string_lossy().contains('*') {
            paths.push(pattern.with_file_name(""));
        }
    }

    for path in paths {
        let metadata = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            metadata => metadata.map_err(|error| Error::io("examine", &path, error))?,
        };
        // `mv` and package managers keep the modification time, but not the change time.
        let since_1970 = Duration::new(metadata.ctime().unsigned_abs(), metadata.ctime_nsec() as u32);
        if SystemTime::UNIX_EPOCH + since_1970 > started + TOLERANCE {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

fn read_backend(dump: &Section, main_file: &Path) -> Result<NetworkBackend, Error> {
    let disabled: Vec<String> = dump.get("disabled_plugins")?.unwrap_or_default();
    if disabled.iter().any(|plugin| CRI_PLUGINS.contains(&plugin.as_str())) {
        return Ok(NetworkBackend::Disabled);
    }

    let cni = CRI_PLUGINS.iter().rev().find_map(|plugin| dump.table(&["plugins", plugin, "cni"])).unwrap_or_default();
    let plugin_dirs = match cni.get::<PathBuf>("bin_dir")? {
        Some(directory) if directory.is_relative() => return Err(Error::config("bin_dir is not an absolute path")),
        Some(directory) => vec![directory],
        None => cni.directories("bin_dirs", &[])?,
    };
    if plugin_dirs.is_empty() {
        return Err(Error::config("its dump has no plugin directory"));
    }

    let main_settings = read_file(main_file)?;
    let syntax = Syntax {
        file: main_file.to_owned(),
        version: main_settings.get("version")?.unwrap_or(1),
        has_list: cni.0.contains_key("bin_dirs"),
        has_imports: !main_settings.get::<Vec<PathBuf>>("imports")?.unwrap_or_default().is_empty(),
    };
    Ok(NetworkBackend::Cni(CniSettings {
        plugin_dirs,
        network_dir: cni.get("conf_dir")?.unwrap_or_else(|| NETWORK_DIR.into()),
        used_files: if cni.get("max_conf_num")?.unwrap_or(1) == 1 { UsedFiles::First } else { UsedFiles::Any },
        unread_file: None,
        containerd_syntax: Some(syntax),
    }))
}

impl Syntax {
    /// Returns the change after which this containerd finds the plugins in `directory`.
    pub(super) fn advise_plugin_dir(&self, directory: &Path) -> String {
        let directory = directory.display();
        let plugin = if self.version < 3 { CRI_PLUGINS[1] } else { CRI_PLUGINS[2] };
        let setting = if self.version >= 3 && self.has_list {
            format!("bin_dirs = ['{directory}'] without bin_dir")
        } else {
            format!("bin_dir = '{directory}'")
        };
        let mut advice = format!("set {setting} in the section [plugins.'{plugin}'.cni] of {}", self.file.display());
        if self.version < 2 {
            advice += ", begin that file with the line version = 2";
        }
        if self.has_imports {
            advice += ", remove the setting from the files that it imports";
        }
        advice + ", and restart containerd"
    }
}
