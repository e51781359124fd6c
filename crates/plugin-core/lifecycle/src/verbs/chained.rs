//! ADD, DEL, CHECK, REPAIR and GC for chained plugins such as `portmap`, which add something to the container interface
//! that an earlier plugin has created.

use std::cell::RefCell;
use std::net::IpAddr;
use std::time::SystemTime;

use cni_protocol::{AddResult, Error};
use model::{
    Adjustment, AttachmentId, Backend, Chained, Cleanup, Hairpin, Intent, Kernel, LinkLifetime, LockableKernel,
    PluginRules, RecordOccasion, Recorder, Resource,
};

use crate::endpoint::on_host;
use crate::errors::{Failures, after_cleanup};
use crate::resources::routing::{source_routing, unreachable, vrf};
use crate::resources::{self, firewall, ingress_target, shaping, tuning};
use crate::session::{CallState, Session};
use crate::{ExpectedRules, Scope};

/// ADD: creates the kernel objects and firewall rules that a chained plugin needs for the container interface that
/// `attachment` identifies. `previous` is prevResult, the result of the earlier plugins in the chain.
///
/// # Errors
/// A failed ADD is rolled back. If the rollback fails, too, the error's details say what could not be removed.
pub fn add_chained<C: Chained>(
    plugin: &C,
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    previous: AddResult,
) -> Result<AddResult, Error> {
    let adjustment = plugin.adjust(attachment, previous, &RefCell::new(&mut *kernel))?;
    let intents = firewall::intents(&adjustment.endpoint);

    let result = apply(kernel, attachment, adjustment, &intents).map_err(|cause| {
        after_cleanup(cause, delete(&plugin.cleanups(attachment), kernel, attachment, &intents, &[]))
    })?;
    save_record(plugin, kernel, attachment, &intents, RecordOccasion::Add);
    Ok(result)
}

/// Saves the record of a plugin that has firewall rules.
fn save_record<C: Chained>(
    plugin: &C,
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    intents: &[Intent],
    occasion: RecordOccasion,
) {
    for cleanup in plugin.cleanups(attachment) {
        if let Cleanup::Firewall(rules) = cleanup {
            kernel.firewall().save_record(Recorder::Chained(rules), attachment, intents, occasion);
        }
    }
}

/// Saves the record for a running container that was connected at `added_at`, and changes nothing in the kernel.
pub fn record_chained<C: Chained>(
    plugin: &C,
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    previous: AddResult,
    added_at: SystemTime,
) -> Result<(), Error> {
    let adjustment = plugin.adjust(attachment, previous, &RefCell::new(&mut *kernel))?;
    let intents = firewall::intents(&adjustment.endpoint);
    save_record(plugin, kernel, attachment, &intents, RecordOccasion::Missing(added_at));
    Ok(())
}

/// Creates the kernel objects in `adjustment` and the firewall rules in `intents`. Returns the plugin's CNI result.
fn apply(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    adjustment: Adjustment,
    intents: &[Intent],
) -> Result<AddResult, Error> {
    let Adjustment { network, endpoint, mut result } = adjustment;
    let mut state = CallState::default();
    // Each step has a `Session` of its own, because `firewall::install` needs `kernel` between the steps.
    resources::create_all(&mut Session::new(kernel, &mut state), &endpoint)?;
    firewall::install(kernel, attachment, intents)?;
    // The objects that the network's attachments share come last. They include sysctls such as `route_localnet`, which
    // would expose the host if they were set before the firewall rules exist.
    resources::ensure_all(&mut Session::new(kernel, &mut state), &attachment.network, LinkLifetime::UntilGc, &network)?;

    if endpoint.iter().any(|resource| matches!(resource, Resource::Shaping(_))) {
        shaping::correct_ifb_name(kernel, &mut result, attachment)?;
    }
    Ok(result)
}

