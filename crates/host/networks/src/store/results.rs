//! Finds networks that are known only from their containers' saved CNI results.
//!
//! These networks have no file in cnm's configuration directory: nerdctl and Apptainer use other directories, Nomad and
//! BuildKit use no files, and Multus stores its networks in the Kubernetes API.

use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;

use super::attachments::Attachments;

/// Adds to `networks` each network that is known only from a saved CNI result. Results of deleted containers are
/// ignored.
///
/// An added network replaces a built-in network of the same name. For example, nerdctl has its own network named
/// `bridge`.
pub fn add_networks(runtime: &Runtime, networks: &mut Vec<NetworkConfig>, attachments: &Attachments) {
    for saved in attachments.all().iter().filter(|saved| !saved.is_loopback()) {
        let same_name = networks.iter().find(|network| network.name == saved.id.network);
        if same_name.is_some_and(|network| !network.is_built_in()) {
            continue;
        }
        let Ok(saved_network) = NetworkConfig::from_saved(&saved.config, &runtime.config_dir) else { continue };
        // A saved network with a built-in network's name may be that built-in network itself, or another tool's
        // network. The main plugin and the bridge name tell the two apart.
        let uses_built_in = same_name.is_some_and(|built_in| has_same_bridge(built_in, &saved_network));
        if uses_built_in || saved_network.name != saved.id.network || attachments.is_deleted(saved) {
            continue;
        }

        networks.retain(|network| network.name != saved_network.name);
        networks.push(NetworkConfig { is_from_cached_result: true, ..saved_network });
    }
}

fn has_same_bridge(first: &NetworkConfig, second: &NetworkConfig) -> bool {
    first.main_plugin().name == second.main_plugin().name
        && first.driver_conf().bridge() == second.driver_conf().bridge()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::network_after_loopback;

    #[test]
    fn bridges_after_loopback_are_compared() {
        let nomad = network_after_loopback(r#"{"type": "bridge", "bridge": "nomad"}"#);
        let other = network_after_loopback(r#"{"type": "bridge", "bridge": "other"}"#);
        assert!(has_same_bridge(&nomad, &nomad));
        assert!(!has_same_bridge(&nomad, &other));
    }
}
