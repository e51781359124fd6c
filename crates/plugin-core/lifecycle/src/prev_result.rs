//! Reads prevResult, the result of ADD.
//!
//! From prevResult, CHECK and DEL learn the container's interface, its MAC address, and its sandbox.

use cni_protocol::{AddResult, Code, Error, Interface};
use model::{AttachmentId, Driver, Isolation, Kernel, Mac, Netns, Resource};

/// Returns prevResult (`previous`), and fails if the runtime has not passed it.
///
/// The exception is a plugin that creates no interface, such as `loopback`. Such a plugin gets an empty result instead
/// of the error.
pub(crate) fn require_prev_result<D: Driver>(
    driver: &D,
    attachment: &AttachmentId,
    previous: Option<&AddResult>,
) -> Result<AddResult, Error> {
    match previous {
        Some(previous) => Ok(previous.clone()),
        // The reference plugin `loopback` also works without prevResult.
        None if driver.endpoint(attachment, Mac::PLACEHOLDER).link.is_none() => Ok(AddResult::default()),
        None => Err(Error::config("Required prevResult missing")
            .with_details("the container runtime must pass the result of ADD as prevResult")),
    }
}

/// Returns the container's interface (`attachment.ifname`) in prevResult. Fails if prevResult names another sandbox, or
/// if the sandbox does not exist any more.
pub(crate) fn previous_interface<'a, D: Driver>(
    kernel: &dyn Kernel,
    attachment: &AttachmentId,
    sandbox: &str,
    previous: &'a AddResult,
) -> Result<Option<&'a Interface>, Error> {
    if D::ISOLATION == Isolation::Private && !kernel.has_sandbox() {
        return Err(Error::new(Code::InvalidNetns, format!("the network namespace {sandbox} is gone"))
            .with_details("the container has probably ended; `cnm prune NETWORK` removes its stale state"));
    }
    match sandbox_interface(previous, attachment) {
        Some(interface) if interface.sandbox != sandbox => Err(Error::config(format!(
            "Sandbox in prevResult {} doesn't match configured netns: {sandbox}",
            interface.sandbox
        ))
        .with_details("the container runtime must pass the same CNI_NETNS as in ADD")),
        interface => Ok(interface),
    }
}

pub(crate) fn sandbox_interface<'a>(result: &'a AddResult, attachment: &AttachmentId) -> Option<&'a Interface> {
    result.interfaces.iter().find(|link| link.name == attachment.ifname && !link.sandbox.is_empty())
}

/// Returns the MAC address that an interface had after ADD.
pub(crate) fn previous_mac(interface: Option<&Interface>) -> Option<Mac> {
    interface?.mac.parse().ok()
}

/// Corrects the name of the host-side veth in `resources`, which describe a container's addresses, routes and port
/// settings.
///
/// A driver refers to the veth by the name that cnm would give it (`from`). But if a reference plugin has created the
/// veth, it has a different name (`to`).
pub(crate) fn replace_link_name(resources: &mut [Resource], from: &str, to: &str) {
    for resource in resources {
        if let Resource::Port { link, .. }
        | Resource::IsolatedPort { link }
        | Resource::Vlans { link, .. }
        | Resource::Up { netns: Netns::Host, link }
        | Resource::Address { netns: Netns::Host, link, .. }
        | Resource::Route { netns: Netns::Host, link, .. } = resource
            && link == from
        {
            to.clone_into(link);
        }
    }
}
