//! STATUS: checks whether the host has what ADD will need, without creating anything.
//!
//! The driver is asked which links, addresses and firewall rules it would create for an imaginary container. This
//! module checks whether the host would allow that. The driver also lists its other requirements, such as a kernel
//! module, each as a [`Need`].
//!
//! STATUS has two error codes:
//!
//! - 50, `Code::NotAvailable`: ADD would fail.
//! - 51, `Code::LimitedConnectivity`: ADD would usually succeed, but containers have limited connectivity. Only cnm's
//!   own commands, such as `cnm status`, get this error; a runtime gets success (see [`Problems`]).

mod next_add;
mod sample_ipam_result;

use std::collections::BTreeSet;

use cni_protocol::json::Json;
use cni_protocol::{AddResult, Code, Error, Request};
use itertools::Itertools;
use model::errno::EOPNOTSUPP;
use model::{
    AttachmentId, Driver, Endpoint, Join, Kernel, KernelFeature, Link, LinkKind, LinkSpec, Mac, MacvlanMode, Need,
    Netns, Network, Parent, SharedResource, quote,
};

use crate::errors::NO_VLAN_FILTERING;
use crate::resources::address::refuse_conflict;
use crate::resources::link;
use crate::resources::link_errors::{check_mtu, find_conflict};
use crate::session::{CallState, Session};
use crate::{Ipam, Verbs};
use sample_ipam_result::sample_ipam_result;

/// Which problems STATUS reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Problems {
    /// Only problems that would make every ADD fail. Used when a runtime calls STATUS, because runtimes react
    /// drastically to an error: containerd reports the whole node as not ready, and Nomad skips DEL.
    OfAdd,
    /// Problems that would make the next ADD fail, and problems that limit the connectivity of containers. Used for
    /// `cnm status`.
    All,
}

impl<D: Driver> Verbs<'_, D> {
    /// Checks whether ADD would succeed.
    ///
    /// # Errors
    /// `Code::NotAvailable` if ADD would fail, `Code::LimitedConnectivity` if containers have limited connectivity.
    pub fn status(&self, kernel: &mut dyn Kernel, problems: Problems) -> Result<(), Error> {
        let Self { driver, ipam, request, .. } = *self;
        check_needs(kernel, driver.needs(), problems)?;

        let attachment = AttachmentId::new(request.map_or("", |request| &request.network), "", "eth0");
        let sample = SampleAdd {
            attachment: &attachment,
            network: &driver.network(),
            endpoint: &driver.endpoint(&attachment, Mac::PLACEHOLDER),
            join: &|ipam_result| driver.join(&attachment, "", ipam_result),
            request,
            ipam_conf: driver.ipam_conf(),
        };
        sample.check(kernel, ipam, problems)
    }
}

/// The objects that ADD would create for an imaginary container. The struct is not generic over the driver, so that its
/// methods are compiled only once.
struct SampleAdd<'a> {
    attachment: &'a AttachmentId,
    network: &'a Network,
    endpoint: &'a Endpoint,
    /// Calls `Driver::join`. It takes the result of the IPAM plugin, and returns the gateway, routes and firewall
    /// rules that ADD would set up for these addresses.
    join: &'a dyn Fn(AddResult) -> Result<Join, Error>,
    request: Option<&'a Request>,
    /// The `ipam` object that the driver passes to the IPAM plugin instead of the configured one, if any.
    ipam_conf: Option<&'a Json>,
}

