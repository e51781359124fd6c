//! Finds, checks, repairs and deletes endpoints that are veth pairs, with one end on the host and the other in the
//! sandbox.
//!
//! Most functions share these parameters:
//!
//! - `spec` describes the host-side veth as ADD would create it.
//! - `previous` is prevResult, the result of the endpoint's ADD.
//!
//! cnm recognises a host-side veth by its name (`spec.name`) and by a tag in its alias. Both are derived from
//! `attachment` by hashing. A container may also have been connected by the CNI reference plugins, before cnm replaced
//! them. Its host-side veth then has a random name.
//!
//! The last DEL of a network also deletes what the endpoints share, such as the network's firewall rules. To make the
//! endpoints easy to count, ADD puts all host-side veths of a network into one link group (`IFLA_GROUP`), whose number
//! is `network_group(network)`. Before DEL counts them, it moves its own veth to the group `leaving_group(network)`.

use std::collections::HashSet;

use cni_protocol::{AddResult, Error, Interface};
use model::errno::ENODEV;
use model::{
    AttachmentId, Change, Intent, Kernel, KernelNames, Link, LinkKind, LinkName, LinkSpec, LockableKernel, Netns,
    Network, OwnerTag, PluginRules, compare_link, leaving_group, network_group,
};

use super::check_mac;
use crate::Scope;
use crate::deletion::{delete_links, delete_links_of_network};
use crate::errors::{Failures, drift, missing};
use crate::network::delete_if_unused;
use crate::resources::bridge;
use crate::resources::link::parent_or_master_index;
use crate::session::Session;
use crate::veth::{find_host_end, has_dead_peer};

/// Deletes an endpoint, in these steps:
///
/// 1. Move the host-side veth out of the network's link group (`IFLA_GROUP`). Step 3 looks for remaining endpoints in
///    that group, and must not find this one.
/// 2. Disable the veth's bridge port, so that no packet passes unfiltered during the next steps.
/// 3. Delete the endpoint's firewall rules. If this is the network's last endpoint, also delete what its endpoints have
///    shared, such as the network's firewall rules.
/// 4. Delete the veth.
///
/// `link` is the host-side veth, if it still exists. `known_intents` lists the firewall rules that ADD has requested,
/// if the caller can reconstruct them.
pub(crate) fn delete(
    kernel: &mut dyn LockableKernel,
    attachment: &AttachmentId,
    network: &Network,
    link: Option<&Link>,
    known_intents: Option<&[Intent]>,
    failures: &mut Failures,
) {
    if let Some(link) = link {
        let index = || LinkName::Index(link.index);
        let leave = Change::Group(index(), leaving_group(&attachment.network));
        let mut changes = vec![leave, Change::DisablePort(index())];
        if link.master != 0 {
            // Deleting a port waits for the kernel worker that frees the port's multicast groups. By then, that worker
            // would be queued after the scan of the conntrack table which masquerading starts when a link goes down.
            changes.push(Change::FlushMdb(index(), link.master));
        }
        let mut replies = kernel.apply(Netns::Host, &changes);
        // Only the first result matters, because the link is deleted anyway. Disabling the port fails if the link has
        // left the bridge, or if a daemon controls the spanning tree.
        replies.truncate(1);
        failures.add_ignoring(&[ENODEV], replies);
    }
    failures.add(kernel.firewall().remove(PluginRules::Driver, attachment, known_intents));
    // Some networks keep their links and rules after the last endpoint is deleted. For example, an overlay with a
    // routing mesh (the option `ingress`) still forwards connections to the containers on other hosts.
    if !network.outlives_endpoints {
        failures.add(delete_if_unused(kernel, &attachment.network, network));
    }
    if let Some(link) = link {
        failures.add(delete_links(kernel, &[link]));
    }
}

/// Deletes the veth that has the name of `spec`, if its peer's network namespace has ended. Returns whether the name
/// is free.
///
/// The kernel deletes the links of such a namespace in the background, so a container can return before its old veth is
/// gone.
pub(super) fn free_name(kernel: &mut dyn Kernel, spec: &LinkSpec) -> Result<bool, Error> {
    if spec.netns != Netns::Host {
        return Ok(false);
    }
    // The kernel may have deleted the veth since it has refused the name.
    let Some(link) = kernel.link_named(Netns::Host, &spec.name)? else { return Ok(true) };
    if link.group != spec.group || !has_dead_peer(kernel, &link)? {
        return Ok(false);
    }
    delete_links(kernel, &[&link])?;
    Ok(true)
}

