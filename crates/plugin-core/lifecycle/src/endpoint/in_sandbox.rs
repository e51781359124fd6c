//! Labels, checks and deletes endpoints that consist of a single link in the sandbox, such as a macvlan. Unlike a veth
//! pair, such an endpoint has no link on the host, although the host can have routes to it.
//!
//! DEL and GC must find the link even if they do not get the sandbox's path. So they search all namespaces that have an
//! id (nsid) on the host, and recognise the link by two labels:
//!
//! - The link group (`IFLA_GROUP`) identifies the network. It is set when the link is created.
//! - The link's alias (`IFLA_IFALIAS`) identifies the endpoint by its tag. ADD sets the alias after it has created the
//!   link, so an ADD that is killed can leave a link without an alias.

use std::collections::HashSet;

use cni_protocol::{Error, Interface};
use model::errno::{ENODEV, ESRCH};
use model::{
    ALL_LINKS, AttachmentId, Change, HostLock, Kernel, KernelNames, Link, LinkInOtherNetns, LinkLifetime, LinkName,
    LinkSpec, LockMode, LockableKernel, Netns, Network, OwnerTag, Route, compare_link, is_route_metric, network_group,
};

use super::check_mac;
use crate::Scope;
use crate::errors::{Failures, after_cleanup, apply_all, drift, missing};
use crate::network::delete_if_unused;
use crate::session::Session;

/// Sets the alias of a new link, to show that the link belongs to `attachment`. Deletes the link if that
/// fails.
pub(super) fn set_alias(
    session: &mut Session<'_>,
    attachment: &AttachmentId,
    spec: &LinkSpec,
    index: u32,
) -> Result<(), Error> {
    let set = session.apply(Netns::Sandbox, Change::Alias(LinkName::Index(index), attachment.alias(&[])));
    set.map_err(|cause| after_cleanup(cause.into(), delete_in_sandbox(session.kernel, attachment, spec).map(drop)))
}

/// Deletes an endpoint's link from the container, and the host's routes to the endpoint. After the network's last
/// endpoint, also deletes what cnm has created on the host for the whole network, such as a VLAN parent interface.
pub(crate) fn delete(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    spec: &LinkSpec,
    network: &Network,
    failures: &mut Failures,
) {
    match delete_in_sandbox(kernel, attachment, spec) {
        Ok(true) => {}
        Ok(false) => failures.add(delete_in_other_netns(kernel, attachment, spec)),
        Err(error) => failures.add(Err(error)),
    }
    // Recognise the host's routes to this endpoint by their metric, a hash of the container id and interface name.
    let metric = attachment.route_metric();
    failures.add(delete_routes(kernel, network, &|route_metric| route_metric == metric));
    if failures.or_default(may_have_links(kernel, network)) {
        failures.add(delete_if_unused(kernel, &attachment.network, network));
    }
}

