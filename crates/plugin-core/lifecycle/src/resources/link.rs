//! Creates, checks and repairs *shared* links: the host links that serve all containers of a network, such as a bridge,
//! a VXLAN device, or the veth pair that connects the host to one VLAN of a bridge (a VLAN gateway).
//!
//! The network driver describes the wanted state of each link in a [`LinkSpec`]. To recognise its own links later, cnm
//! marks each link that it creates in two ways. The link's alias has the network's name, and its link group
//! (`IFLA_GROUP`) is a number derived from that name. A link that another program has created, such as an
//! administrator's bridge, is called *foreign*.

use cni_protocol::{Code, Error};
use model::errno::{EEXIST, EOPNOTSUPP};
use model::{
    Change, KernelError, Link, LinkKind, LinkLifetime, LinkName, LinkSpec, Mac, Netns, OwnerTag, SharedResource,
    compare_link, is_network_alias, is_shared_group, network_alias, shared_group,
};

use super::link_errors::{self, other_network};
use crate::errors::{drift, missing};
use crate::session::Session;

/// Creates and configures a host link that a network's containers share, such as a bridge.
///
/// Bringing the link up is the last step. If the link exists but is down, a concurrent or killed process may have left
/// it half configured. This call then repeats the configuration, which is harmless.
pub(super) fn ensure(
    session: &mut Session<'_>,
    network: &str,
    lifetime: LinkLifetime,
    spec: &LinkSpec,
) -> Result<(), Error> {
    let link = match find(session, spec)? {
        Some(link) => link,
        None => create(session, network, spec)?,
    };
    check_usable(session, network, lifetime, spec, &link)?;

    if spec.promisc && !link.promisc {
        session.apply(Netns::Host, Change::Promisc(LinkName::Index(link.index), true))?;
    }
    if spec.nf_call_iptables && !link.nf_call_iptables {
        session.apply(Netns::Host, Change::NfCallIptables(LinkName::Index(link.index)))?;
    }
    if let Some(mac) = spec.mac.filter(|&mac| link.mac != Some(mac)) {
        change_mac(session, spec, &link, mac)?;
    }
    set_alias(session, network, &link)?;

    if !link.up {
        session.write_initial_sysctls(spec)?;
        if spec.up {
            session.apply(Netns::Host, Change::Up(LinkName::Index(link.index), true))?;
        }
    }
    Ok(())
}

/// Fails if one of the network's links exists and cannot be used. ADD checks all links before it changes any, so that a
/// refused configuration does not disturb running containers.
pub(super) fn check_existing(
    session: &mut Session<'_>,
    network: &str,
    lifetime: LinkLifetime,
    resources: &[SharedResource],
) -> Result<(), Error> {
    // Skip a network with a single link, to save a lookup: `ensure` checks that link before it changes anything.
    if resources.iter().filter_map(SharedResource::link).count() < 2 {
        return Ok(());
    }

    for spec in resources.iter().filter_map(SharedResource::link) {
        if let Some(link) = find(session, spec)? {
            check_usable(session, network, lifetime, spec, &link)?;
        }
    }
    Ok(())
}

/// Fails if [`ensure`] would fail because of a link that exists. Changes nothing.
pub(crate) fn check_available(
    session: &mut Session<'_>,
    network: &str,
    lifetime: LinkLifetime,
    spec: &LinkSpec,
) -> Result<(), Error> {
    match find(session, spec)? {
        Some(link) => check_usable(session, network, lifetime, spec, &link),
        None => link_errors::refuse_taken(session, spec),
    }
}

/// Fails if the network cannot use the existing `link`. There are two possible reasons:
///
/// - The link differs from `spec` in a setting that ADD does not correct.
/// - The link belongs to another network, and `lifetime` is [`LinkLifetime::UntilLastEndpoint`].
fn check_usable(
    session: &mut Session<'_>,
    network: &str,
    lifetime: LinkLifetime,
    spec: &LinkSpec,
    link: &Link,
) -> Result<(), Error> {
    refuse_sharing(network, lifetime, spec, link)?;

    // Leave `up`, `promisc`, `nf_call_iptables` and `mac` out of the comparison, because `ensure` can correct them on
    // an existing link.
    let fixed_settings = LinkSpec { up: false, promisc: false, nf_call_iptables: false, mac: None, ..spec.clone() };
    compare_link(link, &fixed_settings, parent_or_master_index(session, spec)?)
        .map_err(|difference| link_errors::unusable(link, spec, network, &difference))
}

/// Fails if `link` belongs to another network, and `lifetime` is [`LinkLifetime::UntilLastEndpoint`]. Such a link is
/// deleted when this network's last container leaves, which would cut off the other network.
fn refuse_sharing(network: &str, lifetime: LinkLifetime, spec: &LinkSpec, link: &Link) -> Result<(), Error> {
    if lifetime == LinkLifetime::UntilLastEndpoint
        && let Some(other) = other_network(link, network)
    {
        return Err(Error::config(format!("{:?} already exists but belongs to {other}", spec.name)).with_details(
            "two networks cannot share this device: give each network devices of its own, or remove \
             the other network first",
        ));
    }
    Ok(())
}

