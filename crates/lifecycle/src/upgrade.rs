//! Lets CHECK accept networks that 0.1.0-alpha and 0.1.0-beta have created. Such networks may lack the policy routing
//! rules and `unreachable` routes of later releases.

use cni::Error;
use model::{Kernel, SharedResource};

/// Keeps CHECK from expecting objects that 0.1.0-alpha and 0.1.0-beta may not have created.
///
/// `resources` lists the objects that CHECK expects. If the network's firewall rules are still from one of those
/// releases, this function removes the routing rules and `unreachable` routes from the list.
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