/// Finds the host's end of the endpoint's veth pair.
///
/// A veth of the reference plugins is found by its name in prevResult (`previous`), or as the peer of the container's
/// interface.
pub(crate) fn find(
    kernel: &mut dyn Kernel,
    attachment: &AttachmentId,
    spec: &LinkSpec,
    previous: Option<&AddResult>,
) -> Result<Option<Link>, Error> {
    if let Some(link) = kernel.link_named(Netns::Host, &spec.name)? {
        return Ok(Some(link));
    }
    let mut on_host = previous.into_iter().flat_map(AddResult::host_interfaces);
    for listed in on_host.clone().filter(|link| is_reference_name(&link.name)) {
        // Look for a veth of the reference plugins that `cnm upgrade` has taken over. Such a veth keeps its random
        // name, but its alias has the tag that identifies this endpoint. If DEL missed the veth, the network would
        // still count as in use.
        //
        // Try the name from prevResult before looking into the container's namespace, which may already be deleted.
        let link = kernel.link_named(Netns::Host, &listed.name)?;
        if let Some(link) = link.filter(|link| OwnerTag::read(&link.alias) == Some(attachment.tag())) {
            return Ok(Some(link));
        }
    }
    if spec.kind != LinkKind::Veth {
        return Ok(None);
    }
    let Some(host_veth) = find_host_end(kernel, &attachment.ifname)? else { return Ok(None) };
    // The sandbox's interface could belong to another network. Accept the pair only in these cases:
    // - prevResult lists the host's end.
    // - The host's end is named like a veth of the reference plugins, and is attached to the configured bridge (or to
    //   nothing, if the network has no bridge).
    let is_listed = on_host.any(|link| link.name == host_veth.name);
    let is_attached = match &spec.master {
        Some(name) => kernel.link_named(Netns::Host, name)?.is_some_and(|master| master.index == host_veth.master),
        None => host_veth.master == 0,
    };
    Ok((is_listed || (is_attached && is_reference_name(&host_veth.name))).then_some(host_veth))
}

/// Whether a reference plugin has produced this result of ADD, judging by the name of the host's veth.
pub(crate) fn is_from_reference_plugin(result: &AddResult) -> bool {
    result.host_interfaces().any(|link| is_reference_name(&link.name))
}

