//! Creates, checks and deletes an endpoint's link.
//!
//! There are three kinds: a veth pair with one end on the host ([`on_host`]), a link that is only in the sandbox
//! ([`in_sandbox`]), and a host link that is moved into the sandbox ([`moved`]).
//!
//! ADD writes the `AttachmentId` into the link's alias (`IFLA_IFALIAS`), so that later calls recognize the link.

pub(crate) mod in_sandbox;
pub(crate) mod moved;
pub(crate) mod on_host;

use cni_protocol::{Error, Interface};
use model::errno::{EEXIST, ENODEV, EXFULL};
use model::{
    ALL_LINKS, AttachmentId, Change, CreatedLink, EndpointLinks, HostLock, KernelError, KernelNames, Link, LinkKind,
    LinkLifetime, LinkName, LinkSpec, LockMode, LockableKernel, Netns, Network, OwnerTag, SearchResult,
};

use crate::errors::{after_cleanup, apply_all, drift};
use crate::network::delete_if_unused;
use crate::prev_result::previous_mac;
use crate::resources::{self, link_errors};
use crate::session::{CallState, Session};

/// Whether the link is an existing host link that ADD moves into the sandbox.
pub(crate) const fn is_moved(link: &LinkSpec) -> bool {
    matches!(link.kind, LinkKind::Moved { .. })
}

/// How many times ADD tries to create the endpoint's link. An attempt can fail because a concurrent GC has deleted the
/// bridge, which looks unused until it has a port.
const MAX_ATTEMPTS: usize = 3;

/// Creates the network's missing shared objects, such as the bridge, and then the container's `link`. Returns the index
/// of `link` if it is on the host.
///
/// A veth pair is created atomically: if one of its names is taken, neither end is created.
pub(crate) fn create(
    kernel: &mut dyn LockableKernel,
    state: &mut CallState,
    network: &Network,
    attachment: &AttachmentId,
    link: Option<&LinkSpec>,
) -> Result<Option<u32>, Error> {
    if let Some(LinkSpec { kind: LinkKind::Moved { from }, .. }) = link {
        return moved::move_into_sandbox(kernel, attachment, from).map(|()| None);
    }

    // Take the host lock, so that a concurrent DEL or GC does not delete a link that this ADD has just created. Only
    // two kinds of network need the lock:
    // - `UntilLastEndpoint`: DEL deletes the network's shared links, such as a VLAN parent, when no container uses
    //   them. Until this container's link exists, new shared links look unused.
    // - `InSandboxes`: the container's link is only in the container's namespace, as with macvlan. ADD first creates
    //   the link, and then sets its alias. Between these steps, the link looks as if a killed ADD had left it behind.
    let needs_lock = network.lifetime == LinkLifetime::UntilLastEndpoint
        || matches!(network.endpoint_links, EndpointLinks::InSandboxes { .. });
    if !needs_lock {
        return create_link(&mut Session::new(kernel, state), network, attachment, link);
    }

    let mut lock = HostLock::take(kernel, LockMode::Shared)?;
    let outcome = create_link(&mut Session::new(lock.kernel(), state), network, attachment, link);
    drop(lock);
    match network.lifetime {
        LinkLifetime::UntilGc => outcome,
        LinkLifetime::UntilLastEndpoint => {
            outcome.map_err(|cause| after_cleanup(cause, delete_if_unused(kernel, &attachment.network, network)))
        }
    }
}

/// Does the work of `create`, which has taken the host lock if the network needs it.
fn create_link(
    session: &mut Session<'_>,
    network: &Network,
    attachment: &AttachmentId,
    link: Option<&LinkSpec>,
) -> Result<Option<u32>, Error> {
    let mut attempts_left = MAX_ATTEMPTS;
    loop {
        resources::ensure_all(session, &attachment.network, network.lifetime, &network.resources)?;
        let Some(link) = link else { return Ok(None) };

        let mut spec = link.clone();
        // Choose no MAC address for a VLAN interface: it inherits its parent's address.
        if spec.mac.is_none() && !matches!(spec.kind, LinkKind::Vlan { .. }) {
            // Set a random MAC address explicitly: udev would replace an address that the kernel chose.
            spec.mac = Some(session.kernel.random_mac());
        }
        // Kernels before 6.15 refuse to create a link `eth0` in the container if the link's parent is on the host, and
        // the host also has an `eth0`. Provide a temporary name for that case: the link is then created under this
        // name, and renamed.
        if spec.requested_in() != spec.netns {
            spec.temporary_name = Some(attachment.temporary_link());
        }

        attempts_left -= 1;
        match session.kernel.create(&spec) {
            Ok(created) => {
                cache_created_link(session, &spec, created);
                return match spec.netns {
                    Netns::Host => Ok(Some(created.index)),
                    Netns::Sandbox => in_sandbox::set_alias(session, attachment, &spec, created.index).map(|()| None),
                };
            }
            Err(error) if error.errno == EEXIST => {
                if attempts_left == 0 || !on_host::free_name(session.kernel, &spec)? {
                    return Err(name_taken(session, attachment, &spec, error));
                }
            }
            Err(error) if error.errno == EXFULL => return Err(bridge_is_full(&spec)),
            // A concurrent call has deleted the bridge. Clear the link cache, so that the next try creates it again.
            Err(error) if error.errno == ENODEV && attempts_left > 0 => session.clear_cache(),
            Err(error) => return Err(link_errors::refused_by_parent(session, &spec, error)),
        }
    }
}

