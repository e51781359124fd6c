//! Checks whether a network is ready for new containers, mainly by calling its plugins with CNI's STATUS command.

pub(crate) mod default_bridge;
pub mod duplicate_addresses;
pub(crate) mod host_addresses;
pub mod safety_keys;
pub(crate) mod unknown_keys;

use std::path::Path;

use cni_protocol::{ALL_PROBLEMS, Code, Command, Error, OWN_IPAM_ONLY, Version};
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::runtime::{ContainerVariables, Runtime, parse_supported_versions};
use itertools::Itertools;
use serde_json::{Value, json};
use system::process::is_root;

use crate::cni_status::host_addresses::check_host_addresses;
use crate::daemon_socket;
use crate::new_network::options::replace_key_with_option;
use crate::privileges::require_root;

/// Checks that a network and this host are ready for new containers.
///
/// Returns `true` if every plugin was called with STATUS, and `false` if a plugin had to be skipped. A skipped plugin
/// is only known to exist and to support the network's CNI version.
///
/// # Errors
/// The first problem that the checks find.
pub fn check_network(runtime: &Runtime, network: &NetworkConfig) -> Result<bool, Error> {
    daemon_socket::check_daemons_of(network)?;
    for directory in [Path::new("/run"), runtime.cache.directory()] {
        system::file::check_free_space(directory).map_err(|error| {
            Error::io("write to", directory, error).with_details("free some space in that file system")
        })?;
    }
    let all_called = check_plugins(runtime, network).map_err(|error| {
        replace_key_with_option(default_bridge::explain(network, error), &network.metadata.options, None)
    })?;
    check_host_addresses(network)?;
    Ok(all_called)
}

/// Calls each plugin of a network with STATUS. Returns `false` if a plugin had to be skipped: see
/// [`gc_or_status_request`]. Below `cniVersion` 1.1.0, all plugins are skipped if the user is not root.
///
/// # Errors
/// The error of the first plugin that is not ready. If the network's `cniVersion` is 1.1.0 or later, no plugin may be
/// skipped, so the function also fails if the user is not root.
pub(crate) fn check_plugins(runtime: &Runtime, network: &NetworkConfig) -> Result<bool, Error> {
    let runtime = &runtime.for_network(network);
    runtime.refuse_ignored_keys(network)?;
    unknown_keys::warn(runtime, network);
    if network.known_version()? >= Version::V1_1_0 {
        require_root()?;
    }
    let mut all_called = true;
    for plugin in &network.plugins {
        match gc_or_status_request(runtime, network, plugin)? {
            Some(mut request) if is_root() => {
                // Ask the plugin to also report problems that let ADD succeed but limit the containers' connectivity.
                request[ALL_PROBLEMS] = true.into();
                runtime.call(Command::Status.as_str(), plugin, &request, &ContainerVariables::default())?;
            }
            _ => all_called = false,
        }
    }
    Ok(all_called)
}

/// Builds the request with which a plugin is called for GC or STATUS. Returns `None` if the plugin must be skipped.
///
/// Both commands exist only since CNI 1.1.0. If the network has a lower `cniVersion`, the result depends on the plugin:
///
/// - A cnm plugin gets a request with `cniVersion` 1.1.0. But it is skipped if it or its IPAM plugin does not support
///   that version.
/// - Another project's plugin is always skipped.
///
/// # Errors
/// If the plugin or its IPAM plugin is missing, or does not support the network's `cniVersion`. This is checked only
/// for a `cniVersion` below 1.1.0.
pub(crate) fn gc_or_status_request(
    runtime: &Runtime,
    network: &NetworkConfig,
    plugin: &Plugin,
) -> Result<Option<Value>, Error> {
    let mut request = plugin.request(network);
    let is_cnm_plugin = runtime.is_own_plugin(&plugin.name);
    if is_cnm_plugin {
        // A plugin normally passes GC and STATUS on to its IPAM plugin. With this key, it does so only if the IPAM
        // plugin is cnm's, too.
        request[OWN_IPAM_ONLY] = true.into();
    }
    let version = network.known_version()?;
    if version < Version::V1_1_0 {
        // Call VERSION even for another project's plugin, although it will be skipped: the call reveals a plugin that
        // is missing or does not support the network's `cniVersion`.
        let ipam = plugin.ipam().and_then(|ipam| Some(ipam.name()?.to_owned()));
        for name in [Some(plugin.name.clone()), ipam].into_iter().flatten() {
            let plugin = Plugin { name, ..plugin.clone() };
            if !supported_versions(runtime, network, &plugin, version)?.contains(&Version::V1_1_0) {
                return Ok(None);
            }
        }
        if !is_cnm_plugin {
            return Ok(None);
        }
        request["cniVersion"] = Version::V1_1_0.as_str().into();
    }
    Ok(Some(request))
}

/// Whether a plugin's error means that the network's configuration is invalid, rather than that the host lacks
/// something.
pub(crate) fn is_invalid_configuration(error: &Error) -> bool {
    matches!(error.code, Code::InvalidConfig | Code::Decoding | Code::UnsupportedField)
}

/// The CNI versions that a plugin supports.
///
/// # Errors
/// If the plugin does not exist, or does not support the version of the network.
fn supported_versions(
    runtime: &Runtime,
    network: &NetworkConfig,
    plugin: &Plugin,
    version: Version,
) -> Result<Vec<Version>, Error> {
    // Send dummy values for `CNI_NETNS` and `CNI_IFNAME`, like Go's libcni, because some plugins require these
    // variables even for VERSION.
    let variables = ContainerVariables { netns: "dummy".into(), ifname: "dummy".into(), ..Default::default() };
    let response =
        runtime.call(Command::Version.as_str(), plugin, &json!({"cniVersion": network.version}), &variables)?;
    let supported: Vec<Version> =
        parse_supported_versions(&response).iter().filter_map(|text| Version::from_text(text)).collect();
    if supported.contains(&version) {
        return Ok(supported);
    }

    let msg = format!("network {}: the plugin `{}` does not support cniVersion {version}", network.name, plugin.name);
    Err(Error::new(Code::IncompatibleVersion, msg)
        .with_details(format!("change cniVersion to one of these: {}", supported.iter().join(", "))))
}