/// Whether `name` looks like a host veth of the reference plugins: `veth` and eight hexadecimal digits.
#[must_use]
pub fn is_reference_name(name: &str) -> bool {
    name.strip_prefix("veth").is_some_and(|rest| rest.len() == 8 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Performs GC for the network `name`: deletes the veths and firewall rules of all endpoints except the `valid` ones.
pub(crate) fn remove_invalid(
    kernel: &mut dyn LockableKernel,
    name: &str,
    kind: &LinkKind,
    network: &Network,
    valid: &[AttachmentId],
) -> Result<(), Error> {
    let names: HashSet<String> = valid.iter().map(AttachmentId::host_link).collect();
    let mut failures = Failures::default();
    // Search the network's link group, and also the group to which DEL moves a veth before deleting it. A DEL that was
    // killed halfway leaves its veth in that second group.
    let groups = [network_group(name), leaving_group(name)];
    let links = failures.or_default(kernel.select_links(&|link| groups.contains(&link.group)));
    let garbage: Vec<&Link> = links.iter().filter(|link| link.is_a(kind) && is_garbage(link, name, &names)).collect();
    failures.add(delete_links_of_network(kernel, name, &garbage));
    if let Some(bridge) = &network.bridge_entries {
        failures.add(bridge::entries::delete_stale(kernel, bridge));
    }
    failures.add(kernel.firewall().remove_invalid(PluginRules::Driver, name, valid));
    if !network.outlives_endpoints {
        failures.add(delete_if_unused(kernel, name, network));
    }
    failures.into_result()
}

/// Whether GC must delete `link`, which the caller has found in a link group (`IFLA_GROUP`) of `network`. GC deletes
/// each veth that cnm has created for this network, unless the veth's name is in `valid_names`.
///
/// The comparison uses names instead of aliases, because an ADD that was killed may have left a veth without an alias.
fn is_garbage(link: &Link, network: &str, valid_names: &HashSet<String>) -> bool {
    // cnm's veth names have 15 characters, and the reference plugins' names have 12.
    let has_cnm_name = link.name.len() == 15 && link.name.starts_with("veth");
    // Link groups are hashes of network names, so another network's veth may be in the same group.
    let has_other_tag = OwnerTag::read(&link.alias).is_some_and(|tag| tag.network != OwnerTag::network_hash(network));
    has_cnm_name && !has_other_tag && !valid_names.contains(&link.name)
}

/// Compares both ends of the endpoint's veth pair with `spec`, and returns the name of the host's end. That name
/// differs from `spec.name` if the reference plugins created the pair.
///
/// `sandbox_end` is prevResult's entry for the container's interface, which has the expected MAC address.
pub(crate) fn check(
    session: &mut Session<'_>,
    attachment: &AttachmentId,
    spec: &LinkSpec,
    previous: &AddResult,
    sandbox_end: Option<&Interface>,
    scope: Scope,
) -> Result<String, Error> {
    let link = require_host_veth(session, spec, previous)?;
    let name = link.name.clone();
    let master = parent_or_master_index(session, spec)?;
    let wanted = LinkSpec { name: name.clone(), ..spec.clone() };
    compare_link(&link, &wanted, master)
        .map_err(|difference| drift(format!("{} {name} on the host", spec.kind.name()), difference))?;
    // Compare only the MTU of the host's end: the container and later plugins may change the sandbox's end.
    if let Some(mtu) = spec.mtu.filter(|mtu| link.mtu != *mtu) {
        return Err(drift(format!("veth {name} on the host"), format!("has MTU {}, not {mtu}", link.mtu)));
    }
    if OwnerTag::read(&link.alias).is_some_and(|tag| tag != attachment.tag()) {
        let difference = format!("belongs to another container or network: its alias is {:?}", link.alias);
        return Err(drift(format!("link {name} on the host"), difference));
    }
    if let (Some(peer), Scope::All) = (&spec.peer, scope) {
        let object = format!("veth {} in the sandbox", peer.name);
        let peer = session.link(Netns::Sandbox, &peer.name)?.ok_or_else(|| missing(&object))?;
        // A veth's `parent` is the index of its other end.
        if peer.kind != LinkKind::Veth || peer.index != link.parent {
            return Err(drift(object, format!("is not the other end of {name}")));
        }
        check_mac(&object, &peer, sandbox_end)?;
    }
    Ok(name)
}

/// Looks up the host's end of the endpoint's veth pair. Tries the name that cnm would give it (`spec.name`), and then
/// the name in prevResult.
pub(crate) fn require_host_veth(
    session: &mut Session<'_>,
    spec: &LinkSpec,
    previous: &AddResult,
) -> Result<Link, Error> {
    let may_be_host_veth = |link: &&Interface| Some(&link.name) != spec.master.as_ref();
    let mut link = session.link(Netns::Host, &spec.name)?;
    if let (None, Some(listed)) = (&link, previous.host_interfaces().find(may_be_host_veth)) {
        // Check that the link really is a veth, because prevResult also lists the bridge. The search above skips the
        // currently configured bridge, but the configuration may have named another bridge at the time of ADD.
        link = session.link(Netns::Host, &listed.name)?.filter(|link| link.is_a(&spec.kind));
    }
    link.ok_or_else(|| missing(format!("{} {} on the host", spec.kind.name(), spec.name)))
}

/// Repairs the host's end of the endpoint's veth pair: attaches it to its bridge, restores its MTU and alias, and
/// brings it up. `alias` is the alias that ADD would set now.
///
/// # Errors
/// If the link does not exist any more: it cannot be created without a new ADD.
pub(crate) fn repair(
    session: &mut Session<'_>,
    attachment: &AttachmentId,
    spec: &LinkSpec,
    previous: &AddResult,
    alias: String,
) -> Result<(), Error> {
    let link = require_host_veth(session, spec, previous)?;
    let index = || LinkName::Index(link.index);
    session.restore_master(&link, spec)?;
    if let Some(mtu) = spec.mtu.filter(|mtu| link.mtu != *mtu) {
        session.queue(Netns::Host, Change::Mtu(index(), mtu));
    }
    let is_outdated = if OwnerTag::read(&link.alias) == Some(attachment.tag()) {
        // The alias has the right tag. But the alias also lists the network's foreign links, and that list may have
        // changed.
        !OwnerTag::foreign_links(&link.alias).eq(OwnerTag::foreign_links(&alias))
    } else {
        // The alias's tag is missing or wrong. Rewrite the alias only if the veth has the name that cnm gives it. A
        // veth with another name comes from the reference plugins, and gets its alias from `cnm upgrade`.
        link.name == spec.name
    };
    if is_outdated {
        session.queue(Netns::Host, Change::Alias(index(), alias));
    }
    if spec.up && !link.up {
        session.queue(Netns::Host, Change::Up(index(), true));
    }
    session.flush()
}
