//! Builds the errors for a link that cannot be created, and for an existing link that cannot be used. The errors name
//! the cause, and tell the user what to do.
//!
//! The parameter `spec` describes the link that the network needs.
//!
//! The word "master" has two meanings in this file:
//!
//! - In error messages, `master` is the configuration key that names the parent interface of a macvlan or ipvlan.
//! - The field `Link::master` has the kernel's meaning: the bridge, bond or VRF that a link is in.

use cni_protocol::{Code, Error};
use model::errno::{EBUSY, EINVAL};
use model::{
    ALL_LINKS, KernelError, Link, LinkInOtherNetns, LinkKind, LinkName, LinkSpec, MacvlanMode, Netns, OwnerTag, Parent,
    SearchResult, Vxlan, is_network_alias, is_shared_group, network_alias, quote, shared_group,
};

use crate::errors::NO_VLAN_FILTERING;
use crate::session::Session;

/// Returns the error for the case that a link with the wanted name already exists, but its settings do not match
/// `spec`. `difference` describes the mismatch, and completes the message "NAME already exists but …".
pub(super) fn unusable(link: &Link, spec: &LinkSpec, network: &str, difference: &str) -> Error {
    // The link group shows whether cnm has created the link for this network.
    let advice = if link.group == shared_group(network) {
        format!(
            "to use the new configuration, stop the network's containers, and remove the link with: ip link del {}; cnm \
             creates it again when the next container starts",
            quote(&spec.name)
        )
    } else if !link.is_a(&spec.kind) {
        format!("this network needs a {} of this name: rename or remove the existing interface", spec.kind.name())
    } else {
        String::new()
    };
    Error::config(format!("{:?} already exists but {difference}", spec.name)).with_details(advice)
}

/// Explains why creating a link has failed with `EEXIST`, although the link's name is free. Usually another link
/// already has the same VNI or VLAN ID. For a veth pair, the name of the other end may be taken.
pub(super) fn name_or_id_taken(session: &mut Session<'_>, spec: &LinkSpec, network: &str, error: KernelError) -> Error {
    if let Err(taken) = refuse_taken(session, spec) {
        return taken;
    }
    match (&spec.kind, &spec.parent) {
        (LinkKind::Vlan { id }, Some(Parent { name: parent, .. })) => Error::from(error).with_details(format!(
            "the interface for VLAN {id} of {parent} is in another network namespace, or was deleted just now; try \
             again, and if the error persists, set the key `master` to another interface"
        )),
        (LinkKind::Vxlan(vxlan), _) => vni_taken(session, vxlan, network, error),
        _ => Error::new(Code::TryAgain, format!("link {} was created and deleted meanwhile; try again", spec.name)),
    }
}

/// Checks that no link on the host already has the VLAN ID or the veth peer name that `spec` asks for. A VLAN ID
/// conflicts only on the same parent interface.
pub(crate) fn refuse_taken(session: &mut Session<'_>, spec: &LinkSpec) -> Result<(), Error> {
    if let Some(peer) = &spec.peer
        && matches!(session.link(Netns::Host, &peer.name), Ok(Some(_)))
    {
        return Err(Error::config(format!("{:?} already exists but is not an end of a veth pair", peer.name))
            .with_details(
                "this network needs that name for its own veth pair: rename or remove the existing interface",
            ));
    }

    let (LinkKind::Vlan { id }, Some(Parent { name: parent, .. })) = (&spec.kind, &spec.parent) else { return Ok(()) };
    let parent_index = session.link(Netns::Host, parent).ok().flatten().map_or(0, |link| link.index);
    let has_id = |link: &Link| link.kind == spec.kind && link.parent == parent_index && link.parent_netns.is_none();
    match session.kernel.links(Netns::Host, ALL_LINKS).ok().and_then(|links| links.into_iter().find(has_id)) {
        Some(link) => {
            Err(Error::config(format!("master: VLAN {id} of {parent} already exists as the interface {}", link.name))
                .with_details(format!("set the key `master` to {}", link.name)))
        }
        None => Ok(()),
    }
}

/// Returns the error for a VNI that another VXLAN device has.
fn vni_taken(session: &mut Session<'_>, wanted: &Vxlan, network: &str, error: KernelError) -> Error {
    let has_vni = |link: &&Link| match &link.kind {
        LinkKind::Vxlan(vxlan) => vxlan.vni == wanted.vni && vxlan.port == wanted.port,
        _ => false,
    };
    let links = session.kernel.links(Netns::Host, ALL_LINKS).unwrap_or_default();
    let Some(device) = links.iter().find(has_vni) else { return Error::from(error) };
    let of_network = other_network(device, network).map(|other| format!(" of {other}")).unwrap_or_default();
    let Vxlan { vni, port, .. } = wanted;
    Error::config(format!("vni: VNI {vni} on UDP port {port} is taken by the device {}{of_network}", device.name))
        .with_details("give each network a VNI of its own, or remove that device")
}

