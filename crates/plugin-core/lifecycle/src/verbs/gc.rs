//! The CNI command GC.

use cni_protocol::Error;
use model::{AttachmentId, Driver, EndpointLinks, LinkLifetime, LockableKernel, Mac};

use crate::Verbs;
use crate::endpoint::{in_sandbox, is_moved, moved, on_host};
use crate::errors::Failures;
use crate::network::delete_unused_links;

impl<D: Driver> Verbs<'_, D> {
    /// Performs GC for the network `name`: removes the links, firewall rules and address reservations of all
    /// attachments except the `valid` ones.
    ///
    /// # Errors
    /// Tries every step, and reports all failures in one error.
    pub fn gc(&self, kernel: &mut dyn LockableKernel, name: &str, valid: &[AttachmentId]) -> Result<(), Error> {
        let driver = self.driver;
        let mut failures = Failures::default();
        let network = driver.network();

        failures.add(self.ipam_before_links().map_or(Ok(()), |ipam| ipam.gc(valid)));

        // The cleanup depends on where the driver puts a container's link. To find that out, ask the driver to describe
        // the link of a placeholder container.
        match (&network.endpoint_links, driver.endpoint(&AttachmentId::new(name, "", ""), Mac::PLACEHOLDER).link) {
            (EndpointLinks::InSandboxes { kind }, _) => {
                failures.add(in_sandbox::remove_invalid(kernel, name, kind, &network, valid));
            }
            (_, Some(link)) if is_moved(&link) => failures.add(moved::remove_invalid(kernel, name, valid)),
            (_, Some(link)) => {
                failures.add(on_host::remove_invalid(kernel, name, &link.kind, &network, valid));
                // Some networks keep their shared links, such as the bridge, until GC finds no valid attachment.
                if valid.is_empty() && network.lifetime == LinkLifetime::UntilGc {
                    failures.add(delete_unused_links(kernel, name, &network.resources));
                }
            }
            (_, None) => {}
        }

        failures.add(self.ipam_after_links().map_or(Ok(()), |ipam| ipam.gc(valid)));
        failures.into_result()
    }
}
