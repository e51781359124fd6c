//! The interface through which ADD, DEL and the other CNI commands call an IPAM plugin.

use cni_protocol::{AddResult, AttachmentId, Error};

/// An IPAM plugin, bound to the current CNI request. Each method calls the plugin, and returns the plugin's error.
pub trait Ipam {
    /// Reserves addresses for the attachment.
    fn add(&self) -> Result<AddResult, Error>;
    /// Releases the attachment's addresses. Succeeds also if none are reserved.
    fn del(&self) -> Result<(), Error>;
    /// Whether the IPAM plugin is a DHCP client. Such a plugin sends its DHCPRELEASE through the container's link, so
    /// DEL and GC must call the plugin before they delete the link.
    fn is_dhcp(&self) -> bool {
        false
    }
    /// Reserves the addresses in prevResult again, without releasing any. Returns `None` if the plugin lacks REPAIR,
    /// which is cnm's extension of CNI.
    fn repair(&self) -> Option<Result<(), Error>> {
        None
    }
    /// Checks whether the addresses are still reserved.
    fn check(&self) -> Result<(), Error>;
    /// Releases the addresses of all attachments that are not `valid`.
    fn gc(&self, valid: &[AttachmentId]) -> Result<(), Error>;
    /// Checks that the plugin can assign at least one more address.
    fn status(&self) -> Result<(), Error>;
}
