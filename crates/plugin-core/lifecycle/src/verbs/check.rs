//! CHECK: verifies that the objects which ADD has created still exist and are unchanged. Other objects are ignored.
//! [`Scope`] selects how much is compared.

use cni_protocol::{AddResult, Error};
use model::interface::addresses_of;
use model::{AttachmentId, Driver, Intent, Kernel, Mac, Netns, OwnerTag, SharedResource};

use crate::endpoint::{in_sandbox, on_host};
use crate::errors::{drift, missing};
use crate::prev_result::{previous_interface, previous_mac, replace_link_name, require_prev_result};
use crate::resources::routing::route;
use crate::resources::{self, firewall};
use crate::session::{CallState, Session};
use crate::{ExpectedRules, Scope, Verbs};

impl<D: Driver> Verbs<'_, D> {
    /// Checks that the kernel objects of `attachment` match the network's configuration and prevResult
    /// (`previous`). `sandbox` is `CNI_NETNS`.
    ///
    /// # Errors
    /// The first object that is missing or different.
    pub fn check(
        &self,
        kernel: &mut dyn Kernel,
        attachment: &AttachmentId,
        sandbox: &str,
        previous: Option<&AddResult>,
    ) -> Result<(), Error> {
        let Self { driver, ipam, request, scope } = *self;
        // Under Nomad (`Scope::Essentials`), do not check a DHCP lease, because Nomad kills a container whose CHECK
        // fails. The check would fail even for a valid lease if the reference plugin's DHCP daemon, and not cnm's,
        // holds that lease.
        if let Some(ipam) = ipam.filter(|ipam| scope != Scope::Essentials || !ipam.is_dhcp()) {
            ipam.check()?;
        }

        let previous = &require_prev_result(driver, attachment, previous)?;
        let interface = previous_interface::<D>(kernel, attachment, sandbox, previous)?;
        let mut endpoint = driver.endpoint(attachment, previous_mac(interface).unwrap_or(Mac::PLACEHOLDER));
        scope.retain_covered(&mut endpoint.resources);
        let mut state = CallState::default();
        let session = &mut Session::new(kernel, &mut state);

        if scope == Scope::Essentials {
            match &endpoint.link {
                // The interface is one end of a veth pair, so the host's end must exist, too.
                Some(link) if link.netns == Netns::Host => drop(on_host::require_host_veth(session, link, previous)?),
                Some(_) => {}
                None => return Ok(()),
            }
            return check_addresses(session, attachment, previous);
        }

        let network = driver.network().resources;
        resources::check_all_shared(session, &network)?;

        // The reference plugin names the host-side veth differently than cnm does. If that plugin has connected the
        // container, `reference_veth` is set to the veth's actual name.
        let mut reference_veth = None;
        match &endpoint.link {
            Some(link) if link.netns == Netns::Sandbox => {
                in_sandbox::check(session, attachment, link, interface, scope)?
            }
            Some(link) => {
                let host_veth = on_host::check(session, attachment, link, previous, interface, scope)?;
                // An outdated list of foreign links does not affect traffic, so it must not fail a runtime's CHECK.
                // Check the list only for `cnm repair --watch` (`Scope::Host`).
                if scope == Scope::Host {
                    check_foreign_links(session, &host_veth, &network)?;
                }
                // The expected objects refer to the veth by the name that cnm would choose. Use its actual name
                // instead.
                replace_link_name(&mut endpoint.resources, &link.name, &host_veth);
                if host_veth != link.name {
                    reference_veth = Some(host_veth);
                }
            }
            None => {}
        }
        resources::check_all(session, &endpoint.resources)?;
        // Check the addresses in prevResult only if this driver has created the interface. With `loopback`, they belong
        // to another plugin. With `host`, they belong to the host, and may change at any time.
        if scope == Scope::All && endpoint.link.is_some() {
            check_addresses(session, attachment, previous)?;
        }

        // `driver.join()` derives the expected gateway, routes and firewall rules from the IPAM plugin's result. CHECK
        // gets no such result, so use prevResult, which has the addresses that ADD has assigned.
        let ipam_result = AddResult { interfaces: Vec::new(), ..previous.clone() };
        let mut join = driver.join(attachment, sandbox, ipam_result)?;
        scope.retain_covered(&mut join.endpoint);
        route::omit_replaced_defaults(session, request, &mut join.endpoint)?;
        resources::check_all_shared(session, &join.network)?;
        if let (Some(link), Some(host_veth)) = (&endpoint.link, &reference_veth) {
            replace_link_name(&mut join.endpoint, &link.name, host_veth);
        }
        resources::check_all(session, &join.endpoint)?;

        let mut intents = firewall::intents(endpoint.resources.iter().chain(&join.endpoint));
        // If the reference plugin has connected the container, do not expect cnm's rules against MAC spoofing
        // (`macspoofchk`). The reference plugin keeps such rules in its own nftables table.
        intents.retain(|intent| reference_veth.is_none() || !matches!(intent, Intent::SpoofCheck { .. }));
        firewall::use_kernel_names(session, &mut intents)?;
        let expected = match request {
            Some(request) if reference_veth.is_none() => ExpectedRules::of_request(request),
            _ => ExpectedRules::OfReference,
        };
        if let Some(link) = endpoint.link.as_ref().filter(|link| link.netns == Netns::Host)
            && expected != ExpectedRules::OfReference
        {
            intents.extend(session.find_sysctl_substitutes(link)?);
        }
        firewall::check(session.kernel, attachment, &intents, expected)
    }
}

fn check_addresses(session: &mut Session<'_>, attachment: &AttachmentId, previous: &AddResult) -> Result<(), Error> {
    let mut ips = addresses_of(previous, &attachment.ifname);
    ips.retain(|ip| ip.interface.is_some() && !resources::address::is_link_local(ip.address));
    if ips.is_empty() {
        return Ok(());
    }

    let Some(link) = session.link(Netns::Sandbox, &attachment.ifname)? else {
        return Err(Error::missing_interface(&attachment.ifname));
    };
    let addresses = session.kernel.addresses(Netns::Sandbox, link.index)?;
    match ips.iter().find(|ip| !addresses.contains(&ip.address)) {
        Some(ip) => Err(missing(format!("address {} on {} in the sandbox", ip.address, attachment.ifname))),
        None => Ok(()),
    }
}

/// Checks that the alias of the veth `host_veth` has an up-to-date list of the network's foreign links.
///
/// `cnm repair --watch` needs this list, because it must not recreate a foreign link that was deleted. Once a link is
/// gone, only the list still shows that the link was foreign.
fn check_foreign_links(session: &mut Session<'_>, host_veth: &str, network: &[SharedResource]) -> Result<(), Error> {
    let alias = session.link(Netns::Host, host_veth)?.unwrap_or_default().alias;
    let foreign = resources::link::foreign_links(session, network, &alias)?;
    // An alias without an `OwnerTag` was not written by cnm, so do not expect it to list the foreign links.
    if OwnerTag::read(&alias).is_none() || OwnerTag::foreign_links(&alias).eq(foreign.iter().map(String::as_str)) {
        return Ok(());
    }
    Err(drift(
        format!("the alias of {host_veth}"),
        "is out of date: in this alias, cnm records which of the network's interfaces (such as a bridge) were \
         created by you or by another program",
    )
    .with_details("traffic is not affected; `cnm repair` updates the alias"))
}
