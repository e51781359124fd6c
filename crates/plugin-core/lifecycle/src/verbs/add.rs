//! ADD: creates the network and the endpoint's link, gets addresses from IPAM, and configures the endpoint.

use cni_protocol::{AddResult, Error, Request};
use model::interface::has_family;
use model::{
    AttachmentId, Change, Driver, Endpoint, Family, KernelNames, LinkName, LockableKernel, Netns, Network,
    RecordOccasion, Recorder, Sysctl,
};

use super::{chained, report, returning};
use crate::errors::after_cleanup;
use crate::resources::routing::route;
use crate::resources::{self, firewall};
use crate::session::{CallState, Session};
use crate::{Ipam, Verbs, endpoint};

impl<D: Driver> Verbs<'_, D> {
    /// Attaches `attachment` to the driver's network. `sandbox` is `CNI_NETNS`.
    ///
    /// If the container has ended without DEL and returns under its id, the new interface replaces the old one.
    ///
    /// # Errors
    /// A failed ADD is rolled back. If the rollback fails, too, the error's details say what could not be removed.
    pub fn add(
        &self,
        kernel: &mut dyn LockableKernel,
        attachment: &AttachmentId,
        sandbox: &str,
    ) -> Result<AddResult, Error> {
        let Self { driver, ipam, request, .. } = *self;
        let network = driver.network();
        let mut has_removed_stale_state = false;
        loop {
            let endpoint = driver.endpoint(attachment, kernel.random_mac());
            let mut state = CallState::default();
            let link = endpoint::create(kernel, &mut state, &network, attachment, endpoint.link.as_ref())?;

            let pending =
                PendingAdd { driver, network: &network, endpoint: &endpoint, attachment, sandbox, link, request };
            let cause = match pending.configure(kernel, &mut state, ipam) {
                Ok(result) => return Ok(result),
                Err(cause) => cause,
            };
            let Some(address) = returning::earlier_address(&cause) else {
                return Err(after_cleanup(cause, self.undo(kernel, attachment, link)));
            };

            // The ordinary rollback would also remove the old interface's address and rules, which may be in use.
            if let Err(error) = endpoint::delete_new(kernel, attachment, endpoint.link.as_ref(), link) {
                return Err(after_cleanup(cause, Err(error)));
            }
            if let Err(error) = returning::require_old_interface_gone(kernel, attachment, address) {
                return Err(cause.with_details(error.to_string()));
            }
            let removed = self.remove_stale_state(kernel, attachment);
            if removed.is_err() || has_removed_stale_state {
                return Err(after_cleanup(cause, removed));
            }
            has_removed_stale_state = true;
        }
    }

    /// Makes up for the DEL that the runtime has omitted. The chained plugins come first, so that no published port or
    /// name leads to an address that another container can get.
    fn remove_stale_state(&self, kernel: &mut dyn LockableKernel, attachment: &AttachmentId) -> Result<(), Error> {
        chained::clean_up(&returning::CHAINED_CLEANUPS, kernel, attachment)?;
        self.del(kernel, attachment, None)
    }
}

/// An ADD in progress: the endpoint's link exists, but is not configured yet.
struct PendingAdd<'a, D> {
    driver: &'a D,
    network: &'a Network,
    endpoint: &'a Endpoint,
    attachment: &'a AttachmentId,
    sandbox: &'a str,
    /// Index of the endpoint's link on the host. `None` if the endpoint has no link on the host.
    link: Option<u32>,
    request: Option<&'a Request>,
}

