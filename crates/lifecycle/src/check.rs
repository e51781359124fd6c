//! CHECK: compares what ADD creates with the kernel, and with the result that the runtime has kept. Everything else is
//! ignored.

use cni::{AddResult, Code, Error, Interface};
use model::{Driver, Intent, Isolation, Kernel, Mac, Netns, Owner, Resource};

use crate::endpoint::{in_sandbox, on_host};
use crate::errors::missing;
use crate::resources::{self, firewall};
use crate::session::{CallState, Session};
use crate::{Verbs, upgrade};

impl<D: Driver> Verbs<'_, D> {
    /// Compares the attachment of `owner` with its description and with `previous`. `sandbox` is `CNI_NETNS`.
    ///
    /// # Errors
    /// The first object that is missing or different.
    pub fn check(
        &self,
        kernel: &mut dyn Kernel,
        owner: &Owner,
        sandbox: &str,
        previous: Option<&AddResult>,
    ) -> Result<(), Error> {
        let Self { driver, ipam, .. } = *self;
        if let Some(ipam) = ipam {
            ipam.check()?;
        }
        let previous = &required_result(driver, owner, previous)?;
        let inner = recorded_interface::<D>(kernel, owner, sandbox, previous)?;
        let endpoint = driver.endpoint(owner, recorded_mac(inner).unwrap_or(Mac([0; 6])));
        let mut state = CallState::default();
        let session = &mut Session::new(kernel, &mut state);
        let mut network = driver.network().resources;
        upgrade::omit_later_resources(session.kernel, &owner.network, &mut network)?;
        resources::check_all_shared(session, &network)?;
        let mut own = endpoint.resources;
        let mut recorded_port = None;
        match &endpoint.link {
            Some(link) if link.netns == Netns::Sandbox => in_sandbox::check(session, owner, link, inner)?,
            Some(link) => {
                let port = on_host::check(session, owner, link, previous, inner)?;
                recorded_port = Some((&link.name, port));
            }
            None => {}
        }
        let rename = |resources: &mut Vec<Resource>| {
            if let Some((name, port)) = &recorded_port {
                rename_link(resources, name, port);
            }
        };
        rename(&mut own);
        resources::check_all(session, &own)?;
        // The interface of the attachment may belong to another plugin of the list, for example to `bridge` after `loopback`.
        if endpoint.link.is_some() || D::ISOLATION == Isolation::Host {
            check_addresses(session, owner, previous)?;
        }
        let lease = AddResult { interfaces: Vec::new(), ..previous.clone() };
        let mut join = driver.join(owner, sandbox, lease)?;
        upgrade::omit_later_resources(session.kernel, &owner.network, &mut join.network)?;
        resources::check_all_shared(session, &join.network)?;
        rename(&mut join.endpoint);
        resources::check_all(session, &join.endpoint)?;
        let mut intents = firewall::intents(own.iter().chain(&join.endpoint));
        // The reference plugins keep their check of MAC addresses in tables of their own.
        let created_by_reference = recorded_port.is_some_and(|(name, port)| *name != port);
        intents.retain(|intent| !(created_by_reference && matches!(intent, Intent::SpoofCheck { .. })));
        firewall::use_kernel_names(session, &mut intents)?;
        firewall::check(session.kernel, owner, &intents)
    }
}

/// The result of ADD, which a driver that creates a link needs.
pub(crate) fn required_result<D: Driver>(
    driver: &D,
    owner: &Owner,
    previous: Option<&AddResult>,
) -> Result<AddResult, Error> {
    match previous {
        Some(previous) => Ok(previous.clone()),
        // The reference's loopback plugin needs no result, either.
        None if driver.endpoint(owner, Mac([0; 6])).link.is_none() => Ok(AddResult::default()),
        None => Err(Error::config("Required prevResult missing")),
    }
}

/// The interface of `owner` in the result of ADD. Fails if it was in another sandbox, or if the sandbox does not exist
/// any more.
pub(crate) fn recorded_interface<'a, D: Driver>(
    kernel: &dyn Kernel,
    owner: &Owner,
    sandbox: &str,
    previous: &'a AddResult,
) -> Result<Option<&'a Interface>, Error> {
    if D::ISOLATION == Isolation::Private && !kernel.has_sandbox() {
        return Err(Error::new(Code::InvalidNetns, format!("the sandbox {sandbox} is gone")));
    }
    match own_interface(previous, owner) {
        Some(inner) if inner.sandbox != sandbox => Err(Error::config(format!(
            "Sandbox in prevResult {} doesn't match configured netns: {sandbox}",
            inner.sandbox
        ))),
        inner => Ok(inner),
    }
}

/// The interface of `owner` in a result of ADD.
pub(crate) fn own_interface<'a>(result: &'a AddResult, owner: &Owner) -> Option<&'a Interface> {
    result.interfaces.iter().find(|found| found.name == owner.ifname && !found.sandbox.is_empty())
}

/// The MAC address that an interface had after ADD.
pub(crate) fn recorded_mac(interface: Option<&Interface>) -> Option<Mac> {
    interface?.mac.parse().ok()
}

/// Changes the name of the endpoint's link on the host in its resources: the reference plugins give it another one.
pub(crate) fn rename_link(resources: &mut [Resource], from: &str, to: &str) {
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

/// The interface in the sandbox has the addresses of the result.
fn check_addresses(session: &mut Session<'_>, owner: &Owner, previous: &AddResult) -> Result<(), Error> {
    let is_ours = |index: usize| {
        previous.interfaces.get(index).is_some_and(|link| !link.sandbox.is_empty() && link.name == owner.ifname)
    };
    let addresses: Vec<_> =
        previous.ips.iter().filter(|ip| ip.interface.is_some_and(is_ours)).map(|ip| ip.address).collect();
    if addresses.is_empty() {
        return Ok(());
    }
    let Some(link) = session.link(Netns::Sandbox, &owner.ifname)? else {
        return Err(missing(format!("interface {} in the sandbox", owner.ifname)));
    };
    let have = session.kernel.addresses(Netns::Sandbox, link.index)?;
    match addresses.iter().find(|address| !have.contains(address)) {
        Some(lost) => Err(missing(format!("address {lost} on {} in the sandbox", owner.ifname))),
        None => Ok(()),
    }
}