impl SampleAdd<'_> {
    /// Checks that ADD could create its links and addresses on this host, and calls the IPAM plugin's STATUS.
    fn check(&self, kernel: &mut dyn Kernel, ipam: Option<&dyn Ipam>, problems: Problems) -> Result<(), Error> {
        filter_problem(problems, check_links(kernel, self.network, self.endpoint.link.as_ref(), problems))?;
        let mut state = CallState::default();
        let session = &mut Session::new(kernel, &mut state);
        self.check_bridges(session).map_err(into_not_available)?;

        // Call the IPAM plugin's STATUS before using its address ranges. If an address range is invalid, the user then
        // gets that plugin's "invalid configuration" error instead of a later failure.
        ipam.map_or(Ok(()), Ipam::status)?;
        let ipam_result = sample_ipam_result(self.request, self.ipam_conf);
        let are_addresses_known = !ipam_result.ips.is_empty();
        let join = match (self.join)(ipam_result) {
            Err(error) if are_addresses_known && problems == Problems::All => return Err(into_not_available(error)),
            // `ipam_result` is only a guess, so `join` may fail here although a real ADD would succeed. Ignore its
            // error in two cases:
            // - `ipam_result` is empty, because the addresses cannot be predicted, as with DHCP.
            // - The caller is a runtime (`Problems::OfAdd`). A runtime may give ADD address ranges that it does not
            //   give STATUS.
            join => join.unwrap_or_default(),
        };

        filter_problem(problems, check_addresses(session, &join.network))?;
        if problems == Problems::All {
            next_add::check(session, self, &join).map_err(into_not_available)?;
        }
        Ok(())
    }

    /// Fails if the name of the network's bridge is taken by a link that ADD cannot use, for example because that link
    /// is no bridge or belongs to another network.
    fn check_bridges(&self, session: &mut Session<'_>) -> Result<(), Error> {
        for resource in &self.network.resources {
            if let SharedResource::Link(spec @ LinkSpec { kind: LinkKind::Bridge { .. }, .. }) = resource {
                link::check_available(session, &self.attachment.network, self.network.lifetime, spec)?;
            }
        }
        Ok(())
    }
}

/// Checks whether the host has what a driver or a chained plugin needs.
///
/// # Errors
/// `Code::NotAvailable` if ADD would fail, `Code::LimitedConnectivity` if containers have limited connectivity.
pub fn check_needs(kernel: &mut dyn Kernel, needs: Vec<Need>, problems: Problems) -> Result<(), Error> {
    for need in needs {
        // Only the plugin `firewall` has `Need::Forwarding`. If `cnm status` is the caller, also check that the
        // settings file `/etc/cni/cnm-firewall.json` is valid.
        if problems == Problems::All && matches!(need, Need::Forwarding(_)) {
            kernel.firewall().check_settings().map_err(not_available)?;
        }
        filter_problem(problems, check_need(kernel, need))?;
    }
    Ok(())
}

/// Returns `checked`, but turns a `Code::LimitedConnectivity` error into success if `problems` is `Problems::OfAdd`.
fn filter_problem(problems: Problems, checked: Result<(), Error>) -> Result<(), Error> {
    match checked {
        Err(error) if error.code == Code::LimitedConnectivity && problems == Problems::OfAdd => Ok(()),
        checked => checked,
    }
}

fn check_need(kernel: &mut dyn Kernel, need: Need) -> Result<(), Error> {
    match need {
        Need::Firewall(backend) => kernel.firewall().usable(backend).map_err(not_available),
        Need::KernelFeatures(features) => check_kernel_features(kernel, features),
        // Only some containers have this need, for example containers with bandwidth limits. ADD succeeds for the other
        // containers, so report `LimitedConnectivity` instead of `NotAvailable`.
        Need::ForSome(need) => check_need(kernel, *need).map_err(into_limited_connectivity),
        Need::BridgeNetfilter => check_bridge_netfilter(kernel),
        Need::DnsServer => kernel.dns_server().and_then(|dns| dns.usable()).map_err(not_available),
        Need::AllowLists => kernel.firewall().can_restrict().map_err(not_available),
        Need::Forwarding(backend) => kernel.firewall().can_forward(backend).map_err(not_available),
        Need::Parent(name) => refuse_down(&find_parent(kernel, &name)?),
        Need::NotDown(name) => match kernel.link_named(Netns::Host, &name)? {
            Some(link) if !link.up => Err(Error::new(Code::LimitedConnectivity, format!("{name} is down"))
                .with_details(format!("the containers on {name} are cut off; run: ip link set {} up", quote(&name)))),
            _ => Ok(()),
        },
        Need::VlanFiltering(bridge) => check_bridge_filters_vlans(kernel, &bridge),
    }
}

