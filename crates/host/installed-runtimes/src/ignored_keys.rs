//! Finds the networks that an installed runtime's plugins would run without their protections, or cannot run at all.

use std::collections::BTreeSet;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::own_keys;
use cni_runtime::runtime::Runtime;
use model::ALLOW_LIST_KEYS;
use system::message::short_list;

use super::{CniSettings, InstalledRuntime, NetworkBackend, RuntimeKind, remedy};

const MAX_NAMED_NETWORKS: usize = 5;

/// The result of [`find`].
#[derive(Debug, Default)]
pub struct IgnoredByRuntimes {
    /// A warning for each runtime that would ignore keys, or that cannot start a network's containers.
    pub warnings: Vec<Error>,
    /// The name of each network whose allow-lists a runtime would ignore, with that runtime.
    pub allow_lists: Vec<(String, RuntimeKind)>,
    /// Each runtime whose plugins are unknown, with the reason.
    pub unknown: Vec<(RuntimeKind, Error)>,
}

/// Finds the restrictions of `networks` that the installed runtimes would ignore. Needs root.
pub fn find(runtime: &Runtime, networks: &[NetworkConfig]) -> IgnoredByRuntimes {
    let mut ignored = IgnoredByRuntimes::default();
    let networks = Vec::from_iter(
        networks
            .iter()
            .filter(|network| depends_on_runtimes_plugins(network) || !network.required_plugins().is_empty()),
    );
    if networks.is_empty() {
        return ignored;
    }

    for InstalledRuntime { kind, backend } in super::find() {
        match backend {
            Ok(NetworkBackend::Cni(settings)) => ignored.add(runtime, kind, &settings, &networks),
            Ok(_) => {}
            Err(error) => ignored.unknown.push((kind, error)),
        }
    }
    ignored
}

/// Warns if an installed runtime would ignore the restrictions of a network, or if that is unknown.
pub fn warn(runtime: &Runtime, network: &NetworkConfig) {
    let ignored = find(runtime, std::slice::from_ref(network));
    for warning in ignored.warnings {
        runtime.warn(warning);
    }
    for (kind, error) in ignored.unknown {
        let name = &network.name;
        runtime.note(format!("only cnm's plugins isolate {name}, and it is unknown whether {kind} uses them: {error}"));
    }
}

/// Whether a network has a protection that only cnm's plugins enforce, and a runtime may run it with other plugins.
pub fn depends_on_runtimes_plugins(network: &NetworkConfig) -> bool {
    !matches!(network.metadata.origin, Origin::Podman | Origin::Docker)
        && network.required_plugins().is_empty()
        && own_keys::has_own_protection(network)
}

impl IgnoredByRuntimes {
    fn add(&mut self, runtime: &Runtime, kind: RuntimeKind, settings: &CniSettings, networks: &[&NetworkConfig]) {
        let runtime = settings.apply_to(runtime);
        let mut directories = BTreeSet::new();
        let mut unprotected = Vec::new();
        let mut refused = Vec::new();
        for network in networks.iter().filter(|network| settings.may_use(network)) {
            let required = network.required_plugins();
            if let Some(binary) = required.iter().find_map(|name| runtime.find_foreign_plugin(name)) {
                directories.extend(binary.parent().map(|directory| directory.display().to_string()));
                refused.push(network.name.clone());
            }
            if !required.is_empty() {
                continue;
            }

            let mut keys = Vec::new();
            for plugin in runtime.find_ignored_keys(network) {
                directories.extend(plugin.binary.parent().map(|directory| directory.display().to_string()));
                keys.extend(plugin.keys.into_iter().filter(|key| key.restricts_traffic));
            }
            if keys.iter().any(|key| ALLOW_LIST_KEYS.contains(&key.name)) {
                self.allow_lists.push((network.name.clone(), kind));
            }
            if !keys.is_empty() {
                unprotected.push(format!("{} ({})", network.name, own_keys::join_names(&keys)));
            }
        }

        let mut effects = Vec::new();
        if !unprotected.is_empty() {
            effects.push(format!("would ignore the keys that isolate {}", short_list(unprotected, MAX_NAMED_NETWORKS)));
        }
        if !refused.is_empty() {
            effects.push(format!("cannot start containers in {}", short_list(refused, MAX_NAMED_NETWORKS)));
        }
        if effects.is_empty() {
            self.unknown.extend(settings.check_in_force().err().map(|error| (kind, error)));
            return;
        }

        let msg = format!(
            "{kind} runs the plugins in {}, which are not cnm's, and {}",
            Vec::from_iter(directories).join(" and "),
            effects.join(", and ")
        );
        self.warnings.push(Error::config(msg).with_details(remedy::advise(kind, settings)));
    }
}