impl<D: Driver> PendingAdd<'_, D> {
    /// Gets addresses from the IPAM plugin, configures the endpoint with them, and returns the result of ADD.
    fn configure(
        &self,
        kernel: &mut dyn LockableKernel,
        state: &mut CallState,
        ipam: Option<&dyn Ipam>,
    ) -> Result<AddResult, Error> {
        let Self { driver, network, endpoint, attachment, sandbox, .. } = *self;
        let mut session = Session::new(kernel, state);
        let sysctl_substitutes = match &endpoint.link {
            Some(spec) => session.write_initial_sysctls(spec)?,
            None => Vec::new(),
        };

        let ipam_result = ipam.map(Ipam::add).transpose()?.unwrap_or_default();
        // Copy the DHCP server's DNS settings before `driver.join` consumes the IPAM result.
        let dhcp_dns = ipam.is_some_and(Ipam::is_dhcp).then(|| ipam_result.dns.clone());
        let mut join = driver.join(attachment, sandbox, ipam_result)?;
        // Most drivers leave an IPAM plugin's DNS settings out of the result, as the reference plugins do. Make an
        // exception for DHCP: report the DHCP server's DNS settings, unless the CNI request has its own.
        if let Some(dns) = dhcp_dns
            && self.request.map(Request::dns_override).transpose()?.flatten().is_none()
        {
            join.result.dns = dns;
        }

        if let Some(link) = self.link {
            // Store the container's addresses in the alias of its link on the host. This must happen before any
            // firewall rule is created, because DEL uses these addresses to find the rules.
            let addresses: Vec<_> = join.result.ips.iter().map(|ip| ip.address).collect();
            // Besides the addresses, the alias lists the network's foreign links. If a foreign link is deleted later,
            // the alias tells `cnm repair` not to recreate it. The argument `""` is the current alias, which is still
            // empty.
            let foreign = resources::link::foreign_links(&mut session, &network.resources, "")?;
            let alias = attachment.full_alias(&addresses, join.name.as_deref(), &foreign);
            session.queue(Netns::Host, Change::Alias(LinkName::Index(link), alias));
            if !foreign.is_empty() {
                resources::create_all(&mut session, &join.on_foreign_bridge)?;
            }
        }
        // The driver may have derived a new MAC address from the IP address. In that case, ask the driver for the
        // endpoint's resources again, because the firewall rule for `macspoofchk` must contain the new MAC address.
        let link_resources = match join.mac {
            Some(mac) => {
                session.set_mac(&attachment.ifname, mac)?;
                driver.endpoint(attachment, mac).resources
            }
            None => endpoint.resources.clone(),
        };
        resources::create_all(&mut session, &link_resources)?;

        let mut intents = firewall::intents(link_resources.iter().chain(&join.endpoint));
        intents.extend(sysctl_substitutes);
        firewall::use_kernel_names(&mut session, &mut intents)?;
        firewall::install(kernel, attachment, &intents)?;
        if let Some(veth) = self.link {
            kernel.firewall().save_record(Recorder::Driver { veth }, attachment, &intents, RecordOccasion::Add);
        }

        let mut session = Session::new(kernel, state);
        resources::ensure_all(&mut session, &attachment.network, network.lifetime, &join.network)?;
        route::set_default_metrics(&mut session, self.request, &mut join.endpoint)?;
        resources::create_all(&mut session, &join.endpoint)?;

        if let Some(port) = &join.port {
            wait_for_port(&mut session, port)?;
        }
        resources::address::wait_for_ipv6(&mut session, &join)?;
        if let Some(name) = &join.announce {
            announce(&mut session, name, &join.result)?;
        }

        report::complete(&mut session, join, sandbox)
    }
}

/// Waits until a new bridge port forwards frames. If ADD returned earlier, the container's first packets would be lost.
fn wait_for_port(session: &mut Session<'_>, name: &str) -> Result<(), Error> {
    let link = session.link(Netns::Host, name)?.unwrap_or_default();
    let link = session.kernel.wait_up(&LinkName::Index(link.index))?;
    // The result of ADD needs the MTU of both ends of the veth pair. The ends of a new pair have the same MTU, and
    // `wait_up` has just returned it for the host's end. Cache it for both ends, which saves a query for the
    // container's end.
    session.set_unknown_mtu(link.mtu);

    match link.operstate_name() {
        "up" => Ok(()),
        state => Err(Error::internal(format!("bridge port in error state: {state}")).with_details(format!(
            "{name} did not come up within two seconds; check that its bridge is up: ip link show"
        ))),
    }
}

/// Makes the kernel announce the addresses of a sandbox link (gratuitous ARP, unsolicited neighbour advertisement), so
/// that neighbours update a stale MAC address at once. Setting the link's MAC address triggers the announcement, even
/// if the value does not change.
fn announce(session: &mut Session<'_>, name: &str, result: &AddResult) -> Result<(), Error> {
    let link = session.link(Netns::Sandbox, name)?.unwrap_or_default();
    let Some(mac) = link.mac else { return Ok(()) };

    let mut changes = Vec::with_capacity(2);
    if has_family(&result.ips, Family::V4) {
        changes.push(Change::ArpNotify(LinkName::Index(link.index), true));
    }
    if has_family(&result.ips, Family::V6) {
        let key = format!("net/ipv6/conf/{name}/ndisc_notify");
        session.write_sysctl(&Sysctl::optional(Netns::Sandbox, &key, "1"))?;
    }

    changes.push(Change::Mac(LinkName::Index(link.index), mac));
    Ok(session.kernel.apply(Netns::Sandbox, &changes).into_iter().collect::<Result<(), _>>()?)
}
