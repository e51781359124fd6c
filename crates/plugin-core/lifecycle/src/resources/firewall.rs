//! Installs, checks and repairs the firewall rules of an endpoint.

use cni_protocol::{Code, Error};
use model::errno::{EADDRINUSE, EEXIST};
use model::{AttachmentId, HostLock, Intent, Kernel, KernelError, LinkName, LockMode, LockableKernel, Netns, Resource};

use crate::ExpectedRules;
use crate::errors::is_different;
use crate::session::Session;
use crate::stale_rules::{self, DeleteUnproven};

/// Returns the firewall intents among `resources`.
pub(crate) fn intents<'a>(resources: impl IntoIterator<Item = &'a Resource>) -> Vec<Intent> {
    resources.into_iter().filter_map(Resource::intent).cloned().collect()
}

/// Replaces the interface names in `intents` with the names that netfilter sees:
///
/// - An altname is replaced with the interface's primary name.
/// - In a masquerading intent, an interface that belongs to a VRF is replaced with that VRF.
pub(crate) fn use_kernel_names(session: &mut Session<'_>, intents: &mut [Intent]) -> Result<(), Error> {
    for intent in intents {
        let is_masquerade = matches!(intent, Intent::Masquerade { .. });
        // Skip a name with a wildcard, because it stands for many interfaces. The plugin `ptp` uses such a name to
        // match all of its veths.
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

/// Installs the firewall rules for `intents`.
///
/// Also deletes the rules of containers and networks that are gone, but only if one of these things happens:
///
/// - An existing rule conflicts with the new rules, for example by publishing the same host port.
/// - The existing rules seem to have been restored from a saved ruleset (`nft -f`). Such a ruleset can contain the
///   rules of containers that were deleted after it was saved.
pub(crate) fn install(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    intents: &[Intent],
) -> Result<(), Error> {
    if intents.is_empty() {
        return Ok(());
    }
    // With `may_wait`, an occupied host port is not an error: this container takes over the port when the port's
    // current container is deleted. If that container is already gone and has only left its rules behind, the wait
    // would never end.
    //
    // So make the first attempt without `may_wait`. If it fails with a conflict, delete the stale rules, and make a
    // second attempt with the original intents.
    let mut without_waiting = intents.to_vec();
    for intent in &mut without_waiting {
        if let Intent::Publish(publication) = intent {
            publication.may_wait = false;
        }
    }

    match install_under_lock(kernel, attachment, &without_waiting) {
        Err(error) if matches!(error.errno, EEXIST | EADDRINUSE) => {
            // Ignore a failure to delete stale rules: another container's rules must not make this call fail.
            // `cnm repair` reports such failures.
            let _ = stale_rules::delete(kernel, DeleteUnproven::InAllNetworks, &|_| true);
            // Retry even if no rule was stale: a concurrent call may have deleted the conflicting rule.
            install_under_lock(kernel, attachment, intents)?;
        }
        Ok(()) if kernel.firewall().has_found_restored_rules() => {
            // A restored ruleset may contain stale rules. Ignore a failure to delete them, because this container's
            // rules are installed.
            let _ = stale_rules::delete(kernel, DeleteUnproven::InCnmNetworks, &|_| true);
        }
        result => result?,
    }
    // On a host with firewalld, the new rules may require that the network's subnets are added to a firewalld zone. Do
    // that after the host lock is released, because firewalld can be slow.
    Ok(kernel.firewall().add_to_zones()?)
}

/// Fails if [`install`] would fail because of conflicting rules. Ignores the rules of containers and networks that are
/// gone, because `install` would delete them. Changes nothing.
pub(crate) fn refuse_conflicts(
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    intents: &[Intent],
) -> Result<(), Error> {
    let conflicts = kernel.firewall().find_conflicts(attachment, intents)?;
    if conflicts.is_empty() {
        return Ok(());
    }

    let stale = stale_rules::find(kernel, DeleteUnproven::InAllNetworks)?;
    // An unknown owner never counts as stale.
    let lasting =
        conflicts.into_iter().find(|conflict| conflict.rule_owner.as_ref().is_none_or(|id| !stale.contains(id)));
    lasting.map_or(Ok(()), |conflict| Err(conflict.error.into()))
}

/// Installs the rules while holding the host lock.
///
/// The endpoints of a network share some rules. Without the lock, this call could find such a rule and rely on it, just
/// before a concurrent DEL of the network's last endpoint deletes the rule.
fn install_under_lock(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    intents: &[Intent],
) -> Result<(), KernelError> {
    let mode = if kernel.firewall().needs_exclusive_lock(intents) { LockMode::Exclusive } else { LockMode::Shared };
    HostLock::take(kernel, mode)?.kernel().firewall().install(attachment, intents)
}

/// Compares an endpoint's wanted firewall rules (`intents`) with the installed rules, and fails with the first
/// difference.
pub fn check(
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    intents: &[Intent],
    expected: ExpectedRules,
) -> Result<(), Error> {
    let unrecorded;
    let intents = if expected == ExpectedRules::Unrecorded {
        unrecorded = kernel.firewall().select_unrecorded(attachment, intents)?;
        &unrecorded
    } else {
        intents
    };
    if intents.is_empty() {
        return Ok(());
    }
    let mut differences = kernel.firewall().compare(attachment, intents)?;
    if differences.is_empty() && expected != ExpectedRules::OfReference {
        differences = kernel.firewall().compare_additions(attachment, intents)?;
    }
    differences.into_iter().next().map_or(Ok(()), |difference| Err(Error::new(Code::DRIFT, difference)))
}

/// Installs an endpoint's firewall rules again if any is missing or different.
pub fn repair(kernel: &mut dyn LockableKernel, attachment: &AttachmentId, intents: &[Intent]) -> Result<(), Error> {
    if is_different(check(kernel, attachment, intents, ExpectedRules::All))? {
        install(kernel, attachment, intents)
    } else {
        Ok(())
    }
}
