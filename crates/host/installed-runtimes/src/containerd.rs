//! Asks containerd for its CNI settings. Its versions merge and convert their files in different ways.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use cni_protocol::Error;
use system::file::is_same_file;
use system::programs::{self, query};
use system::running::{processes_matching, start_time};

use super::settings::{Section, flag_value, matching_files, read_file, read_words};
use super::{CniSettings, NetworkBackend};

const PROGRAM: &str = "containerd";
const CONFIG_FILE: &str = "/etc/containerd/config.toml";
/// The name of the plugin with the CNI settings, in files with `version` 1, 2, and 3 or more.
const CRI_PLUGINS: [&str; 3] = ["cri", "io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"];

/// How the plugin directory is written in the main file of a containerd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Syntax {
    file: PathBuf,
    /// The `version` that the file has, or must get.
    version: usize,
    /// Whether the file has no `version`, or one before 2.
    needs_version: bool,
    /// Whether this containerd has the key `bin_dirs`, which replaces `bin_dir` in files of version 3.
    has_list: bool,
    has_imports: bool,
    /// The files that set a plugin directory among those that containerd imports by default, as it does from 2.3 on.
    overriding_files: Vec<PathBuf>,
}

/// Returns the backend of each running containerd, or else of the installed one.
pub(super) fn find_backends() -> Vec<Result<NetworkBackend, Error>> {
    let processes = list_processes();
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

/// Returns the `/proc/PID` directories of the running daemons.
pub(super) fn list_processes() -> Vec<String> {
    processes_matching(is_daemon_name)
}

/// Whether a process's name is like `containerd-2.3` or `containerd.real`, but not like `containerd-shim`.
fn is_daemon_name(name: &str) -> bool {
    let Some(suffix) = name.strip_prefix(PROGRAM) else { return false };
    suffix.strip_prefix('-').is_none_or(|rest| rest.trim_start_matches('v').starts_with(|c: char| c.is_ascii_digit()))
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
    // The file may have any name. k3s, which contains containerd, introduces itself with another one.
    if name.trim_end_matches(" (deleted)") != PROGRAM && !query(&program, &["--version"])?.starts_with("containerd ") {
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

    let mut paths = vec![main_file.to_owned()];
    for pattern in list_imports(main_file, dump)? {
        paths.extend(matching_files(&pattern)?);
        // A deleted file has changed its directory.
        if pattern.to_string_lossy().contains('*') {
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

/// Returns the absolute patterns of the imports. Only the dump has those that containerd imports by default.
fn list_imports(main_file: &Path, dump: &Section) -> Result<Vec<PathBuf>, Error> {
    // The dump of containerd 1 has only the files that match now.
    let mut imports: Vec<PathBuf> = read_file(main_file)?.get("imports")?.unwrap_or_default();
    imports.extend(dump.get::<Vec<PathBuf>>("imports")?.unwrap_or_default());
    imports.retain(|import| import != Path::new("/dev/null") && import != main_file);
    Ok(imports.iter().map(|import| main_file.with_file_name("").join(import)).collect())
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

    let syntax = Syntax::read(main_file, dump, &cni)?;
    let mut settings = CniSettings::new(plugin_dirs, cni.get("conf_dir")?);
    settings.uses_first_file_only = cni.get("max_conf_num")?.unwrap_or(1) == 1;
    settings.containerd_syntax = Some(syntax);
    Ok(NetworkBackend::Cni(settings))
}

impl Syntax {
    /// `cni` is the table with the CNI settings in the `dump`.
    fn read(main_file: &Path, dump: &Section, cni: &Section) -> Result<Self, Error> {
        let main_settings = read_file(main_file)?;
        let written_version: usize = main_settings.get("version")?.unwrap_or(1);
        let mut syntax = Self {
            file: main_file.to_owned(),
            version: written_version.max(2),
            needs_version: written_version < 2,
            has_list: cni.0.contains_key("bin_dirs"),
            has_imports: !main_settings.get::<Vec<PathBuf>>("imports")?.unwrap_or_default().is_empty(),
            overriding_files: Vec::new(),
        };
        if syntax.has_imports {
            return Ok(syntax);
        }

        for pattern in list_imports(main_file, dump)? {
            for file in matching_files(&pattern)? {
                // Some versions list these files without reading them, so a file may be invalid.
                let Ok(settings) = read_file(&file) else { continue };
                let mut tables = CRI_PLUGINS.iter().filter_map(|plugin| settings.table(&["plugins", plugin, "cni"]));
                if tables.any(|table| table.0.contains_key("bin_dir") || table.0.contains_key("bin_dirs")) {
                    syntax.overriding_files.push(file);
                }
                // containerd may refuse an imported file whose version is higher than the main file's.
                if main_settings.0.is_empty() {
                    syntax.version = syntax.version.max(settings.get("version")?.unwrap_or(1));
                }
            }
        }
        Ok(syntax)
    }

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
        if self.needs_version {
            advice += &format!(", begin that file with the line version = {}", self.version);
        }
        if self.has_imports {
            advice += ", remove the setting from the files that it imports";
        }
        for file in &self.overriding_files {
            advice += &format!(", remove the setting from {}", file.display());
        }
        advice + ", and restart containerd"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_names_a_file_that_is_imported_by_default() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let setting = "[plugins.'io.containerd.cri.v1.runtime'.cni]\nbin_dirs = ['/opt/b']";
        fs::create_dir(path("conf.d")).unwrap();
        fs::write(path("conf.d/cni.toml"), format!("version = 3\n{setting}")).unwrap();
        fs::write(path("conf.d/other.toml"), "version = 3").unwrap();
        let dump = format!("version = 4\nimports = ['{}']\n{setting}", path("conf.d/*.toml").display());
        let dump = Section::parse(&dump, "the dump".to_owned()).unwrap();

        let Ok(NetworkBackend::Cni(settings)) = read_backend(&dump, &path("config.toml")) else { panic!("no CNI") };
        let advice = settings.containerd_syntax.unwrap().advise_plugin_dir("/opt/a".as_ref());
        let expected =
            format!("version = 3, remove the setting from {}, and restart", path("conf.d/cni.toml").display());
        assert!(advice.starts_with("set bin_dirs = ['/opt/a']") && advice.contains(&expected), "{advice}");
    }

    #[test]
    fn a_daemon_may_have_a_suffix_but_is_no_shim() {
        for name in ["containerd", "containerd-2.3", "containerd-v2", "containerd2", "containerd.real"] {
            assert!(is_daemon_name(name), "{name}");
        }
        for name in ["containerd-shim", "containerd-star", "dockerd"] {
            assert!(!is_daemon_name(name), "{name}");
        }
    }
}
