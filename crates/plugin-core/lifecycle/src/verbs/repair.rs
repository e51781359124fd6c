//! REPAIR: restores what CHECK finds missing or different, for a container that stays connected. REPAIR is cnm's
//! extension of CNI, and `cnm repair` calls it.
//!
//! REPAIR compares each object with the driver's description, and changes only the objects that differ. So connections
//! that work are not interrupted. The container's interface is never deleted, and its addresses are never released. The
//! caller holds a file lock for the endpoint, so a DEL of the same endpoint cannot run at the same time.

use cni_protocol::{AddResult, Code, Error, Interface, Request};
use model::{
    AttachmentId, Driver, Endpoint, HostLock, Intent, Join, Kernel, KernelNames, Link, LinkKind, LinkSpec, LockMode,
    LockableKernel, Mac, Netns, Network, OwnerTag, RecordOccasion, Recorder, SharedResource, leaving_group,
};

use crate::endpoint::{in_sandbox, on_host};
use crate::errors::drift;
use crate::prev_result::{previous_interface, previous_mac, replace_link_name, require_prev_result};
use crate::resources::routing::route;
use crate::resources::{self, firewall, link};
use crate::session::{CallState, Session};
use crate::{Ipam, Scope, Verbs};

impl<D: Driver> Verbs<'_, D> {
    /// Restores an attachment's kernel objects, and its network's shared objects such as the bridge. `sandbox` is the
    /// value of `CNI_NETNS`, and `previous` is the result of ADD.
    ///
    /// # Errors
    /// Fails if an object cannot be restored. If the container's interface has been deleted, fails without changing
    /// anything, because only a new ADD can create that interface.
    pub fn repair(
        &self,
        kernel: &mut dyn LockableKernel,
        attachment: &AttachmentId,
        sandbox: &str,
        previous: Option<&AddResult>,
    ) -> Result<(), Error> {
        let Self { driver, ipam, request, scope } = *self;
        let previous = &require_prev_result(driver, attachment, previous)?;
        let interface = previous_interface::<D>(kernel, attachment, sandbox, previous)?;
        let endpoint = driver.endpoint(attachment, previous_mac(interface).unwrap_or(Mac::PLACEHOLDER));
        let join = driver.join(attachment, sandbox, AddResult { interfaces: Vec::new(), ..previous.clone() })?;
        let mut pending = PendingRepair { attachment, endpoint, join, previous, interface, request, scope };
        let link = pending.find_link(kernel)?;
        if let Some(added_at) = request.map(Request::record_only_time).transpose()?.flatten() {
            let is_on_host = pending.endpoint.link.as_ref().is_some_and(|spec| spec.netns == Netns::Host);
            if is_on_host && let Some(host_veth) = link {
                let intents = pending.list_intents(kernel, Some(&host_veth.name))?;
                let recorder = Recorder::Driver { veth: host_veth.index };
                kernel.firewall().save_record(recorder, attachment, &intents, RecordOccasion::Missing(added_at));
            }
            return Ok(());
        }

        // A failure to reserve the addresses again normally ends the repair at once. DHCP is the exception: its server
        // may be unreachable because of the very fault that is to be repaired. So after a DHCP error, continue, and
        // return the error at the end.
        let ipam_outcome = ipam.map_or(Ok(()), restore_addresses);
        if ipam_outcome.is_err() && !ipam.is_some_and(Ipam::is_dhcp) {
            return ipam_outcome;
        }
        // If the DHCP lease could not be restored, the container must not get its IP address back. In that case, repair
        // only the objects on the host, and leave the container's namespace alone.
        pending.scope = if ipam_outcome.is_ok() { scope } else { Scope::Host };
        pending.scope.retain_covered(&mut pending.endpoint.resources);
        pending.scope.retain_covered(&mut pending.join.endpoint);
        pending.repair(kernel, driver.network(), &link.unwrap_or_default().alias).and(ipam_outcome)
    }
}

struct PendingRepair<'a> {
    attachment: &'a AttachmentId,
    endpoint: Endpoint,
    /// The kernel objects that ADD derives from the container's IP addresses, such as the gateway address, routes and
    /// masquerading rules.
    join: Join,
    /// The result of ADD.
    previous: &'a AddResult,
    /// The container's interface, as the result of ADD lists it.
    interface: Option<&'a Interface>,
    /// The CNI request. It affects which default routes are restored, and with which metrics.
    request: Option<&'a Request>,
    scope: Scope,
}