/// DEL: removes what a chained plugin has created for the container interface that `attachment` identifies.
///
/// `previous` is prevResult, if the runtime has passed it. Rules that the reference plugins have created can be found
/// only by the addresses in prevResult.
///
/// # Errors
/// Tries every step, and reports all failures in one error.
pub fn del_chained<C: Chained>(
    plugin: &C,
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    previous: Option<AddResult>,
) -> Result<(), Error> {
    let addresses: Vec<IpAddr> = previous.iter().flat_map(|result| &result.ips).map(|ip| ip.address.addr()).collect();

    // Treat a prevResult that the plugin rejects like a missing prevResult: DEL must not fail because of it.
    let adjustment =
        previous.and_then(|previous| plugin.adjust(attachment, previous, &RefCell::new(&mut *kernel)).ok());
    let intents = adjustment.map(|adjustment| firewall::intents(&adjustment.endpoint)).unwrap_or_default();
    if let Some(name) = plugin.name_for_refusals(attachment) {
        kernel.firewall().save_refusals(&attachment.network, &name, &addresses);
    }

    // Another container's ports must not make this DEL fail. A repair restores them.
    let cleanups = plugin.cleanups(attachment);
    let has_ports = cleanups.contains(&Cleanup::Firewall(PluginRules::Portmap));
    let heirs = if has_ports { kernel.firewall().find_heirs(attachment).unwrap_or_default() } else { Vec::new() };
    delete(&cleanups, kernel, attachment, &intents, &addresses)?;
    for (heir, intents) in heirs {
        let _ = pass_ports_on(kernel, &heir, &intents);
    }
    Ok(())
}

/// Publishes the ports that the ADD of `heir` has left to a container that has now ended.
fn pass_ports_on(kernel: &mut dyn LockableKernel, heir: &AttachmentId, intents: &[Intent]) -> Result<(), Error> {
    firewall::install(kernel, heir, intents)?;
    // The heir's own DEL may have run meanwhile. It deletes the record before the rules.
    if !kernel.firewall().select_unrecorded(heir, intents)?.is_empty() {
        kernel.firewall().remove(PluginRules::Portmap, heir, Some(intents))?;
    }
    Ok(())
}