/// Returns the error for a link kind or link feature that the kernel lacks.
pub(super) fn not_supported(spec: &LinkSpec, error: KernelError) -> Error {
    let (what, advice) = match &spec.kind {
        LinkKind::Bridge { vlan_filtering: true } => {
            ("vlan, vlanTrunk: this kernel has no VLAN filtering".to_owned(), NO_VLAN_FILTERING)
        }
        LinkKind::Vlan { .. } => (
            format!("master: {} does not exist, and this kernel cannot create VLAN interfaces", spec.name),
            "the kernel needs CONFIG_VLAN_8021Q: load the module 8021q, boot another kernel, or set the key `master` \
             to an interface that exists",
        ),
        LinkKind::Dummy => (
            "internal: this kernel has no dummy interfaces".to_owned(),
            "a network with the key `internal` uses a dummy interface as parent, which needs CONFIG_DUMMY: load the \
             module dummy, boot another kernel, or set the key `master`",
        ),
        _ => return Error::from(error),
    };
    Error::new(Code::UnsupportedField, format!("{what}: {error}")).with_details(advice)
}

/// Converts the kernel's `error` from creating a link. If the link is a macvlan or ipvlan and the kernel has refused
/// its parent interface, the result explains why.
pub(crate) fn refused_by_parent(session: &mut Session<'_>, spec: &LinkSpec, error: KernelError) -> Error {
    let (LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. }, Some(parent)) = (&spec.kind, &spec.parent) else {
        return Error::from(error);
    };
    match error.errno {
        EBUSY => with_cause(parent_in_use(&spec.kind, &parent.name), &error),
        EINVAL => {
            let sibling = find_sibling(session, &spec.kind, parent);
            match sibling.and_then(|sibling| passthru_conflict(&spec.kind, parent, &sibling)) {
                Some(Error { code, msg, details }) => Error { code, msg, details: format!("{details}: {error}") },
                None => unsuitable_parent(session, spec, parent, &error),
            }
        }
        _ => Error::from(error),
    }
}

/// Returns the error that creating a link of `kind` would cause because `parent` is already used in an incompatible
/// way, or `None` if there is no such conflict.
pub(crate) fn find_conflict(session: &mut Session<'_>, kind: &LinkKind, parent: &Parent) -> Option<Error> {
    let link = session.link(parent.netns, &parent.name).ok()??;
    if link.master != 0 {
        let master = session.kernel.link(parent.netns, &LinkName::Index(link.master)).ok()??;
        // A port of a bridge, bond or similar device cannot be the parent of a macvlan or ipvlan. A VRF's port can.
        if ["bridge", "bond", "team", "openvswitch"].contains(&master.kind.name()) {
            return Some(parent_in_use(kind, &parent.name));
        }
    }
    let sibling = find_sibling(session, kind, parent)?;
    if sibling.is_a(kind) { passthru_conflict(kind, parent, &sibling) } else { Some(parent_in_use(kind, &parent.name)) }
}

/// Returns the error for an interface that cannot be the parent of a new macvlan or ipvlan, because it has a
/// conflicting use. Either the interface is a port of a bridge or a similar device, or it would become the parent of
/// both macvlans and ipvlans, which the kernel does not allow.
fn parent_in_use(kind: &LinkKind, parent: &str) -> Error {
    let kind = kind.name();
    let other_kind = if kind == "macvlan" { "an ipvlan" } else { "a macvlan" };
    Error::internal(format!("failed to create {kind}: {parent} has another use that conflicts with this network"))
        .with_details(format!(
            "{parent} is a port of a bridge or bond, or is already the parent of {other_kind}; set the key \
             `master` to that bridge or bond, or to another interface; see: ip -d link show {}",
            quote(parent)
        ))
}

