//! Lists the files from which podman takes its settings, like `containers.conf` with its drop-in files.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use nix::unistd::geteuid;
use system::file::file_names;
use system::process::is_root;

use crate::files::if_present;

const VENDOR_DIRECTORY: &str = "/usr/share/containers";
const SYSTEM_DIRECTORY: &str = "/etc/containers";

/// The files of one kind of settings.
pub(super) struct Files {
    /// The main file's name without `.conf`.
    stem: &'static str,
    /// The environment variable that names a file instead of the usual ones.
    variable: &'static str,
}

pub(super) const CONTAINERS_CONF: Files = Files { stem: "containers", variable: "CONTAINERS_CONF" };
pub(super) const STORAGE_CONF: Files = Files { stem: "storage", variable: "CONTAINERS_STORAGE_CONF" };

/// Which files a version of podman reads, and in which order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileOrder {
    /// Like podman 5, but root has no files in its home directory.
    Podman4,
    /// The vendor's file, the system's file and drop-in files, and then the user's.
    Podman5,
    /// Like podman 5, but a rootless user also gets `containers.rootless.conf` and its drop-in files.
    Podman5_7,
    /// Only one main file, and then the drop-in files of all directories by their names.
    Podman6,
}

impl FileOrder {
    pub(super) const fn of_version(version: (u32, u32)) -> Self {
        match version {
            (..=4, _) => Self::Podman4,
            (5, ..=6) => Self::Podman5,
            (5, _) => Self::Podman5_7,
            _ => Self::Podman6,
        }
    }
}

/// Returns the id of rootless podman's user. `None` for root.
pub(super) fn rootless_user() -> Option<String> {
    if is_rootless_podman() {
        return env::var("_CONTAINERS_ROOTLESS_UID").ok();
    }
    (!is_root()).then(|| geteuid().to_string())
}

pub(super) fn variable(name: &str) -> Option<PathBuf> {
    env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

impl Files {
    /// Lists the files of this process's user. A later one overrides the earlier ones.
    /// `modules` are the values of podman's flag `--module`.
    pub(super) fn list_present(&self, order: FileOrder, modules: &[&str]) -> Result<Vec<PathBuf>, Error> {
        let user = rootless_user();
        let personal = personal_directory(user.as_deref())?;
        let mut files = match (variable(self.variable), order) {
            (Some(file), _) => vec![file],
            (None, FileOrder::Podman4) if user.is_none() => self.list_by_directory(None, None)?,
            (None, FileOrder::Podman4 | FileOrder::Podman5) => self.list_by_directory(personal.as_deref(), None)?,
            (None, FileOrder::Podman5_7) => self.list_by_directory(personal.as_deref(), user.as_deref())?,
            (None, FileOrder::Podman6) => self.list_by_name(personal.as_deref(), user.as_deref())?,
        };

        let has_personal_modules = user.is_some() || order == FileOrder::Podman6;
        let personal = if has_personal_modules { personal.as_deref() } else { None };
        for module in modules {
            // `join` leaves an absolute path as it is.
            files.extend(find_first(personal, &Path::new("containers.conf.modules").join(module))?);
        }
        files.extend(variable(&format!("{}_OVERRIDE", self.variable)));
        files.retain(|file| !matches!(file.try_exists(), Ok(false)));
        Ok(files)
    }

    /// With a `user`, the system's files for rootless users are included.
    fn list_by_directory(&self, personal: Option<&Path>, user: Option<&str>) -> Result<Vec<PathBuf>, Error> {
        let stem = self.stem;
        let mut files = vec![PathBuf::from(format!("{VENDOR_DIRECTORY}/{stem}.conf"))];
        files.extend(list_with_drop_ins(format!("{SYSTEM_DIRECTORY}/{stem}.conf").into())?);
        if let Some(user) = user {
            let rootless = format!("{SYSTEM_DIRECTORY}/{stem}.rootless.conf");
            files.extend(list_with_drop_ins(PathBuf::from(&rootless))?);
            files.extend(list_drop_ins(format!("{rootless}.d/{user}").as_ref())?.into_values());
        }
        if let Some(personal) = personal {
            files.extend(list_with_drop_ins(personal.join(format!("{stem}.conf")))?);
        }
        Ok(files)
    }

    fn list_by_name(&self, personal: Option<&Path>, user: Option<&str>) -> Result<Vec<PathBuf>, Error> {
        let stem = self.stem;
        let mut directories = Vec::new();
        for base in [VENDOR_DIRECTORY, SYSTEM_DIRECTORY] {
            directories.push(PathBuf::from(format!("{base}/{stem}.conf.d")));
            if let Some(user) = user {
                directories.push(format!("{base}/{stem}.rootless.conf.d").into());
                directories.push(format!("{base}/{stem}.rootless.conf.d/{user}").into());
            } else {
                directories.push(format!("{base}/{stem}.rootful.conf.d").into());
            }
        }
        directories.extend(personal.map(|directory| directory.join(format!("{stem}.conf.d"))));

        // A file hides those with the same name in earlier directories.
        let mut drop_ins = BTreeMap::new();
        for directory in directories {
            drop_ins.extend(list_drop_ins(&directory)?);
        }
        let main_file = find_first(personal, format!("{stem}.conf").as_ref())?;
        Ok(main_file.into_iter().chain(drop_ins.into_values()).collect())
    }
}

/// Returns the directory with the user's own settings.
fn personal_directory(user: Option<&str>) -> Result<Option<PathBuf>, Error> {
    if let Some(directory) = variable("XDG_CONFIG_HOME") {
        return Ok(Some(directory.join("containers")));
    }
    // systemd's services have no `HOME`, and podman then takes the directory from the user database.
    let home = match variable("HOME") {
        Some(home) => Some(home),
        None => read_home_directory(user.unwrap_or("0"))?,
    };
    Ok(home.map(|home| home.join(".config/containers")))
}

/// Reads `/etc/passwd` itself, because a static binary cannot load the modules of the name service.
fn read_home_directory(user: &str) -> Result<Option<PathBuf>, Error> {
    let file = Path::new("/etc/passwd");
    let users = if_present(file, system::text::read(file))?.unwrap_or_default();
    Ok(users.lines().find_map(|line| match Vec::from_iter(line.split(':'))[..] {
        [_, _, id, _, _, home, _] if id == user => Some(home.into()),
        _ => None,
    }))
}

/// Finds a file in the user's, the system's or the vendor's directory, in this order.
fn find_first(personal: Option<&Path>, name: &Path) -> Result<Option<PathBuf>, Error> {
    for directory in personal.into_iter().chain([SYSTEM_DIRECTORY, VENDOR_DIRECTORY].map(Path::new)) {
        let file = directory.join(name);
        if if_present(&file, file.metadata())?.is_some() {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// Returns a main file, followed by the files in its directory `FILE.d`.
fn list_with_drop_ins(file: PathBuf) -> Result<Vec<PathBuf>, Error> {
    let drop_ins = list_drop_ins(&file.with_added_extension("d"))?;
    Ok([file].into_iter().chain(drop_ins.into_values()).collect())
}

/// Returns the drop-in files of a directory by their names.
fn list_drop_ins(directory: &Path) -> Result<BTreeMap<String, PathBuf>, Error> {
    let names = if_present(directory, file_names(directory))?.unwrap_or_default();
    let names = names.into_iter().filter(|name| name.ends_with(".conf"));
    Ok(names.map(|name| (name.clone(), directory.join(name))).collect())
}