/// Changes the MAC address of a bridge. If the bridge is up, makes the kernel announce the new address, so that the
/// endpoints update their neighbour caches.
fn change_mac(session: &mut Session<'_>, spec: &LinkSpec, link: &Link, mac: Mac) -> Result<(), Error> {
    let mut notify_sysctls = Vec::new();
    for key in ["ipv4/conf/NAME/arp_notify", "ipv6/conf/NAME/ndisc_notify"] {
        let key = format!("net/{}", key.replace("NAME", &spec.name));
        if link.up && session.kernel.sysctl(Netns::Host, &key)?.as_deref() == Some("0") {
            notify_sysctls.push(key);
        }
    }

    // The kernel announces a new MAC address only if these sysctls are on, so turn them on during the change.
    set_notify_sysctls(session, &notify_sysctls, "1");
    let changed = session.apply(Netns::Host, Change::Mac(LinkName::Index(link.index), mac));
    set_notify_sysctls(session, &notify_sysctls, "0");
    Ok(changed?)
}

fn set_notify_sysctls(session: &mut Session<'_>, keys: &[String], value: &str) {
    for key in keys {
        // Ignore errors: these sysctls only make the kernel announce a bridge's new MAC address. Without the
        // announcement, the containers still learn the address by ARP or NDP after 40 seconds.
        let _ = session.kernel.set_sysctl(Netns::Host, key, value);
    }
}

/// Writes the network's name into the alias of a host link, such as a bridge. Does so only if the link has no alias
/// yet, and its link group (`IFLA_GROUP`) shows that cnm has created it for this network.
///
/// The alias needs its own netlink request, because the kernel ignores an alias in the request that creates a link.
pub(super) fn set_alias(session: &mut Session<'_>, network: &str, link: &Link) -> Result<(), Error> {
    if link.alias.is_empty() && link.group == shared_group(network) {
        session.apply(Netns::Host, Change::Alias(LinkName::Index(link.index), network_alias(network)))?;
    }
    Ok(())
}

/// Returns the index of the parent or bridge that `spec` names, or 0 if it names none or that link does not exist.
pub(crate) fn parent_or_master_index(session: &mut Session<'_>, spec: &LinkSpec) -> Result<u32, KernelError> {
    match spec.attached_to() {
        Some(name) => Ok(session.link(Netns::Host, name)?.map_or(0, |link| link.index)),
        None => Ok(0),
    }
}

/// Looks up the host link that `spec` describes, by its name. If no link has that name and `spec` describes a veth,
/// looks for the veth's peer by name, and returns the other end of that pair.
///
/// The second lookup finds a veth pair that the reference plugin `bridge` has created to connect the host to a VLAN of
/// the bridge. The end with the gateway address has a predictable name like `cni0.100`. But `spec` describes the other
/// end, the bridge port, to which the reference plugin gives a random name.
fn find(session: &mut Session<'_>, spec: &LinkSpec) -> Result<Option<Link>, KernelError> {
    if let Some(link) = session.link(Netns::Host, &spec.name)? {
        return Ok(Some(link));
    }

    let Some(peer) = &spec.peer else { return Ok(None) };

    let Some(peer @ Link { kind: LinkKind::Veth, parent_netns: None, .. }) = session.link(Netns::Host, &peer.name)?
    else {
        return Ok(None);
    };
    // For a veth, `parent` is the index of the other end.
    let Some(link) = session.kernel.link(Netns::Host, &LinkName::Index(peer.parent))? else { return Ok(None) };
    // In the kernel, this link has a different name than `spec.name`. Put it into the session's link cache under
    // `spec.name` anyway, because later lookups ask for that name.
    let link = Link { name: spec.name.clone(), ..link };
    session.add_known(Netns::Host, link.clone());
    Ok(Some(link))
}

/// Creates a shared link, or returns the one that another process has created meanwhile.
pub(super) fn create(session: &mut Session<'_>, network: &str, spec: &LinkSpec) -> Result<Link, Error> {
    let mac = match &spec.kind {
        // Do not give a VLAN device a random MAC address. Let it inherit its parent's address, which may be the only
        // address that the switch accepts.
        LinkKind::Vlan { .. } => spec.mac,
        _ => Some(spec.mac.unwrap_or_else(|| session.kernel.random_mac())),
    };
    let new = LinkSpec { up: false, mac, group: shared_group(network), ..spec.clone() };
    match session.kernel.create(&new) {
        Ok(_) => {}
        Err(error) if error.errno == EEXIST => {
            return match find(session, spec)? {
                Some(link) => Ok(link),
                None => Err(link_errors::name_or_id_taken(session, spec, network, error)),
            };
        }
        Err(error) if error.errno == EOPNOTSUPP => return Err(link_errors::not_supported(spec, error)),
        Err(error) => return Err(link_errors::refused_by_parent(session, spec, error)),
    }

    let link = session.kernel.link_named(Netns::Host, &spec.name)?;
    let link = link
        .ok_or_else(|| Error::new(Code::TryAgain, format!("another program has deleted {}; try again", spec.name)))?;
    session.add_created(Netns::Host, link.clone());
    Ok(link)
}