/// Removes the objects that chained plugins have created for an attachment. Does not need the plugins' configurations.
///
/// # Errors
/// Tries every step, and reports all failures in one error.
pub fn clean_up(cleanups: &[Cleanup], kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<(), Error> {
    delete(cleanups, kernel, attachment, &[], &[])
}

/// Removes an attachment's objects of the kinds that `cleanups` lists.
///
/// `intents` describes the firewall rules that ADD has created, and is used to find these rules. `addresses` lists the
/// container's IP addresses, and is used to remove the container from container DNS. Each list is empty if the caller
/// does not know its contents.
fn delete(
    cleanups: &[Cleanup],
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    intents: &[Intent],
    addresses: &[IpAddr],
) -> Result<(), Error> {
    let mut failures = Failures::default();
    for cleanup in cleanups {
        match cleanup {
            Cleanup::Firewall(plugin) => failures.add(kernel.firewall().remove(*plugin, attachment, Some(intents))),
            Cleanup::Tuning(directory) => {
                tuning::restore(kernel, attachment, directory);
                // Ignore errors, because after a failed DEL the runtime would skip the DEL of the remaining plugins.
                let _ = unreachable::delete_in_sandbox(kernel, attachment);
            }
            Cleanup::Shaping => failures.add(shaping::delete(kernel, attachment)),
            Cleanup::Dns => failures.add(kernel.dns_server().and_then(|dns| dns.remove(attachment, addresses))),
            // These objects are in the sandbox, so the kernel deletes them with the namespace.
            Cleanup::SourceRouting | Cleanup::IngressTarget | Cleanup::VrfPort(_) if !kernel.has_sandbox() => {}
            Cleanup::SourceRouting => failures.add(source_routing::delete(kernel, attachment)),
            Cleanup::IngressTarget => failures.add(ingress_target::delete(kernel, attachment)),
            Cleanup::VrfPort(name) => failures.add(vrf::leave(kernel, attachment, name)),
        }
    }
    failures.into_result()
}

/// CHECK: verifies that the kernel still has the objects and firewall rules that a chained plugin's ADD creates.
///
/// # Errors
/// The first object that is missing or different.
pub fn check_chained<C: Chained>(
    plugin: &C,
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    previous: AddResult,
    scope: Scope,
    expected: ExpectedRules,
) -> Result<(), Error> {
    let is_from_reference_plugin = on_host::is_from_reference_plugin(&previous);
    let mut adjustment = plugin.adjust(attachment, previous, &RefCell::new(&mut *kernel))?;
    scope.retain_covered(&mut adjustment.endpoint);

    let mut state = CallState::default();
    let session = &mut Session::new(kernel, &mut state);
    // Under Nomad (`Scope::Essentials`), do not check the network's shared objects.
    if scope != Scope::Essentials {
        resources::check_all_shared(session, &adjustment.network)?;
    }
    resources::check_all(session, &adjustment.endpoint)?;

    let mut intents = firewall::intents(&adjustment.endpoint);
    for intent in &mut intents {
        if is_from_reference_plugin
            && let Intent::Publish(publication) = intent
            && publication.backend == Backend::Iptables
        {
            // Do not require masquerading rules for a port that the reference plugin has published. That plugin creates
            // fewer of them than cnm.
            publication.masquerade = Hairpin::Off;
        }
    }
    let expected = if is_from_reference_plugin { ExpectedRules::OfReference } else { expected };
    firewall::check(session.kernel, attachment, &intents, expected)
}

/// REPAIR: restores a chained plugin's kernel objects and firewall rules if they are missing or have been changed.
/// Intact objects are left alone.
pub fn repair_chained<C: Chained>(
    plugin: &C,
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    previous: AddResult,
    scope: Scope,
) -> Result<(), Error> {
    let mut adjustment = plugin.adjust(attachment, previous, &RefCell::new(&mut *kernel))?;
    scope.retain_covered(&mut adjustment.endpoint);

    let mut state = CallState::default();
    resources::repair_all(&mut Session::new(kernel, &mut state), &adjustment.endpoint)?;
    let intents = firewall::intents(&adjustment.endpoint);
    firewall::repair(kernel, attachment, &intents)?;
    save_record(plugin, kernel, attachment, &intents, RecordOccasion::Repair);
    let session = &mut Session::new(kernel, &mut state);
    resources::repair_all_shared(session, &attachment.network, LinkLifetime::UntilGc, &adjustment.network)
}

/// GC: removes what a chained plugin has created for stale attachments of `network`. An attachment is stale if the
/// runtime has not listed it in `valid`.
///
/// # Errors
/// Tries every step, and reports all failures in one error.
pub fn gc_chained<C: Chained>(
    plugin: &C,
    kernel: &mut dyn Kernel,
    network: &str,
    valid: &[AttachmentId],
) -> Result<(), Error> {
    let mut failures = Failures::default();

    // Pass a placeholder attachment: a plugin lists the same kinds of objects to clean up for every attachment.
    for cleanup in plugin.cleanups(&AttachmentId::new(network, "", "")) {
        match cleanup {
            Cleanup::Firewall(plugin) => failures.add(kernel.firewall().remove_invalid(plugin, network, valid)),
            Cleanup::Tuning(directory) => failures.add(tuning::remove_invalid(kernel, network, &directory, valid)),
            Cleanup::Shaping => failures.add(shaping::remove_invalid(kernel, network, valid)),
            Cleanup::Dns => failures.add(kernel.dns_server().and_then(|dns| dns.remove_invalid(network, valid))),
            // These objects are in the sandbox, so the kernel deletes them with the namespace.
            Cleanup::SourceRouting | Cleanup::IngressTarget | Cleanup::VrfPort(_) => {}
        }
    }
    failures.into_result()
}
