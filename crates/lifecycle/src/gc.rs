//! GC: removes everything of a network that belongs to no valid attachment.

use cni::{Attachment, Error};
use model::{Driver, EndpointLinks, LinkLifetime, LockableKernel, Mac, Owner};

use crate::Verbs;
use crate::del::before_and_after_link;
use crate::endpoint::{in_sandbox, is_moved, moved, on_host};
use crate::errors::Failures;
use crate::network::delete_unused_links;

impl<D: Driver> Verbs<'_, D> {
    /// Removes everything of the network `name` that belongs to none of the `valid` attachments.
    ///
    /// # Errors
    /// Everything that could not be removed.
    pub fn gc(&self, kernel: &mut dyn LockableKernel, name: &str, valid: &[Attachment]) -> Result<(), Error> {
        let Self { driver, ipam, .. } = *self;
        let mut failures = Failures::default();
        let owners: Vec<Owner> =
            valid.iter().map(|one| Owner::new(name, one.container_id.as_str(), one.ifname.as_str())).collect();
        let network = driver.network();
        let (first, last) = before_and_after_link(ipam);
        failures.add(first.map_or(Ok(()), |ipam| ipam.gc(valid)));
        if let EndpointLinks::InSandboxes { kind } = network.endpoint_links {
            failures.add(in_sandbox::remove_invalid(kernel, name, kind, &network, &owners));
        } else if let Some(link) = driver.endpoint(&Owner::new(name, "", ""), Mac([0; 6])).link {
            if is_moved(&link) {
                failures.add(moved::remove_invalid(kernel, name, &owners));
                failures.add(last.map_or(Ok(()), |ipam| ipam.gc(valid)));
                return failures.into_result();
            }
            failures.add(on_host::remove_invalid(kernel, name, &link.kind, &network, &owners));
            if valid.is_empty() && network.lifetime == LinkLifetime::UntilGc {
                failures.add(delete_unused_links(kernel, name, &network.resources));
            }
        }
        failures.add(last.map_or(Ok(()), |ipam| ipam.gc(valid)));
        failures.into_result()
    }
}