impl PendingRepair<'_> {
    /// Restores the network's shared objects and the container's objects, in the order in which ADD creates them.
    ///
    /// `alias` is the current alias of the link that [`Self::find_link`] returns, such as the host-side veth.
    fn repair(&self, kernel: &mut dyn LockableKernel, mut network: Network, alias: &str) -> Result<(), Error> {
        let Self { attachment, ref endpoint, ref join, previous, .. } = *self;
        let mut state = CallState::default();

        // Hold the host lock, so that another container's DEL cannot delete shared links, such as the bridge, that were
        // just restored.
        let mut lock = HostLock::take(kernel, LockMode::Shared)?;
        let session = &mut Session::new(lock.kernel(), &mut state);
        // A deleted link cannot show who created it. For that case, ADD has saved the names of the foreign links in the
        // host-side veth's `alias`.
        let foreign = link::foreign_links(session, &network.resources, alias)?;
        link::require_foreign(session, &network.resources, &foreign)?;
        self.keep_bridge_macs(session, &mut network)?;
        resources::repair_all_shared(session, &attachment.network, network.lifetime, &network.resources)?;
        let addresses: Vec<_> = previous.ips.iter().map(|ip| ip.address).collect();
        // Keep the list of `foreign` links in the host-side veth's alias. Later repairs need the list, so that they do
        // not recreate a deleted link that belongs to another program.
        let host_veth = self.repair_link(session, attachment.full_alias(&addresses, join.name.as_deref(), &foreign))?;
        drop(lock);

        let mut link_resources = endpoint.resources.clone();
        let mut address_resources = join.endpoint.clone();
        if let (Some(host_veth), Some(link)) = (&host_veth, &endpoint.link) {
            // The driver refers to the host-side veth by the name that cnm would give it (`link.name`). The existing
            // veth may have a different name (`host_veth`), so put the actual name into the objects to repair.
            replace_link_name(&mut link_resources, &link.name, host_veth);
            replace_link_name(&mut address_resources, &link.name, host_veth);
        }

        resources::repair_all(&mut Session::new(kernel, &mut state), &link_resources)?;
        let intents = self.list_intents(kernel, host_veth.as_deref())?;
        firewall::repair(kernel, attachment, &intents)?;
        if let Some(name) = host_veth
            && let Some(link) = kernel.link_named(Netns::Host, &name)?
        {
            let recorder = Recorder::Driver { veth: link.index };
            kernel.firewall().save_record(recorder, attachment, &intents, RecordOccasion::Repair);
        }

        let session = &mut Session::new(kernel, &mut state);
        resources::repair_all_shared(session, &attachment.network, network.lifetime, &join.network)?;
        route::omit_replaced_defaults(session, self.request, &mut address_resources)?;
        route::set_missing_default_metrics(session, self.request, &mut address_resources)?;
        resources::repair_all(session, &address_resources)
    }

    /// Returns the endpoint's firewall intents. `host_veth` is the name of its veth on the host, if it has one.
    fn list_intents(&self, kernel: &mut dyn Kernel, host_veth: Option<&str>) -> Result<Vec<Intent>, Error> {
        let mut state = CallState::default();
        let session = &mut Session::new(kernel, &mut state);
        let mut intents = firewall::intents(self.endpoint.resources.iter().chain(&self.join.endpoint));
        if let (Some(host_veth), Some(link)) = (host_veth, &self.endpoint.link) {
            // If the two names differ, the veth was created by the reference plugin. That plugin keeps the veth's
            // `macspoofchk` rules in its own tables, so cnm must not add them again.
            intents.retain(|intent| host_veth == link.name || !matches!(intent, Intent::SpoofCheck { .. }));
            intents.extend(session.find_sysctl_substitutes(link)?);
        }
        firewall::use_kernel_names(session, &mut intents)?;
        Ok(intents)
    }

    /// Returns the link that ADD has set up. For a veth pair, this is the host-side veth. For other kinds, such as
    /// macvlan, it is the interface in the container. Returns `None` if the plugin creates no link.
    ///
    /// Fails if the link is missing, or if a DEL has begun to delete it. Also fails if the container's interface or
    /// network namespace has been replaced since ADD.
    fn find_link(&self, kernel: &mut dyn Kernel) -> Result<Option<Link>, Error> {
        let Some(spec) = &self.endpoint.link else { return Ok(None) };
        let mut state = CallState::default();
        let session = &mut Session::new(kernel, &mut state);
        let link = match spec.netns {
            Netns::Host => on_host::require_host_veth(session, spec, self.previous)?,
            Netns::Sandbox => in_sandbox::find_described(session, spec)?,
        };

        // DEL moves the host-side veth into this link group before it deletes the veth.
        if link.group == leaving_group(&self.attachment.network) {
            let msg = format!("{} of {} is being disconnected", self.attachment.ifname, self.attachment.container);
            return Err(Error::new(Code::UnknownContainer, msg)
                .with_details("it needs no repair; if this persists, disconnect the container again (CNI DEL)"));
        }

        let is_original = match (spec.netns, OwnerTag::read(&link.alias)) {
            // `link` is a host-side veth. Its peer must be in the container's network namespace, unless only the host
            // is repaired. `parent_netns` is the id of the peer's namespace.
            (Netns::Host, _) => self.scope == Scope::Host || link.parent_netns == session.kernel.sandbox_id()?,
            (Netns::Sandbox, Some(tag)) => tag == self.attachment.tag(),
            // The reference plugins set no alias, so recognise their link by the MAC address in prevResult.
            (Netns::Sandbox, None) => previous_mac(self.interface).is_none_or(|mac| link.mac == Some(mac)),
        };
        if !is_original {
            return Err(drift(
                format!("{} in the sandbox", self.attachment.ifname),
                "is not the interface that was set up when the container was connected",
            )
            .with_details("the interface or the network namespace has been replaced; restart the container"));
        }
        Ok(Some(link))
    }

    /// Makes sure that a deleted bridge is created again with its old MAC address, so that the containers' neighbour
    /// caches stay valid. Copies that address from prevResult into the bridge's description in `network`.
    fn keep_bridge_macs(&self, session: &mut Session<'_>, network: &mut Network) -> Result<(), Error> {
        for resource in &mut network.resources {
            if let SharedResource::Link(spec) = resource
                && matches!(spec.kind, LinkKind::Bridge { .. })
                && session.link(Netns::Host, &spec.name)?.is_none()
            {
                let bridge = self.previous.host_interfaces().find(|link| link.name == spec.name);
                spec.mac = previous_mac(bridge).or(spec.mac);
            }
        }
        Ok(())
    }

    /// Restores the settings of the container's link, and then verifies them as CHECK does. `alias` is the alias that
    /// the host-side veth should have. Returns the name of that veth, if there is one.
    fn repair_link(&self, session: &mut Session<'_>, alias: String) -> Result<Option<String>, Error> {
        let Self { attachment, previous, interface, scope, .. } = *self;
        let Some(spec) = &self.endpoint.link else { return Ok(None) };
        // Clear the link cache here, so that the repair sees the current links. Clear it again after the repair, so
        // that the final check sees the changes.
        session.clear_cache();
        if spec.netns == Netns::Host {
            on_host::repair(session, attachment, spec, previous, alias)?;
        }
        if scope == Scope::All {
            self.repair_mac(session, spec)?;
        }

        session.clear_cache();
        match spec.netns {
            Netns::Host => on_host::check(session, attachment, spec, previous, interface, scope).map(Some),
            Netns::Sandbox => in_sandbox::check(session, attachment, spec, interface, scope).map(|()| None),
        }
    }

    /// Restores the container interface's MAC address from prevResult, unless the interface with that name belongs to
    /// another attachment by now.
    fn repair_mac(&self, session: &mut Session<'_>, spec: &LinkSpec) -> Result<(), Error> {
        let Some(link) = session.link(Netns::Sandbox, &self.attachment.ifname)? else { return Ok(()) };
        let has_other_owner = OwnerTag::read(&link.alias).is_some_and(|tag| tag != self.attachment.tag());
        match previous_mac(self.interface) {
            Some(mac) if link.mac != Some(mac) && link.is_a(&spec.kind) && !has_other_owner => {
                session.set_mac(&self.attachment.ifname, mac)?;
                session.flush()
            }
            _ => Ok(()),
        }
    }
}

/// Reserves the addresses of an attachment again, if they are not reserved any more.
fn restore_addresses(ipam: &dyn Ipam) -> Result<(), Error> {
    // `repair` returns `None` if the IPAM plugin does not support REPAIR.
    ipam.check().or_else(|difference| ipam.repair().unwrap_or(Err(difference)))
}
