//! COMPAT(0.4.0): gives Docker's overlays of that release, or of an earlier one, the option `preferLocal`.
//!
//! With those releases, Docker's DNS server gets a container's queries first, and knows only this host's containers.
//! The containers that they have connected keep asking Docker first. The option gives new containers the same names.

use cni_protocol::{Code, Error};
use cni_runtime::cache::attached_to;
use cni_runtime::runtime::Runtime;
use networks::store::docker::{self as docker_store, INTERCEPT_DNS};
use networks::upgrade::is_before;

use crate::clean_up::is_docker_endpoint;

/// Sets the option in each overlay that such a release has used last. Returns the names of these overlays.
///
/// `previous_version` is the version that is being replaced. Without it, only running containers show the release.
///
/// # Errors
/// If a file cannot be read or written. The call can then be repeated.
pub fn keep_local_names(runtime: &Runtime, previous_version: Option<&str>) -> Result<Vec<String>, Error> {
    if docker_store::read_all().is_empty() {
        return Ok(Vec::new());
    }
    let _lock = runtime.lock_configurations()?;
    let saved_results = runtime.saved_results()?;
    let mut upgraded = Vec::new();
    for (_, network) in docker_store::read_all() {
        let mut network = match network {
            Ok(network) if network.dns && network.upgraded_to_prefer_local.is_none() => network,
            Err(error) if error.code == Code::Io => return Err(error),
            Ok(_) | Err(_) => continue,
        };
        // `cnm status` reports a network whose settings are invalid.
        let Ok(config) = network.to_cni(&runtime.config_dir) else { continue };
        let name = &config.name;
        let endpoints: Vec<_> =
            attached_to(&saved_results, name).filter(|saved| is_docker_endpoint(&config, saved)).collect();
        let old_count = endpoints.iter().filter(|saved| !saved.capabilities.contains_key(INTERCEPT_DNS)).count();
        let has_only_old_endpoints = old_count > 0 && old_count == endpoints.len();

        if has_only_old_endpoints || previous_version.is_some_and(|version| is_before(version, 5)) {
            network.upgraded_to_prefer_local = Some(true);
            network.write()?;
            upgraded.push(config.name);
        } else if previous_version.is_none() && (old_count > 0 || endpoints.is_empty()) {
            runtime.note(format!(
                "if the previous version was 0.4.0 or earlier, run `cnm upgrade --from VERSION`, so that names in \
                 Docker's overlay {name} keep leading to this host's containers"
            ));
        }
    }
    Ok(upgraded)
}