/// Whether the host may have links that cnm has created for the network, such as a VLAN parent interface.
///
/// The result is true in two cases:
///
/// - The current configuration makes ADD create such links. `network.lifetime` is then `UntilLastEndpoint`.
/// - One of `network.optional_links` exists. For example, the option `hostAccess` was on during ADD, which created a
///   macvlan for the host, but the option has been switched off since.
fn may_have_links(kernel: &mut dyn Kernel, network: &Network) -> Result<bool, Error> {
    if network.lifetime == LinkLifetime::UntilLastEndpoint {
        return Ok(true);
    }
    for name in &network.optional_links {
        if kernel.link_named(Netns::Host, name)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the endpoint's link in the sandbox, and returns whether the link existed. Searches by name first and then by
/// alias, because the container may have renamed the link.
fn delete_in_sandbox(kernel: &mut dyn Kernel, attachment: &AttachmentId, spec: &LinkSpec) -> Result<bool, Error> {
    if !kernel.has_sandbox() {
        return Ok(false);
    }
    let tag = attachment.tag();
    let mut links = Vec::new();
    // A killed ADD may have left the link under the temporary name that it had at creation.
    for name in [spec.name.clone(), attachment.temporary_link()] {
        links.extend(kernel.link(Netns::Sandbox, &LinkName::Name(name))?);
    }
    // Accept a link without cnm's alias, too: it comes from a reference plugin, or from an ADD that was killed.
    links.retain(|link| link.is_a(&spec.kind) && OwnerTag::read(&link.alias).is_none_or(|other| other == tag));
    if links.is_empty() {
        links = kernel.links(Netns::Sandbox, ALL_LINKS)?;
        links.retain(|link| link.is_a(&spec.kind) && OwnerTag::read(&link.alias).is_some_and(|other| other == tag));
    }
    let changes: Vec<Change> = links.iter().map(|link| Change::DeleteLink(LinkName::Index(link.index))).collect();
    apply_all(kernel, Netns::Sandbox, &changes, &[ENODEV])?;
    Ok(!links.is_empty())
}

/// Searches the network namespaces other than the host's for the endpoint's link, and deletes it. This is needed if DEL
/// has no path to the sandbox, or if the container has moved the link to another namespace.
///
/// Also deletes each link that is in the network's link group but has no alias, because a killed ADD has left it
/// behind. The link of a running ADD is safe: that ADD holds the host lock until it has set the alias, and this
/// function waits for the lock.
fn delete_in_other_netns(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    spec: &LinkSpec,
) -> Result<(), Error> {
    let tag = attachment.tag();
    let group = network_group(&attachment.network);
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    delete_selected_in_other_netns(lock.kernel(), spec.kind.name(), &|link| match OwnerTag::read(&link.alias) {
        Some(other) => other == tag,
        None => link.group == group,
    })
}

/// Deletes the links of `kind` for which `is_garbage` is true, in the network namespaces other than the host's.
fn delete_selected_in_other_netns(
    kernel: &mut dyn Kernel,
    kind: &str,
    is_garbage: &dyn Fn(&Link) -> bool,
) -> Result<(), Error> {
    let mut changes = Vec::new();
    // `visit` always returns false, because true would end the search at the first link.
    let mut visit = |other: &LinkInOtherNetns| {
        if is_garbage(&other.link) {
            changes.push(Change::DeleteInOtherNetns(other.netns_id, other.link.index));
        }
        false
    };
    kernel.find_in_other_netns(Some(kind), &mut visit)?;
    apply_all(kernel, Netns::Host, &changes, &[ENODEV])
}

/// Deletes the host's routes to endpoints. `is_garbage` selects them by their metric, which identifies the endpoint.
///
/// The routes go through `access_link`, the host's own macvlan in a network with `hostAccess`.
fn delete_routes(kernel: &mut dyn Kernel, network: &Network, is_garbage: &dyn Fn(u32) -> bool) -> Result<(), Error> {
    let Some(name) = &network.access_link else { return Ok(()) };
    let Some(link) = kernel.link_named(Netns::Host, name)? else { return Ok(()) };
    let routes = match kernel.routes(Netns::Host, link.index) {
        // Ignore ENODEV: a concurrent DEL of the last endpoint has just deleted the link, and with it the routes.
        Err(error) if error.errno == ENODEV => return Ok(()),
        other => other?,
    };
    let is_selected = |route: &Route| is_route_metric(route.priority) && is_garbage(route.priority);
    let changes: Vec<Change> = routes.into_iter().filter(is_selected).map(Change::DeleteRoute).collect();
    apply_all(kernel, Netns::Host, &changes, &[ESRCH])
}

/// Implements GC for one network: deletes every endpoint that is not listed in `valid`, and the host's routes to it. If
/// no endpoint remains, also deletes the network's links on the host.
///
/// `kind` is the type of the endpoints' links, such as `macvlan`.
pub(crate) fn remove_invalid(
    kernel: &mut dyn LockableKernel,
    network_name: &str,
    kind: &str,
    network: &Network,
    valid: &[AttachmentId],
) -> Result<(), Error> {
    let group = network_group(network_name);
    let tags: HashSet<OwnerTag> = valid.iter().map(AttachmentId::tag).collect();
    let metrics: HashSet<u32> = valid.iter().map(AttachmentId::route_metric).collect();
    let mut failures = Failures::default();
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    failures.add(delete_selected_in_other_netns(lock.kernel(), kind, &|link| {
        link.group == group && OwnerTag::read(&link.alias).is_none_or(|tag| !tags.contains(&tag))
    }));
    drop(lock);
    failures.add(delete_routes(kernel, network, &|metric| !metrics.contains(&metric)));
    failures.add(delete_if_unused(kernel, network_name, network));
    failures.into_result()
}

/// Checks that the container's link matches `spec`, and still has the MAC address from `interface`, which is the link's
/// entry in `prevResult`.
///
/// Fails if the link's alias (`IFLA_IFALIAS`) names an endpoint other than `attachment`. A link without an alias is
/// accepted, because the reference plugins set none.
pub(crate) fn check(
    session: &mut Session<'_>,
    attachment: &AttachmentId,
    spec: &LinkSpec,
    interface: Option<&Interface>,
    scope: Scope,
) -> Result<(), Error> {
    let object = format!("{} {} in the sandbox", spec.kind.name(), spec.name);
    // Check that the link exists even if CHECK is limited to the host (`Scope::Host`): deleting the parent interface on
    // the host also deletes this link in the sandbox.
    let link = find_described(session, spec)?;
    if scope == Scope::Host {
        return Ok(());
    }

    let parent = match spec.attached_to() {
        Some(name) => session.link(spec.requested_in(), name)?,
        None => None,
    };
    let parent = parent.map_or(0, |parent| parent.parent_for(&spec.kind));
    // Ignore the MAC address in `spec`: in mode passthru, a macvlan has its parent's address instead.
    compare_link(&link, &LinkSpec { mac: None, ..spec.clone() }, parent).map_err(|what| drift(&object, what))?;
    if spec.requested_in() != spec.netns && link.parent_netns.is_none() {
        return Err(drift(object, "does not have a parent interface on the host"));
    }
    if OwnerTag::read(&link.alias).is_some_and(|tag| tag != attachment.tag()) {
        return Err(drift(object, format!("belongs to another container or network: its alias is {:?}", link.alias)));
    }
    check_mac(&object, &link, interface)
}

pub(crate) fn find_described(session: &mut Session<'_>, spec: &LinkSpec) -> Result<Link, Error> {
    let link = session.link(Netns::Sandbox, &spec.name)?;
    link.ok_or_else(|| missing(format!("{} {} in the sandbox", spec.kind.name(), spec.name)))
}
