//! Finds, checks, repairs and deletes container interfaces (*endpoints*) that are veth pairs, with one end on the host
//! and the other in the container's network namespace (the *sandbox*).
//!
//! `owner` identifies an endpoint by network name, container id and interface name. cnm hashes these values into the
//! host-side veth's name (`spec.name`), and into a *tag* in the veth's alias. The reference plugins choose a random
//! name instead. `previous` is prevResult, the result of the endpoint's ADD.
//!
//! The host-side veths of a network are in one link group (`IFLA_GROUP`), `network_group`, so that DEL can see whether
//! any endpoint is left. DEL first moves its own veth to another group, `leaving_group`.

use std::collections::HashSet;

use cni::{AddResult, Error, Interface};
use model::errno::ENODEV;
use model::{
    Change, Intent, Kernel, Link, LinkKind, LinkName, LinkSpec, LockableKernel, Netns, Network, Owner, OwnerTag,
    PluginRules, compare_link, leaving_group, network_group,
};

use super::check_mac;
use crate::Scope;
use crate::deletion::{delete_links, delete_links_of_network};
use crate::errors::{Failures, drift, missing};
use crate::network::delete_if_unused;
use crate::resources::bridge;
use crate::resources::link::parent_or_master_index;
use crate::session::Session;
use crate::veth::host_end;

/// Deletes an endpoint. `link` is its host-side veth, if that exists. `known_intents` describes its firewall rules, if
/// the caller knows them.
///
/// The steps are:
///
/// - Move the veth out of the link group (`IFLA_GROUP`) of the network's endpoints, so that the veth does not count as
///   a user of the network.
/// - Disable the veth's bridge port, so that no packet passes unfiltered during the next steps.
/// - Delete the endpoint's firewall rules. If this was the last endpoint, also delete the network's shared objects.
/// - Delete the veth.
pub(crate) fn delete(
    kernel: &mut dyn LockableKernel,
    owner: &Owner,
    network: &Network,
    link: Option<&Link>,
    known_intents: Option<&[Intent]>,
    failures: &mut Failures,
) {
    if let Some(link) = link {
        let index = || LinkName::Index(link.index);
        let leave = Change::Group(index(), leaving_group(&owner.network));
        let mut replies = kernel.apply(Netns::Host, &[leave, Change::DisablePort(index())]);
        // Ignore the result of disabling the port. It fails if the link has left the bridge, or if a daemon controls
        // the spanning tree. The link is deleted anyway.
        replies.truncate(1);
        failures.add_ignoring(&[ENODEV], replies);
    }
    failures.add(kernel.firewall().remove(PluginRules::Driver, owner, known_intents));
    // Some networks keep their links and rules after the last endpoint is deleted. For example, an overlay with
    // `ingress` needs them to forward published ports to containers on other hosts.
    if !network.outlives_endpoints {
        failures.add(delete_if_unused(kernel, &owner.network, network));
    }
    if let Some(link) = link {
        failures.add(delete_links(kernel, &[link]));
    }
}

/// Finds the host's end of the endpoint's veth pair. If cnm has created the pair, that end is named `spec.name`. A pair
/// from the reference plugins has a random name, and is found through prevResult or through its end in the sandbox.
pub(crate) fn find(
    kernel: &mut dyn Kernel,
    owner: &Owner,
    spec: &LinkSpec,
    previous: Option<&AddResult>,
) -> Result<Option<Link>, Error> {
    if let Some(link) = kernel.link(Netns::Host, &LinkName::Name(spec.name.clone()))? {
        return Ok(Some(link));
    }
    let on_host = previous.iter().flat_map(|result| &result.interfaces).filter(|link| link.sandbox.is_empty());
    for recorded in on_host.filter(|link| is_reference_name(&link.name)) {
        // A veth that `cnm upgrade` has taken over from the reference plugins has cnm's alias, but keeps its random
        // name. Look it up by the name in prevResult, which works even if the container's namespace is deleted. If DEL
        // missed the veth, the network would still seem to be in use.
        let link = kernel.link(Netns::Host, &LinkName::Name(recorded.name.clone()))?;
        if let Some(link) = link.filter(|link| OwnerTag::read(&link.alias) == Some(owner.tag())) {
            return Ok(Some(link));
        }
    }
    if !kernel.has_sandbox() || spec.kind != LinkKind::Veth {
        return Ok(None);
    }
    let Some(sandbox_end) = kernel.link(Netns::Sandbox, &LinkName::Name(owner.ifname.clone()))? else {
        return Ok(None);
    };
    let Some(host_veth) = host_end(kernel, &sandbox_end)? else { return Ok(None) };
    // The sandbox's interface could belong to another network. Accept the pair only in these cases:
    // - prevResult lists the host's end.
    // - The host's end is named like a veth of the reference plugins, and is attached to the configured bridge (or to
    //   nothing, if the network has no bridge).
    let is_recorded = previous.is_some_and(|result| {
        result.interfaces.iter().any(|link| link.sandbox.is_empty() && link.name == host_veth.name)
    });
    let is_attached = match &spec.master {
        Some(master) => {
            let master = kernel.link(Netns::Host, &LinkName::Name(master.clone()))?;
            master.is_some_and(|master| master.index == host_veth.master)
        }
        None => host_veth.master == 0,
    };
    Ok((is_recorded || (is_attached && is_reference_name(&host_veth.name))).then_some(host_veth))
}