/// Returns an error if the new macvlan (`wanted`) or an existing macvlan on the same parent (`sibling`) is in mode
/// passthru. A macvlan in that mode must be the only macvlan on its parent.
fn passthru_conflict(wanted: &LinkKind, parent: &Parent, sibling: &Link) -> Option<Error> {
    let (LinkKind::Macvlan { mode: wanted, .. }, LinkKind::Macvlan { mode, .. }) = (wanted, &sibling.kind) else {
        return None;
    };
    if *wanted != MacvlanMode::Passthru && *mode != MacvlanMode::Passthru {
        return None;
    }
    // If cnm has created `sibling`, its alias ends with `[ADDRESSES] net: NAME, if: NAME, id: ID`. The error quotes the
    // part after the addresses, which identifies the container. That part is escaped, because a container can set its
    // link's alias to any string.
    let names = OwnerTag::read(&sibling.alias).and_then(|_| sibling.alias.split_once("] "));
    let who = match names {
        Some((_, names)) => format!("another container ({})", names.escape_debug()),
        None => format!("the macvlan {}", sibling.name.escape_debug()),
    };
    Some(Error::config(format!("mode passthru: {} is already in use by {who}", parent.name)).with_details(
        "a macvlan in mode passthru must be the only one on its parent; disconnect the other container or \
         delete the other macvlan, or use another mode for both",
    ))
}

/// Finds an existing macvlan or ipvlan, in any namespace, that would share its parent with a new link of `kind`.
///
/// A parent can have macvlans or ipvlans, but not both. So one match is enough to tell which kind the parent has.
fn find_sibling(session: &mut Session<'_>, kind: &LinkKind, parent: &Parent) -> Option<Link> {
    let is_macvlan_or_ipvlan = |link: &Link| matches!(link.kind, LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. });
    // If `parent` is itself a macvlan, the kernel attaches a new macvlan to `parent`'s own parent instead. The same
    // holds for an ipvlan on an ipvlan.
    let real_parent = session.link(parent.netns, &parent.name).ok()??.parent_for(kind);
    let is_on_parent = |link: &Link| is_macvlan_or_ipvlan(link) && link.parent == real_parent;
    let local_links = session.kernel.links(parent.netns, ALL_LINKS).ok()?;
    if let Some(link) = local_links.into_iter().find(|link| is_on_parent(link) && link.parent_netns.is_none()) {
        return Some(link);
    }
    if parent.netns == Netns::Sandbox {
        return None;
    }
    // Search the other namespaces, too, because a container's macvlan or ipvlan can have its parent on the host.
    // `find_in_other_netns` reports such a link with `parent_netns: None`.
    let wanted = &mut |other: &LinkInOtherNetns| other.link.parent_netns.is_none() && is_on_parent(&other.link);
    // The argument `None` selects links of every kind, because both macvlans and ipvlans count.
    match session.kernel.find_in_other_netns(None, wanted) {
        Ok(SearchResult::Found(other)) => Some(other.link),
        _ => None,
    }
}

/// Returns the error for a parent whose MTU is too small, or that is not an Ethernet interface.
fn unsuitable_parent(session: &mut Session<'_>, spec: &LinkSpec, parent: &Parent, error: &KernelError) -> Error {
    let mtu = session.link(parent.netns, &parent.name).ok().flatten().map_or(u32::MAX, |link| link.mtu);
    check_mtu(spec.mtu, mtu).err().unwrap_or_else(|| with_cause(not_ethernet(&spec.kind, &parent.name), error))
}

/// Appends the kernel's error to the message of `explanation`.
fn with_cause(explanation: Error, cause: &KernelError) -> Error {
    Error { msg: format!("{}: {cause}", explanation.msg), ..explanation }
}

pub(crate) fn not_ethernet(kind: &LinkKind, parent: &str) -> Error {
    let kind = kind.name();
    Error::internal(format!("failed to create {kind}: the kernel does not take {parent} as master (parent interface)"))
        .with_details(
            "the master must be an Ethernet interface (not lo, a tunnel, WireGuard or ppp); set `master` to \
             one from: ip -d link show",
        )
}

/// Fails if the MTU `wanted` is larger than the parent's MTU.
pub(crate) fn check_mtu(wanted: Option<u32>, parent: u32) -> Result<(), Error> {
    match wanted.filter(|&mtu| mtu > parent) {
        Some(mtu) => Err(Error::config(format!("invalid MTU {mtu}, must be [0, master MTU({parent})]"))
            .with_details("lower mtu in the network configuration, leave it out, or raise the MTU of the master")),
        None => Ok(()),
    }
}

/// Checks whether cnm has created `link` for a network other than `network`. If so, returns words for an error message,
/// such as "another network".
pub(super) fn other_network(link: &Link, network: &str) -> Option<String> {
    // cnm marks a network's link, such as its bridge, in two steps: it sets the link group when it creates the link,
    // and the alias afterwards. If ADD was killed in between, the alias is empty, and only the group shows that the
    // link belongs to another network.
    if link.alias.is_empty() && is_shared_group(link.group) && link.group != shared_group(network) {
        return Some("another network".into());
    }
    let other = is_network_alias(&link.alias) && link.alias != network_alias(network);
    other.then(|| format!("another network (the link's alias is {:?})", link.alias))
}
