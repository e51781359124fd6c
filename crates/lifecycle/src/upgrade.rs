//! What CHECK accepts of the networks that the releases 6580995 and 1d1cf5d have created.

use cni::Error;
use model::{Kernel, SharedResource};

/// Removes the routing rules and the routes of last resort from the resources of such a network, which may lack them.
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
