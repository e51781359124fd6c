//! Lets CHECK accept networks that 0.1.0-alpha and 0.1.0-beta have created. Such networks may lack the policy routing
//! rules and `unreachable` routes of later releases.

use cni_protocol::Error;
use model::{Kernel, SharedResource};

/// Removes the policy routing rules and `unreachable` routes from `resources`, the list of objects that CHECK expects,
/// if the network was set up by 0.1.0-alpha or 0.1.0-beta. Those releases may not have created these objects.
///
/// Such a network is recognised by its outdated firewall rules.
pub(crate) fn omit_later_resources(
    kernel: &mut dyn Kernel,
    network: &str,
    resources: &mut Vec<SharedResource>,
) -> Result<(), Error> {
    if resources.iter().any(may_be_missing) && kernel.firewall().has_outdated_rules(network)? {
        resources.retain(|resource| !may_be_missing(resource));
    }
    Ok(())
}

const fn may_be_missing(resource: &SharedResource) -> bool {
    matches!(resource, SharedResource::Rule(_) | SharedResource::Unreachable(_))
}