/// Repairs an existing shared link: attaches it to its bridge again and, if it is a VXLAN device, restores its MTU.
/// [`ensure`] restores the other settings. Does nothing if another program has created the link.
///
/// # Errors
/// If the link belongs to another network that cannot share it.
pub(super) fn repair(
    session: &mut Session<'_>,
    network: &str,
    lifetime: LinkLifetime,
    spec: &LinkSpec,
) -> Result<(), Error> {
    let Some(link) = find(session, spec)?.filter(is_created_by_cnm) else { return Ok(()) };
    refuse_sharing(network, lifetime, spec, &link)?;

    session.restore_master(&link, spec)?;
    // Restore the MTU only if the link is a VXLAN device. A bridge needs no such repair, because the kernel derives a
    // bridge's MTU from its ports.
    if let (LinkKind::Vxlan(_), Some(mtu)) = (&spec.kind, spec.mtu.filter(|mtu| link.mtu != *mtu)) {
        session.queue(Netns::Host, Change::Mtu(LinkName::Index(link.index), mtu));
    }
    session.flush()?;
    session.clear_cache();
    Ok(())
}

/// Whether cnm has created the link as a shared link of any network.
pub(crate) fn is_created_by_cnm(link: &Link) -> bool {
    // cnm sets the link group when it creates the link, but the alias only afterwards. So the alias is missing if ADD
    // was killed in between.
    is_network_alias(&link.alias) || (link.alias.is_empty() && is_shared_group(link.group))
}

/// Returns the names of the network's foreign links.
///
/// If a link exists, its own alias or link group shows whether cnm has created it. If a link is missing, it counts as
/// foreign if `veth_alias` lists it. `veth_alias` is the alias of a container's host-side veth, in which ADD stores
/// the names of the network's foreign links.
pub(crate) fn foreign_links(
    session: &mut Session<'_>,
    resources: &[SharedResource],
    veth_alias: &str,
) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for spec in resources.iter().filter_map(SharedResource::link) {
        let is_foreign = match find(session, spec)? {
            Some(link) => !is_created_by_cnm(&link),
            None => OwnerTag::foreign_links(veth_alias).any(|name| name == spec.name),
        };
        if is_foreign {
            names.push(spec.name.clone());
        }
    }
    Ok(names)
}

/// Fails if a link in `foreign` is missing or down.
///
/// cnm does not restore such a link: the program that owns it may have stopped it on purpose, or be about to create it
/// again.
pub(crate) fn require_foreign(
    session: &mut Session<'_>,
    resources: &[SharedResource],
    foreign: &[String],
) -> Result<(), Error> {
    for spec in resources.iter().filter_map(SharedResource::link) {
        let (state, action) = match find(session, spec)? {
            _ if !foreign.contains(&spec.name) => continue,
            None => ("is missing", "create it again"),
            Some(link) if spec.up && !link.up => ("is down", "bring it up"),
            Some(_) => continue,
        };
        return Err(drift(format!("{} {} on the host", spec.kind.name(), spec.name), state).with_details(format!(
            "cnm did not create this interface and does not restore it; you must {action} yourself"
        )));
    }
    Ok(())
}

pub(super) fn check(session: &mut Session<'_>, spec: &LinkSpec) -> Result<(), Error> {
    let object = || format!("{} {} on the host", spec.kind.name(), spec.name);
    let link = find(session, spec)?.ok_or_else(|| missing(object()))?;
    let attached_to = parent_or_master_index(session, spec)?;
    compare_link(&link, spec, attached_to).map_err(|difference| drift(object(), difference))
}

/// Checks an unmanaged link: a host link, such as a bridge or a VRF, that a network uses but the administrator must
/// have created.
///
/// The kind must be checked here, because the kernel would also attach a container's veth to the wrong kind of master,
/// such as a bond.
pub(crate) fn check_unmanaged(session: &mut Session<'_>, name: &str, kind: &str) -> Result<(), Error> {
    let error = match session.link(Netns::Host, name)? {
        Some(link) if link.kind.name() == kind => return Ok(()),
        Some(_) => drift(format!("the interface {name}"), format!("is not a {kind}")),
        None => missing(format!("the {kind} {name}")),
    };
    Err(error.with_details(format!("create a {kind}, or use an existing one; see: ip link show type {kind}")))
}
