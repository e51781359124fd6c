//! Reads the network settings of root's podman, as containers.conf(5) describes them.

use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_runtime::configuration::read_directory;
use engine_client::podman::internals::{Settings, is_built_with_cni, read_chosen_backend, rootful_storage};
use system::file::file_names;
use system::programs::{self, read_version};

use super::settings::directories_or_default;
use super::{CniSettings, NetworkBackend};

/// podman's default search path for network drivers.
pub const DRIVER_PATH: &str =
    "/usr/local/libexec/netavark:/usr/libexec/netavark:/usr/local/lib/netavark:/usr/lib/netavark";

const PLUGIN_DIRS: &[&str] =
    &["/usr/local/libexec/cni", "/usr/libexec/cni", "/usr/local/lib/cni", "/usr/lib/cni", "/opt/cni/bin"];
const PLUGIN_DIRS_BEFORE_3_4: &[&str] = &["/usr/libexec/cni", "/usr/lib/cni", "/usr/local/lib/cni", "/opt/cni/bin"];

/// Returns podman's backend, or `None` if it is not installed.
pub(super) fn find_backend() -> Option<Result<NetworkBackend, Error>> {
    Some(read_backend(&programs::find("podman", "podman").ok()?))
}

/// Returns the file whose choice of CNI keeps podman from running. Starts podman only if a file has that setting.
pub fn find_missing_cni() -> Result<Option<PathBuf>, Error> {
    if Settings::look_up(find_cni_setting)?.is_none() {
        return Ok(None);
    }
    Ok(match find_backend().transpose()? {
        Some(NetworkBackend::MissingCni(file)) => Some(file),
        _ => None,
    })
}

fn read_backend(program: &Path) -> Result<NetworkBackend, Error> {
    let version = read_version(program)?;
    let settings = Settings::of_version(version)?;
    settings.check_syntax()?;

    let default_dirs = if version < (3, 4) { PLUGIN_DIRS_BEFORE_3_4 } else { PLUGIN_DIRS };
    let network_dir = settings.string("network", "network_config_dir").map(PathBuf::from);
    let cni = CniSettings::new(directories(&settings, "cni_plugin_dirs", default_dirs)?, network_dir);

    if selects_cni(version.0, &settings, &cni.network_dir)? {
        if version.0 < 5 || (version.0 == 5 && is_built_with_cni(program)?) {
            return Ok(NetworkBackend::Cni(cni));
        }
        // Without a setting, podman replaces its saved choice with netavark.
        if let Some(file) = find_cni_setting(&settings) {
            return Ok(NetworkBackend::MissingCni(file));
        }
    }
    if !supports_drivers(version)? {
        return Ok(NetworkBackend::NetavarkWithoutDrivers(cni));
    }
    let default_dirs = Vec::from_iter(DRIVER_PATH.split(':'));
    Ok(NetworkBackend::Netavark(directories(&settings, "netavark_plugin_dirs", &default_dirs)?))
}

fn directories(settings: &Settings, key: &str, default: &[&str]) -> Result<Vec<PathBuf>, Error> {
    directories_or_default(key, &settings.list("network", key, default), default)
}

/// Returns the file that sets podman's backend to CNI.
fn find_cni_setting(settings: &Settings) -> Option<PathBuf> {
    let is_cni = settings.string("network", "network_backend")? == "cni";
    if is_cni { settings.file_of("network", "network_backend") } else { None }
}

/// Whether podman's settings or its saved choice select CNI, or podman will choose CNI at its first run.
fn selects_cni(major_version: u32, settings: &Settings, network_dir: &Path) -> Result<bool, Error> {
    if major_version < 4 {
        return Ok(true);
    }
    if let Some(backend) = settings.string("network", "network_backend") {
        return Ok(backend == "cni");
    }
    if major_version >= 6 {
        return Ok(false);
    }
    let storage = &rootful_storage()?;
    if let Some(backend) = read_chosen_backend(storage)? {
        return Ok(backend == "cni");
    }
    if major_version == 5 {
        return Ok(false);
    }

    let networks = read_directory(network_dir)?.networks;
    let has_cni_networks = networks.iter().any(|network| !network.is_built_in() && network.name != "podman");
    if has_cni_networks || programs::find_in_system("netavark").is_none() {
        return Ok(true);
    }
    // podman 4 also chooses CNI if its storage has an image or a container, as after an upgrade from podman 3.
    if !file_names(storage).map_err(|error| Error::io("read", storage, error))?.is_empty() {
        return Err(Error::config("it has not chosen its network backend yet")
            .with_details("run `podman info`, and repeat this command"));
    }
    Ok(false)
}

/// Whether podman and netavark are new enough for other projects' drivers.
fn supports_drivers(podman_version: (u32, u32)) -> Result<bool, Error> {
    if !((4, 5)..(5, 0)).contains(&podman_version) {
        return Ok(podman_version >= (5, 0));
    }
    Ok(read_version(&programs::find("netavark", "netavark")?)? >= (1, 6))
}
