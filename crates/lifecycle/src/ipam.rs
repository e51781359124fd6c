//! The IPAM plugin as the verbs see it.

use cni::{AddResult, Attachment, Error};

/// An IPAM plugin that serves one call.
pub trait Ipam {
    /// Reserves addresses for the attachment.
    ///
    /// # Errors
    /// The error of the IPAM plugin.
    fn add(&self) -> Result<AddResult, Error>;
    /// Releases the addresses. It succeeds also if there are none.
    ///
    /// # Errors
    /// The error of the IPAM plugin.
    fn del(&self) -> Result<(), Error>;
    /// Whether the plugin is a DHCP client. It releases the addresses through the endpoint's link, so DEL and GC must
    /// call it first.
    fn is_dhcp(&self) -> bool {
        false
    }
    /// Reserves the recorded addresses again, and never releases one. `None` if the plugin has no such command.
    fn repair(&self) -> Option<Result<(), Error>> {
        None
    }
    /// Checks whether the addresses are still reserved.
    ///
    /// # Errors
    /// The error of the IPAM plugin.
    fn check(&self) -> Result<(), Error>;
    /// Releases the addresses of all attachments that are not `valid`.
    ///
    /// # Errors
    /// The error of the IPAM plugin.
    fn gc(&self, valid: &[Attachment]) -> Result<(), Error>;
    /// Checks whether an address is free.
    ///
    /// # Errors
    /// The error of the IPAM plugin.
    fn status(&self) -> Result<(), Error>;
}