/// Whether a reference plugin has produced this result of ADD, judging by the name of the host's veth.
pub(crate) fn is_from_reference_plugin(result: &AddResult) -> bool {
    result.interfaces.iter().any(|link| link.sandbox.is_empty() && is_reference_name(&link.name))
}

/// Whether `name` looks like a host veth of the reference plugins: `veth` and eight hexadecimal digits.
#[must_use]
pub fn is_reference_name(name: &str) -> bool {
    name.strip_prefix("veth").is_some_and(|rest| rest.len() == 8 && rest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// GC: deletes the veths and firewall rules of the network `name` that belong to none of the `valid` endpoints.
pub(crate) fn remove_invalid(
    kernel: &mut dyn LockableKernel,
    name: &str,
    kind: &LinkKind,
    network: &Network,
    valid: &[Owner],
) -> Result<(), Error> {
    let names: HashSet<String> = valid.iter().map(Owner::host_link).collect();
    let mut failures = Failures::default();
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

/// Whether GC must delete `link`: cnm has created it as a host-side veth of `network`, but its name is not among the
/// names of the valid endpoints' veths (`valid`). The caller has selected `link` by its link group (`IFLA_GROUP`).
///
/// Names are compared instead of aliases, because a killed ADD may not have set the alias.
fn is_garbage(link: &Link, network: &str, valid: &HashSet<String>) -> bool {
    // cnm's veth names have 15 characters, and the reference plugins' names have 12.
    let has_cnm_name = link.name.len() == 15 && link.name.starts_with("veth");
    // Link groups are hashes of network names, so another network's veth may be in the same group.
    let has_other_tag = OwnerTag::read(&link.alias).is_some_and(|tag| tag.network != OwnerTag::network_hash(network));
    has_cnm_name && !has_other_tag && !valid.contains(&link.name)
}

/// Compares both ends of the endpoint's veth pair with `spec`, and returns the name of the host's end. That name
/// differs from `spec.name` if the reference plugins created the pair.
///
/// `sandbox_end` is prevResult's entry for the container's interface, which has the expected MAC address.
pub(crate) fn check(
    session: &mut Session<'_>,
    owner: &Owner,
    spec: &LinkSpec,
    previous: &AddResult,
    sandbox_end: Option<&Interface>,
    scope: Scope,
) -> Result<String, Error> {
    let link = find_recorded(session, spec, previous)?;
    let name = link.name.clone();
    let master = parent_or_master_index(session, spec)?;
    let wanted = LinkSpec { name: name.clone(), ..spec.clone() };
    compare_link(&link, &wanted, master)
        .map_err(|difference| drift(format!("{} {name} on the host", spec.kind.name()), difference))?;
    // Compare only the MTU of the host's end: the container and later plugins may change the sandbox's end.
    if let Some(mtu) = spec.mtu.filter(|mtu| link.mtu != *mtu) {
        return Err(drift(format!("veth {name} on the host"), format!("has MTU {}, not {mtu}", link.mtu)));
    }
    if OwnerTag::read(&link.alias).is_some_and(|tag| tag != owner.tag()) {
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
pub(crate) fn find_recorded(session: &mut Session<'_>, spec: &LinkSpec, previous: &AddResult) -> Result<Link, Error> {
    let may_be_host_veth = |link: &&Interface| link.sandbox.is_empty() && Some(&link.name) != spec.master.as_ref();
    let mut link = session.link(Netns::Host, &spec.name)?;
    if let (None, Some(recorded)) = (&link, previous.interfaces.iter().find(may_be_host_veth)) {
        // prevResult lists the bridge as well as the veth, and `may_be_host_veth` skips only the configured bridge. If
        // the configuration has switched to another bridge since ADD, `recorded` is the old bridge. So check that the
        // link is a veth.
        link = session.link(Netns::Host, &recorded.name)?.filter(|link| link.is_a(&spec.kind));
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
    owner: &Owner,
    spec: &LinkSpec,
    previous: &AddResult,
    alias: String,
) -> Result<(), Error> {
    let link = find_recorded(session, spec, previous)?;
    let index = || LinkName::Index(link.index);
    session.restore_master(&link, spec)?;
    if let Some(mtu) = spec.mtu.filter(|mtu| link.mtu != *mtu) {
        session.queue(Netns::Host, Change::Mtu(index(), mtu));
    }
    // Decide whether to write the alias. An alias has a tag, which identifies the endpoint. It also lists the network's
    // *foreign* links, which another program has created, such as an administrator's bridge.
    // - If the veth has the right tag, its alias is outdated only if the list of foreign links has changed.
    // - If the tag is missing or wrong, write the alias, provided that cnm has named the veth. A veth with another name
    //   comes from the reference plugins, and gets its alias from `cnm upgrade`.
    let is_outdated = if OwnerTag::read(&link.alias) == Some(owner.tag()) {
        !OwnerTag::foreign_links(&link.alias).eq(OwnerTag::foreign_links(&alias))
    } else {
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
