//! Finds the networks that do not work without cnm, for `cnm uninstall`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cni_protocol::Error;
use cni_protocol::json::Node;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::own_keys::used_by_plugin;
use cni_runtime::plugin_kind::CNM_TUNING;
use cni_runtime::required_plugins::listed_name;
use cni_runtime::runtime::Runtime;
use installed_runtimes::{InstalledRuntime, RuntimeKind};
use model::keys::bridge;
use model::keys::tuning::CNM_PLUGINS;
use serde::Serialize;

use super::successors::{Successor, Successors, describe_own_keys};
use crate::store;

/// The networks that depend on cnm, by name.
#[derive(Debug, Default, Serialize)]
pub struct DependentNetworks {
    /// The networks that new containers cannot use as they are, each with the reasons.
    #[serde(rename = "networksToChange")]
    pub to_change: BTreeMap<String, Vec<String>>,
    /// The networks that use plugins which are still cnm's, each with these plugins' names.
    #[serde(rename = "networksWithCnmPlugins")]
    pub with_own_plugins: BTreeMap<String, BTreeSet<String>>,
}

/// Examines each network with the plugins of the installed runtimes that may use it, and with `CNI_PATH`.
///
/// `removed_directory` is the plugin directory of cnm's package, if that is about to be removed. `deleted_plugins` are
/// the paths at which cnm's plugins have just been uninstalled.
pub fn find(
    runtime: &Runtime,
    removed_directory: Option<&Path>,
    deleted_plugins: &[PathBuf],
) -> Result<DependentNetworks, Error> {
    let mut networks = store::networks(runtime)?;
    networks.retain(|network| !network.is_built_in());
    let runtimes = installed_runtimes::find();
    let mut dependent = DependentNetworks::default();

    for settings in runtimes.iter().filter_map(InstalledRuntime::cni) {
        let mut successors = Successors::new(settings.apply_to(runtime), removed_directory);
        for network in networks.iter().filter(|network| settings.may_use(network)) {
            dependent.add(&mut successors, network, deleted_plugins);
        }
    }

    // podman's default network was examined above if podman uses CNI. With netavark, its file is unused.
    if runtimes.iter().any(|runtime| runtime.kind == RuntimeKind::Podman && runtime.backend.is_ok()) {
        networks.retain(|network| network.name != "podman");
    }
    let mut successors = Successors::new(runtime.clone(), removed_directory);
    for network in &networks {
        let mut of_driver = successors.of_driver(network);
        dependent.add(of_driver.as_mut().unwrap_or(&mut successors), network, deleted_plugins);
    }
    Ok(dependent)
}

/// Whether a network has a protection that only cnm's plugins enforce, other than the gateway mode that each new
/// network gets.
pub(super) fn has_chosen_protection(network: &NetworkConfig) -> bool {
    let gateway_modes = [bridge::GATEWAY_MODE_IPV4.name, bridge::GATEWAY_MODE_IPV6.name];
    let mut keys =
        network.plugins.iter().flat_map(|plugin| used_by_plugin(plugin.listed_name(), &Node::root(&plugin.conf)));
    keys.any(|key| key.restricts_traffic && !gateway_modes.contains(&key.name))
}

impl DependentNetworks {
    /// Adds a network if it depends on cnm.
    fn add(&mut self, successors: &mut Successors<'_>, network: &NetworkConfig, deleted_plugins: &[PathBuf]) {
        if successors.loses_driver(network) {
            return self
                .add_reason(network, "it uses cnm's driver for Docker or podman, which is being uninstalled".into());
        }

        let mut reasons = Vec::new();
        let mut outdated_plugins = Vec::new();
        let mut missing_plugins = Vec::new();
        for (name, conf) in network.plugins.iter().flat_map(Plugin::with_ipam) {
            match successors.find(name) {
                Successor::Removed => reasons.extend(successors.find_dependency_on_cnm(name, &conf)),
                Successor::Foreign(binary) => {
                    reasons.extend(describe_own_keys(name, &conf));
                    if !successors.supports_version(&binary, &network.version) {
                        outdated_plugins.push(name.to_owned());
                    }
                }
                Successor::Unreadable(reason) => reasons.push(reason),
                Successor::StillCnm => {
                    self.with_own_plugins.entry(network.name.clone()).or_default().insert(listed_name(name).to_owned());
                }
                Successor::Unknown => {
                    let mut directories = successors.runtime.path.split(':').map(Path::new);
                    if directories.any(|directory| deleted_plugins.contains(&directory.join(name))) {
                        missing_plugins.push(name.to_owned());
                    }
                }
            }
        }

        let is_replaced = |name: &str| matches!(successors.find(name), Successor::Foreign(_) | Successor::Removed);
        if network.required_plugins().into_iter().any(is_replaced) {
            reasons.push(format!(
                "it starts no container without cnm's plugins; to run it unprotected, write \"tuning\" for \
                 \"{CNM_TUNING}\" in {}, and remove the key {}",
                network.file.display(),
                CNM_PLUGINS.name
            ));
        }
        if !outdated_plugins.is_empty() {
            reasons.push(format!(
                "these plugins lack CNI {} support: {}",
                network.version,
                outdated_plugins.join(", ")
            ));
        }
        if !missing_plugins.is_empty() {
            let file = network.file.display();
            reasons
                .push(format!("{file} needs plugins that were uninstalled with cnm: {}", missing_plugins.join(", ")));
        }
        reasons.into_iter().for_each(|reason| self.add_reason(network, reason));
    }

    fn add_reason(&mut self, network: &NetworkConfig, reason: String) {
        let reasons = self.to_change.entry(network.name.clone()).or_default();
        if !reasons.contains(&reason) {
            reasons.push(reason);
        }
    }
}