fn not_available(reason: impl ToString) -> Error {
    Error::new(Code::NotAvailable, reason.to_string())
}

fn into_not_available(error: Error) -> Error {
    Error { code: Code::NotAvailable, ..error }
}

fn into_limited_connectivity(error: Error) -> Error {
    Error { code: Code::LimitedConnectivity, ..error }
}

/// Checks the addresses that a network needs on the host, such as its bridge's gateway address, for conflicts with
/// other links. For example, the gateway's subnet may overlap the host's LAN.
///
/// The error code depends on whether the network's link already has the address:
///
/// - If it does not, ADD would try to add the address, find the conflict and fail. The code is `NotAvailable`.
/// - If it does, ADD does not look for conflicts, and succeeds. The code is `LimitedConnectivity`.
fn check_addresses(session: &mut Session<'_>, resources: &[SharedResource]) -> Result<(), Error> {
    let mut outcome = Ok(());
    for resource in resources {
        let SharedResource::Address { link, address, .. } = resource else { continue };
        let Err(conflict) = refuse_conflict(session.kernel, link, address.net) else { continue };
        match session.link(Netns::Host, link)? {
            Some(link) if session.kernel.addresses(Netns::Host, link.index)?.contains(&address.net) => {
                outcome = outcome.and(Err(into_limited_connectivity(conflict)));
            }
            _ => return Err(into_not_available(conflict)),
        }
    }
    outcome
}

/// Checks that a bridge has VLAN filtering on, or can be created with it.
fn check_bridge_filters_vlans(kernel: &mut dyn Kernel, name: &str) -> Result<(), Error> {
    match kernel.link_named(Netns::Host, name)?.map(|link| link.kind) {
        None => check_vlan_filtering(kernel),
        Some(LinkKind::Bridge { vlan_filtering: false }) => {
            let advice = format!("switch it on with: ip link set {} type bridge vlan_filtering 1", quote(name));
            Err(not_available(format!("bridge {name} has VLAN filtering off")).with_details(advice))
        }
        Some(_) => Ok(()),
    }
}

/// Checks that the module `br_netfilter` is loaded, by looking for one of its sysctls.
fn check_bridge_netfilter(kernel: &mut dyn Kernel) -> Result<(), Error> {
    if kernel.sysctl(Netns::Host, "net/bridge/bridge-nf-call-iptables")?.is_some() {
        return Ok(());
    }
    let msg = "the kernel module br_netfilter is not loaded, so services and network policies do not work";
    Err(Error::new(Code::LimitedConnectivity, msg)
        .with_details("run on the host: modprobe br_netfilter; echo br_netfilter >/etc/modules-load.d/cnm.conf"))
}

/// Checks that ADD could create the network's own links, such as its bridge, and the container's link `endpoint`. The
/// kernel must support these kinds of links, and the host interfaces that they depend on must be usable.
fn check_links(
    kernel: &mut dyn Kernel,
    network: &Network,
    endpoint: Option<&LinkSpec>,
    problems: Problems,
) -> Result<(), Error> {
    let shared = network.resources.iter().filter_map(SharedResource::link);
    let features: BTreeSet<_> = shared.chain(endpoint).filter_map(|link| KernelFeature::of_link(&link.kind)).collect();
    check_kernel_features(kernel, features)?;

    for resource in &network.resources {
        // STATUS has no container, so it can check only a parent on the host, and skips a parent in the container's
        // network namespace.
        if let SharedResource::Parent { netns: Netns::Host, name, mtu, created_as } = resource {
            // A passthru macvlan needs its parent for itself, so a second container cannot start while the first one
            // runs. Only `cnm status` (`Problems::All`) should report this: a runtime would conclude that the network
            // is broken. So for a runtime, pass `None` as `endpoint`, which makes `check_parent` skip the check for an
            // occupied parent.
            let is_passthru =
                |link: &LinkSpec| matches!(link.kind, LinkKind::Macvlan { mode: MacvlanMode::Passthru, .. });
            let endpoint = endpoint.filter(|link| problems == Problems::All || !is_passthru(link));
            check_parent(kernel, name, *mtu, created_as.as_ref(), endpoint)?;
        }
        if let SharedResource::Unmanaged { name, kind } = resource {
            link::check_unmanaged(&mut Session::new(kernel, &mut CallState::default()), name, kind)
                .map_err(into_not_available)?;
            check_need(kernel, Need::NotDown(name.clone()))?;
        }
    }
    Ok(())
}

