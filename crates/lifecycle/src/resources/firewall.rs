//! The firewall's part of an attachment.

use cni::Error;
use model::{HostLock, Intent, Kernel, LinkName, LockMode, LockableKernel, Netns, Owner, Resource};

use crate::errors::{DRIFT, is_different};
use crate::session::Session;

/// The firewall's part of some resources.
pub(crate) fn intents<'a>(resources: impl IntoIterator<Item = &'a Resource>) -> Vec<Intent> {
    resources.into_iter().filter_map(Resource::intent).cloned().collect()
}

/// Replaces the names of interfaces by those that the kernel compares with rules: the first name of an interface, not
/// an alternative one, and for masquerading the name of its VRF.
pub(crate) fn use_kernel_names(session: &mut Session<'_>, intents: &mut [Intent]) -> Result<(), Error> {
    for intent in intents {
        let is_masquerade = matches!(intent, Intent::Masquerade { .. });
        // ptp has a pattern for its interfaces.
        let Some(device) = intent.device_mut().filter(|device| !device.contains('*')) else { continue };
        let Some(link) = session.link(Netns::Host, device)? else { continue };
        *device = match link.master {
            master if master != 0 && is_masquerade => {
                let vrf = session.kernel.link(Netns::Host, &LinkName::Index(master))?;
                vrf.map_or(link.name, |vrf| vrf.name)
            }
            _ => link.name,
        };
    }
    Ok(())
}

/// Installs the firewall's part. It holds the host lock, so that the DEL of the network's last endpoint cannot delete
/// shared rules that were just found to exist.
pub(crate) fn install(kernel: &mut dyn LockableKernel, owner: &Owner, intents: &[Intent]) -> Result<(), Error> {
    if intents.is_empty() {
        return Ok(());
    }
    let mode = if kernel.firewall().needs_exclusive_lock(intents) { LockMode::Exclusive } else { LockMode::Shared };
    let mut lock = HostLock::take(kernel, mode)?;
    lock.kernel().firewall().install(owner, intents)?;
    drop(lock);
    Ok(kernel.firewall().add_to_zones()?)
}

/// Compares the firewall's part with what is installed.
pub(crate) fn check(kernel: &mut dyn Kernel, owner: &Owner, intents: &[Intent]) -> Result<(), Error> {
    if intents.is_empty() {
        return Ok(());
    }
    let differences = kernel.firewall().compare(owner, intents)?;
    differences.into_iter().next().map_or(Ok(()), |difference| Err(Error::new(DRIFT, difference)))
}

/// Installs the firewall's part if something of it is missing or different, or from 6580995 or 1d1cf5d.
pub(crate) fn repair(kernel: &mut dyn LockableKernel, owner: &Owner, intents: &[Intent]) -> Result<(), Error> {
    let is_outdated = !intents.is_empty() && kernel.firewall().has_outdated_rules(&owner.network)?;
    if is_outdated || is_different(check(kernel, owner, intents))? { install(kernel, owner, intents) } else { Ok(()) }
}
