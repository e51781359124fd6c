//! Finds the options that `cnm connect` of 0.4.0 or earlier may have copied from another host.

use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;

use crate::cluster::definitions::is_agent_overlay;
use crate::new_network::safety_options::opening_key;
use crate::new_network::{Conflist, OWN_HOST_OPTIONS};

/// Returns a warning for each such option of an overlay that opens ports. The file does not show who has chosen it.
pub fn find_copied_options(network: &NetworkConfig) -> Vec<Error> {
    if network.metadata.origin != Origin::Cnm
        || !is_agent_overlay(network)
        || Conflist::from_network(network).is_ok_and(|conflist| conflist.has_own_host_options())
    {
        return Vec::new();
    }

    let file = network.file.display();
    let mut warnings = Vec::new();
    for (option, value) in &network.metadata.options {
        let Some(key) = opening_key(option, value) else { continue };
        // The administrator may have changed the plugin's key since.
        let mut values = network.plugins.iter().flat_map(|plugin| plugin.conf.values_of(key));
        if values.any(|value| !matches!(value, Json::Null | Json::Bool(false))) {
            let msg = format!(
                "the option {option}={value} opens ports on this host, and `cnm connect` of 0.4.0 or earlier may have \
                 copied it from another host"
            );
            warnings.push(Error::config(msg).with_details(format!(
                "if you do not want it here, delete the option and the key {key} from {file}, and restart the network's \
                 containers; otherwise add \"{OWN_HOST_OPTIONS}\": true to \"args\" in that file"
            )));
        }
    }
    warnings
}