/// Checks whether the host link `name` can be the parent of the link `endpoint`. `mtu` is the configured MTU, which
/// must not exceed the parent's MTU. `created_as` describes the VLAN interface that ADD creates if the parent is
/// missing.
fn check_parent(
    kernel: &mut dyn Kernel,
    name: &str,
    mtu: Option<u32>,
    created_as: Option<&LinkSpec>,
    endpoint: Option<&LinkSpec>,
) -> Result<(), Error> {
    let is_missing = kernel.link_named(Netns::Host, name)?.is_none();
    if is_missing && let Some(vlan) = created_as {
        // ADD would create the missing parent as a VLAN interface, such as `eth0.100` on the trunk `eth0`. So check the
        // trunk instead: the VLAN interface would inherit the trunk's MTU, and could not come up while the trunk is
        // down.
        check_kernel_features(kernel, KernelFeature::of_link(&vlan.kind))?;
        let trunk = find_parent(kernel, vlan.attached_to().unwrap_or_default())?;
        return check_mtu(mtu, trunk.mtu).and_then(|()| refuse_down(&trunk)).map_err(into_not_available);
    }

    let parent = find_parent(kernel, name)?;
    check_mtu(mtu, parent.mtu).map_err(into_not_available)?;
    if let Some(link) = endpoint {
        let place = Parent { name: name.to_owned(), netns: Netns::Host };
        if let Some(conflict) = find_conflict(&mut Session::new(kernel, &mut CallState::default()), &link.kind, &place)
        {
            return Err(into_not_available(conflict));
        }
    }
    refuse_down(&parent)
}

fn find_parent(kernel: &mut dyn Kernel, name: &str) -> Result<Link, Error> {
    kernel.link_named(Netns::Host, name)?.ok_or_else(|| {
        Error::new(Code::NotAvailable, format!("the parent interface {name} is missing"))
            .with_details(format!("create it, or change the network's parent; see: ip link show {}", quote(name)))
    })
}

/// Fails with `Code::LimitedConnectivity` if the parent is down: ADD succeeds, but the containers are cut off.
fn refuse_down(parent: &Link) -> Result<(), Error> {
    let name = &parent.name;
    if parent.up {
        return Ok(());
    }
    Err(Error::new(Code::LimitedConnectivity, format!("the parent interface {name} is down"))
        .with_details(format!("bring it up with: ip link set {} up", quote(name))))
}

fn check_kernel_features(
    kernel: &mut dyn Kernel,
    features: impl IntoIterator<Item = KernelFeature>,
) -> Result<(), Error> {
    let mut missing = Vec::new();
    for feature in features {
        if !kernel.has_feature(feature)? {
            missing.push(feature);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }

    let modules = missing.iter().map(|feature| feature.module()).join(" ");
    let advice = format!("run: modprobe -a {modules}; if a module is not found, boot a kernel that has it");
    Err(not_available(format!("the running kernel lacks {}", missing.iter().join(", "))).with_details(advice))
}

/// Checks that the kernel supports VLAN filtering on bridges.
///
/// The test needs no bridge: it lists the VLANs of the link index 0, which no link has. A kernel without VLAN filtering
/// refuses even this request with `EOPNOTSUPP`.
fn check_vlan_filtering(kernel: &mut dyn Kernel) -> Result<(), Error> {
    match kernel.vlans(Netns::Host, 0) {
        Err(error) if error.errno == EOPNOTSUPP => {
            Err(Error::new(Code::NotAvailable, format!("vlan, vlanTrunk: this kernel has no VLAN filtering: {error}"))
                .with_details(NO_VLAN_FILTERING))
        }
        other => other.map(drop).map_err(Error::from),
    }
}
