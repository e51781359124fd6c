//! DEL, and the clean-up after a failed ADD. Both try every step even if one fails, and ignore objects that do not
//! exist.
//!
//! DEL uses the container's IP addresses to find its firewall rules and neighbour entries. The runtime may call DEL
//! without prevResult, so ADD also stores these addresses in the alias of the host-side veth.

use cni_protocol::{AddResult, Error, Ip};
use model::errno::ENODEV;
use model::{
    AttachmentId, Change, Driver, Intent, Kernel, KernelNames, Link, LinkName, LockableKernel, Mac, Netns, OwnerTag,
    Resource,
};

use crate::endpoint::{in_sandbox, is_moved, moved, on_host};
use crate::errors::Failures;
use crate::prev_result::{previous_mac, sandbox_interface};
use crate::resources::bridge;
use crate::resources::firewall::intents;
use crate::{Ipam, Verbs};

impl<D: Driver> Verbs<'_, D> {
    /// Disconnects a container's interface from the network. `previous` is the result of ADD, if the runtime has kept
    /// it.
    ///
    /// # Errors
    /// Tries every step, and reports all failures in one error.
    pub fn del(
        &self,
        kernel: &mut dyn LockableKernel,
        attachment: &AttachmentId,
        previous: Option<&AddResult>,
    ) -> Result<(), Error> {
        let driver = self.driver;
        let mut failures = Failures::default();
        // The MAC address is not needed to find the link.
        let endpoint = driver.endpoint(attachment, Mac::PLACEHOLDER);

        failures.add(self.ipam_before_links().map_or(Ok(()), Ipam::del));

        match &endpoint.link {
            Some(spec) if is_moved(spec) => failures.add(moved::give_back(kernel, attachment)),
            Some(spec) if spec.netns == Netns::Sandbox => {
                in_sandbox::delete(kernel, attachment, spec, &driver.network(), &mut failures);
            }
            Some(spec) => {
                let link = failures.or_default(on_host::find(kernel, attachment, spec, previous));
                // Work out from the container's addresses which firewall rules ADD has created. Otherwise the firewall
                // would have to search all of its rules for them.
                let intents = link.as_ref().and_then(|link| intents_of_alias(driver, attachment, link));
                let intents =
                    intents.or_else(|| previous.and_then(|result| intents_of_result(driver, attachment, result)));

                let network = driver.network();
                on_host::delete(kernel, attachment, &network, link.as_ref(), intents.as_deref(), &mut failures);
                // Delete the bridge's neighbour entries after the veth: while the veth exists, `overlay-agent` would
                // create the entries again.
                if let Some(bridge) = &network.bridge_entries {
                    failures.add(bridge::entries::delete(kernel, bridge, link.as_ref(), previous));
                }
            }
            // A plugin such as `loopback` creates no link. Its ADD only brings `lo` up, so bring `lo` down again.
            None if kernel.has_sandbox() => failures.add(bring_down(kernel, &endpoint.resources)),
            None => {}
        }

        failures.add(self.ipam_after_links().map_or(Ok(()), Ipam::del));
        failures.into_result()
    }

    /// Rolls back a failed ADD. `link_index` is the index of the container's host-side veth, if there is one.
    pub(super) fn undo(
        &self,
        kernel: &mut dyn LockableKernel,
        attachment: &AttachmentId,
        link_index: Option<u32>,
    ) -> Result<(), Error> {
        let Some(index) = link_index else {
            if self.driver.endpoint(attachment, Mac::PLACEHOLDER).link.is_some() {
                // DEL needs no index to find a link in the sandbox.
                return self.del(kernel, attachment, None);
            }
            return self.ipam.map_or(Ok(()), Ipam::del);
        };

        let mut failures = Failures::default();
        failures.add(self.ipam_before_links().map_or(Ok(()), Ipam::del));

        let network = self.driver.network();
        // Read the host-side veth's alias before the veth is deleted. The alias lists the container's IP addresses,
        // which are needed to delete the container's neighbour entries on the bridge.
        let link_with_alias = match network.bridge_entries {
            Some(_) => failures.or_default(kernel.link(Netns::Host, &LinkName::Index(index))),
            None => None,
        };
        // It is not known which firewall rules the failed ADD has created, so pass `None` as the list of intents. The
        // firewall then searches the whole ruleset for this container's rules.
        on_host::delete(kernel, attachment, &network, Some(&Link { index, ..Link::default() }), None, &mut failures);
        if let Some(bridge) = &network.bridge_entries {
            failures.add(bridge::entries::delete(kernel, bridge, link_with_alias.as_ref(), None));
        }

        failures.add(self.ipam_after_links().map_or(Ok(()), Ipam::del));
        failures.into_result()
    }
}

/// Brings down the links that ADD has brought up, for drivers that create no link and only bring up `lo`.
fn bring_down(kernel: &mut dyn Kernel, resources: &[Resource]) -> Result<(), Error> {
    let mut failures = Failures::default();
    for resource in resources {
        if let Resource::Up { netns, link } = resource {
            failures.add_ignoring(&[ENODEV], kernel.apply(*netns, &[Change::Up(LinkName::Name(link.clone()), false)]));
        }
    }
    failures.into_result()
}

/// Reconstructs ADD's firewall intents from the addresses in the alias of `link`, the host-side veth.
///
/// Returns `None` if the alias belongs to another attachment or does not list the addresses.
fn intents_of_alias<D: Driver>(driver: &D, attachment: &AttachmentId, link: &Link) -> Option<Vec<Intent>> {
    // If the addresses do not fit into the alias, ADD writes `[?]` instead.
    if OwnerTag::read(&link.alias) != Some(attachment.tag()) || link.alias.contains("[?]") {
        return None;
    }
    let ips = OwnerTag::addresses(&link.alias)
        .into_iter()
        .map(|address| Ip { address, gateway: None, interface: None })
        .collect();
    intents_of_result(driver, attachment, &AddResult { ips, ..AddResult::default() })
}

/// Reconstructs ADD's firewall intents from the addresses in `result`, the result of ADD.
///
/// Returns `None` if `result` lacks necessary data, such as the MAC address for the `macspoofchk` rules. DEL must then
/// search the whole ruleset for the container's rules.
fn intents_of_result<D: Driver>(driver: &D, attachment: &AttachmentId, result: &AddResult) -> Option<Vec<Intent>> {
    let mac = previous_mac(sandbox_interface(result, attachment));
    let endpoint = driver.endpoint(attachment, mac.unwrap_or(Mac::PLACEHOLDER));
    let ipam_result = AddResult { ips: result.ips.clone(), ..AddResult::default() };
    // Pass an empty path for the sandbox, because no firewall rule depends on that path.
    let join = driver.join(attachment, "", ipam_result).ok()?;

    let intents = intents(endpoint.resources.iter().chain(&join.endpoint));
    let needs_mac = intents.iter().any(|intent| matches!(intent, Intent::SpoofCheck { .. }));
    (mac.is_some() || !needs_mac).then_some(intents)
}
