//! Reads the CNI settings of CRI-O, as crio.conf(5) and crio.conf.d(5) describe them.

use std::path::{Path, PathBuf};

use cni_protocol::Error;
use system::programs;
use system::running::processes_named;

use super::settings::{Section, flag_value, matching_files, read_file, read_words};
use super::{CniSettings, NetworkBackend};

pub(super) const PROGRAM: &str = "crio";
const CONFIG_FILE: &str = "/etc/crio/crio.conf";
const PLUGIN_DIR: &str = "/opt/cni/bin";
const DROP_IN_FILES: &str = "/etc/crio/crio.conf.d/**/*";
/// The flags that override the files' CNI settings.
const FLAGS: [&str; 7] = ["c", "config", "d", "config-dir", "cni-plugin-dir", "cni-config-dir", "cni-default-network"];
/// The beginnings of the environment variables that stand for [`FLAGS`].
const VARIABLES: [&str; 2] = ["CONTAINER_CONFIG", "CONTAINER_CNI_"];

/// Returns CRI-O's backend, or `None` if it is not installed.
pub(super) fn find_backend() -> Option<Result<NetworkBackend, Error>> {
    programs::find(PROGRAM, "cri-o").ok()?;
    Some(check_files_apply().and_then(|()| read_settings()).map(NetworkBackend::Cni))
}

/// Fails if a running CRI-O takes its CNI settings from elsewhere than the usual files.
fn check_files_apply() -> Result<(), Error> {
    for process in processes_named(PROGRAM) {
        let has_flag = flag_value(&read_words(&process, "cmdline")?, &FLAGS).is_some();
        let environment = read_words(&process, "environ")?;
        if has_flag || environment.iter().any(|variable| VARIABLES.iter().any(|name| variable.starts_with(name))) {
            return Err(Error::config(format!("its command line or environment overrides {CONFIG_FILE}")));
        }
    }
    Ok(())
}

fn read_settings() -> Result<CniSettings, Error> {
    // A later file overrides the earlier ones.
    let mut network = Section::default();
    for file in [vec![CONFIG_FILE.into()], matching_files(Path::new(DROP_IN_FILES))?].concat() {
        network.0.extend(read_file(&file)?.table(&["crio", "network"]).unwrap_or_default().0);
    }

    let mut plugin_dirs = network.directories("plugin_dirs", &[PLUGIN_DIR])?;
    plugin_dirs.extend(network.get::<PathBuf>("plugin_dir")?);
    // CRI-O may use any file: it skips those whose plugins it lacks, and `cni_default_network` can name any network.
    Ok(CniSettings::new(plugin_dirs, network.get("network_dir")?))
}
