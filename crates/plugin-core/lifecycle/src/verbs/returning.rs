//! Recognises a container that has ended without DEL, and returns under its id, as with `ctr`.
//!
//! The IPAM plugin still has the container's reservation, and refuses the ADD. Only then does ADD look for the old
//! interface, so an ordinary ADD does no extra work.

use std::net::IpAddr;

use cni_protocol::{Code, Error};
use model::{AttachmentId, Cleanup, Kernel, KernelNames, Link, OwnerTag, PluginRules};

use crate::connected::connected_endpoints;

/// The objects of chained plugins that are on the host, and so outlive a container's network namespace.
pub(super) const CHAINED_CLEANUPS: [Cleanup; 4] =
    [Cleanup::Dns, Cleanup::Firewall(PluginRules::Portmap), Cleanup::Firewall(PluginRules::Firewall), Cleanup::Shaping];

/// Returns the address that `error` names, if `host-local` has refused ADD because the container may still have that
/// address.
///
/// The reference plugin's wording decides, because it has one code for all errors. Only cnm's `host-local` says that a
/// requested address has another holder.
pub(super) fn earlier_address(error: &Error) -> Option<IpAddr> {
    let message = &error.msg;
    let is_duplicate = message.contains("duplicate allocation is not allowed");
    let is_taken = message.contains("is not available in range set");
    if is_duplicate || (is_taken && error.code != Code::AddressOfOther) {
        message.split(' ').find_map(|word| word.parse().ok())
    } else {
        None
    }
}

/// Fails unless the interface that an earlier ADD of `attachment` has created is known to be gone. `address` is
/// reserved for that interface.
pub(super) fn require_old_interface_gone(
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    address: IpAddr,
) -> Result<(), Error> {
    // An interface of the reference plugins has no alias, so only its address identifies it.
    let may_be_old_interface = |link: &Link| OwnerTag::read(&link.alias).is_none_or(|tag| tag == attachment.tag());
    if connected_endpoints(kernel, Some(&attachment.network))?.contains(attachment)
        || kernel.find_links_by_address(&[address])?.iter().any(|(_, link)| may_be_old_interface(link))
    {
        return Err(Error::internal(format!(
            "the interface with {address} still exists; disconnect its container from this network first (call DEL)"
        )));
    }
    Ok(())
}