/// Deletes the `link` that [`create`] has just created, and nothing else. `index` is the result of `create`.
pub(crate) fn delete_new(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    link: Option<&LinkSpec>,
    index: Option<u32>,
) -> Result<(), Error> {
    let Some(spec) = link else { return Ok(()) };
    if is_moved(spec) {
        return moved::give_back(kernel, attachment);
    }
    let name = index.map_or_else(|| LinkName::Name(spec.name.clone()), LinkName::Index);
    apply_all(kernel, spec.netns, &[Change::DeleteLink(name)], &[ENODEV])
}

fn cache_created_link(session: &mut Session<'_>, spec: &LinkSpec, created: CreatedLink) {
    let CreatedLink { index, peer_index, .. } = created;
    let Some(peer) = &spec.peer else {
        // Use the MAC address and MTU that the kernel reports: a passthru macvlan gets its parent's MAC address.
        let CreatedLink { mac, mtu, .. } = created;
        return session.add_created(spec.netns, Link { index, name: spec.name.clone(), mac, mtu, ..Link::default() });
    };

    // If no MTU is configured, cache the MTU 0, which means "unknown". ADD fills in the real MTU later
    // (`Session::set_unknown_mtu`).
    let mtu = spec.mtu.unwrap_or_default();
    session.add_created(spec.netns, Link { index, name: spec.name.clone(), mac: spec.mac, mtu, ..Link::default() });
    let link = Link { index: peer_index, name: peer.name.clone(), mac: peer.mac, mtu, ..Link::default() };
    session.add_created(peer.netns, link);
}

/// Checks that the container's `link` has the MAC address that ADD has reported. `interface` is the link's entry in
/// `prevResult`, and `object` names the link in the error message.
fn check_mac(object: &str, link: &Link, interface: Option<&Interface>) -> Result<(), Error> {
    match (previous_mac(interface), link.mac) {
        (Some(expected), Some(actual)) if expected != actual => {
            Err(drift(object, format!("has MAC {actual}, not {expected}")))
        }
        _ => Ok(()),
    }
}

/// Returns the error for a link whose bridge has no free port.
pub(crate) fn bridge_is_full(spec: &LinkSpec) -> Error {
    let bridge = spec.master.as_deref().unwrap_or_default();
    Error::internal(format!("bridge {bridge} is full: a Linux bridge has at most 1,023 ports"))
        .with_details("attach further containers to a network on another bridge")
}

/// Returns the error for a VLAN ID that another interface on the same parent has, on the host or in a sandbox.
fn vlan_taken(session: &mut Session<'_>, spec: &LinkSpec, error: KernelError) -> Error {
    let Some(parent) = &spec.parent else { return Error::from(error) };
    let index = session.link(parent.netns, &parent.name).ok().flatten().map_or(0, |link| link.index);
    let has_vlan = |link: &Link| link.kind == spec.kind && link.parent == index && link.parent_netns.is_none();

    let links = session.kernel.links(parent.netns, ALL_LINKS).unwrap_or_default();
    let local_vlan = links.into_iter().find(has_vlan);
    let in_other_netns = session.kernel.find_in_other_netns(Some(spec.kind.name()), &mut |other| has_vlan(&other.link));
    let existing_vlan = match (local_vlan, in_other_netns) {
        (Some(link), _) => link.name,
        // If cnm has created the interface, its alias contains the container's id, so show the alias.
        (None, Ok(SearchResult::Found(other))) if !other.link.alias.is_empty() => other.link.alias,
        _ => "an interface in another network namespace".into(),
    };

    let msg = format!(
        "failed to create vlan: {} has an interface for this VLAN already ({})",
        parent.name,
        existing_vlan.escape_debug()
    );
    Error::internal(format!("{msg}: {error}")).with_details(
        "the vlan plugin can connect only one container per VLAN on a host; to connect more, use macvlan with \
         the VLAN interface as master",
    )
}

/// Turns EEXIST from creating an endpoint's link into an error that says which name or VLAN ID is taken.
fn name_taken(session: &mut Session<'_>, attachment: &AttachmentId, spec: &LinkSpec, error: KernelError) -> Error {
    let advice = format!("the container has an interface {} already; choose another CNI_IFNAME", attachment.ifname);
    match session.kernel.link_named(spec.netns, &spec.name) {
        Ok(Some(link)) if spec.netns == Netns::Sandbox && OwnerTag::read(&link.alias) != Some(attachment.tag()) => {
            Error::internal(format!("failed to create {} {:?}: file exists", spec.kind.name(), spec.name))
                .with_details(advice)
        }
        Ok(Some(_)) => Error::internal(format!(
            "container {} is already attached to network {} as {}: {error}",
            attachment.container, attachment.network, attachment.ifname
        ))
        .with_details("disconnect the container from this network first (call DEL)"),
        Ok(None) if matches!(spec.kind, LinkKind::Vlan { .. }) => vlan_taken(session, spec, error),
        // The name `spec.name` is free, so the conflict is at the other end of the veth pair, in the container.
        Ok(None) => Error::internal(format!(
            "container veth name ({:?}) peer provided ({:?}) already exists",
            attachment.ifname, spec.name
        ))
        .with_details(advice),
        Err(_) => Error::from(error),
    }
}
