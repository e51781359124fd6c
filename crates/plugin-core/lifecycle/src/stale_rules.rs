//! Finds and deletes stale firewall rules.
//!
//! A rule is stale if its owner does not exist any more. That happens, for example, when somebody restores a saved
//! ruleset.
//!
//! To find out whether an owner exists, this module examines the links:
//!
//! - cnm marks each endpoint's link in two ways. The link group (`IFLA_GROUP`) identifies the network. The alias
//!   (`IFLA_IFALIAS`) identifies the endpoint, and lists its IP addresses.
//! - Other projects' plugins set neither mark. Their endpoints are assumed to exist as long as the host has a link that
//!   could belong to them.
//! - A container can be behind another program's link without a port or a mark that the host sees. Its endpoint exists
//!   as long as a link in any namespace has its address.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use cni_protocol::Error;
use model::{
    AttachmentId, HostLock, Kernel, Link, LinkKind, LockMode, LockableKernel, Netns, OwnerTag, RuleOwner, RuleOwnerId,
    SearchResult, attachment_of_alias, is_endpoint_group, is_shared_group, leaving_group, network_group, shared_group,
};

use crate::errors::Failures;

/// Selects the networks in which cnm deletes *unproven* firewall rules: rules that seem stale, although cnm cannot be
/// certain of that.
///
/// A rule that seems stale is unproven in either of two cases:
/// - One of the CNI reference plugins may have created the rule.
/// - The rule does not name the host interface that leads to its container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeleteUnproven {
    /// If a rule seems stale but cnm cannot prove it, cnm deletes the rule only if both of these conditions hold:
    /// - The rule's network has a link that cnm has created.
    /// - The bridge to which the rule's container was attached still exists.
    InCnmNetworks,
    /// cnm deletes every rule that seems stale, even if it is not certain. ADD uses this when existing rules conflict
    /// with the rules that it wants to install.
    InAllNetworks,
}

/// Returns the networks, endpoints, containers and subnets that are gone, but still have firewall rules.
pub fn find_stale_rules(kernel: &mut dyn Kernel) -> Result<Vec<RuleOwnerId>, Error> {
    find(kernel, DeleteUnproven::InCnmNetworks)
}

/// Deletes the firewall rules of networks, endpoints, containers and subnets that are gone. Returns whose rules were
/// deleted.
pub fn delete_stale_rules(kernel: &mut dyn LockableKernel) -> Result<Vec<RuleOwnerId>, Error> {
    delete(kernel, DeleteUnproven::InCnmNetworks, &|_| true)
}

/// Deletes the firewall rules of the networks, endpoints, containers and subnets that are gone, and for which
/// `is_selected` returns true. Returns whose rules were deleted.
pub fn delete_selected_stale_rules(
    kernel: &mut dyn LockableKernel,
    is_selected: &dyn Fn(&RuleOwnerId) -> bool,
) -> Result<Vec<RuleOwnerId>, Error> {
    delete(kernel, DeleteUnproven::InCnmNetworks, is_selected)
}

/// Deletes the stale firewall rules of the owners for which `is_selected` returns true, and returns these owners.
pub(crate) fn delete(
    kernel: &mut dyn LockableKernel,
    delete_unproven: DeleteUnproven,
    is_selected: &dyn Fn(&RuleOwnerId) -> bool,
) -> Result<Vec<RuleOwnerId>, Error> {
    // Search without the lock first, so that other calls need not wait if nothing is stale.
    if !find(kernel, delete_unproven)?.iter().any(is_selected) {
        return Ok(Vec::new());
    }

    // Search again under the host lock, so that the new rules of a concurrent ADD are not mistaken for stale ones. ADD
    // first creates the container's link, and then holds the lock while it creates the rules. So if this search sees
    // the rules, it also sees the link. Allow-lists can precede the link, and have a lock of their own.
    let mut lock = HostLock::take(kernel, LockMode::Exclusive)?;
    let mut stale = find(lock.kernel(), delete_unproven)?;
    stale.retain(is_selected);
    let mut failures = Failures::default();
    failures.add(lock.kernel().firewall().remove_rule_owners(&stale));
    drop(lock);

    // Remove the networks' subnets from firewalld's zones. That is slow, so it runs without the lock.
    for network in stale.iter().filter_map(RuleOwnerId::network) {
        failures.add(kernel.firewall().remove_from_zones(network));
    }
    failures.into_result().map(|()| stale)
}

/// Returns the networks, endpoints, containers and subnets whose rules [`delete`] would delete.
pub(crate) fn find(kernel: &mut dyn Kernel, delete_unproven: DeleteUnproven) -> Result<Vec<RuleOwnerId>, Error> {
    let mut rule_owners = kernel.firewall().rule_owners()?;
    let links = kernel.select_links(&|_| true)?;
    let mut live_owners = LiveOwners::default();
    links.iter().for_each(|link| live_owners.add(link));
    rule_owners.retain(|rule_owner| !live_owners.has(&rule_owner.id));

    // The same container or network can occur several times in `rule_owners`, with different interfaces or addresses.
    // Its rules are stale only if every occurrence is found to be stale.
    let mut is_stale: HashMap<RuleOwnerId, bool> = HashMap::new();
    let mut behind_foreign_links: Vec<(RuleOwnerId, IpAddr)> = Vec::new();
    for rule_owner in rule_owners {
        // `device` is the host link through which the rules' container or subnet was reached, usually a bridge.
        let device = find_device(kernel, &links, &rule_owner)?;
        let is_gone = device.is_none_or(|device| !may_be_attached_to(&links, device, &rule_owner));
        // Avoid deleting the rules of another project's plugin. The rules count as managed by cnm in two cases:
        // - They are traceable: cnm has certainly created them, and knows where to look for their owner.
        // - Their network has a link that cnm has created, and `device` still exists.
        let is_managed = rule_owner.is_traceable || (device.is_some() && live_owners.has_network_of(&rule_owner.id));
        let may_delete = is_managed || delete_unproven == DeleteUnproven::InAllNetworks;
        // To look for a container or subnet, cnm needs an interface name or an IP address from the rules. Rules without
        // either are kept. A network is an exception, because cnm finds its links by the network's name.
        let has_location = rule_owner.device.is_some()
            || rule_owner.address.is_some()
            || matches!(rule_owner.id, RuleOwnerId::Network(_));
        if device.is_some_and(|device| !is_shared_group(device.group)) && rule_owner.id.network().is_some() {
            behind_foreign_links.extend(rule_owner.address.map(|address| (rule_owner.id.clone(), address)));
        }
        *is_stale.entry(rule_owner.id).or_insert(true) &= is_gone && has_location && may_delete;
    }
    let mut stale = Vec::from_iter(is_stale.into_iter().filter_map(|(id, is_stale)| is_stale.then_some(id)));
    if stale.is_empty() {
        return Ok(Vec::new());
    }

    // So far, only the host's links were examined. A macvlan or ipvlan container has no link on the host, so also
    // search the other network namespaces.
    //
    // In those namespaces, ignore veth, ifb and VXLAN devices. cnm sets its alias or link group on such devices only on
    // the host. So a marked device in another namespace is taken to belong to a second installation of cnm that runs
    // inside that namespace.
    let searched = kernel.find_in_other_netns(None, &mut |other| {
        if !matches!(other.link.kind, LinkKind::Veth | LinkKind::Ifb | LinkKind::Vxlan(_)) {
            live_owners.add(&other.link);
        }
        false
    })?;
    // If the links of a namespace could not be listed, a container that seems to be gone may still be in that
    // namespace. So report nothing as stale.
    if searched == SearchResult::Unknown {
        return Ok(Vec::new());
    }
    stale.retain(|id| !live_owners.has(id));

    // A port that lists the address in its alias has already shown whose address it is.
    let port_addresses: HashSet<IpAddr> =
        links.iter().flat_map(|link| OwnerTag::addresses(&link.alias)).map(|address| address.addr()).collect();
    behind_foreign_links.retain(|(_, address)| !port_addresses.contains(address));
    spare_used_addresses(kernel, &mut stale, behind_foreign_links)?;
    Ok(stale)
}

/// Removes from `stale` each of the `containers` whose address is still in use, and that container's network.
///
/// This finds the containers that have no port on the host and no mark that counts: `host-device` can give a container
/// a veth, and a container can move its macvlan into a nested namespace, which has no nsid on the host.
fn spare_used_addresses(
    kernel: &mut dyn Kernel,
    stale: &mut Vec<RuleOwnerId>,
    mut containers: Vec<(RuleOwnerId, IpAddr)>,
) -> Result<(), Error> {
    containers.retain(|(container, _)| stale.iter().any(|id| is_needed_by(id, container)));
    if containers.is_empty() {
        return Ok(());
    }

    let addresses = Vec::from_iter(containers.iter().map(|(_, address)| *address));
    let links = kernel.find_links_by_address(&addresses)?;
    for (container, address) in &containers {
        if links.iter().any(|(link_address, link)| link_address == address && may_be_alias_of(&link.alias, container)) {
            stale.retain(|id| !is_needed_by(id, container));
        }
    }
    Ok(())
}

/// Whether a container needs the rules of the owner `id`, which is the container itself or its network.
fn is_needed_by(id: &RuleOwnerId, container: &RuleOwnerId) -> bool {
    id == container || matches!(id, RuleOwnerId::Network(name) if container.network() == Some(name.as_str()))
}

/// Whether a link with this alias may belong to the endpoint or container `id`: the alias names no other container.
///
/// The network names may differ: Multus passes one name to the plugin that creates the link, and another name to the
/// chained plugins that create the rules.
fn may_be_alias_of(alias: &str, id: &RuleOwnerId) -> bool {
    match id {
        RuleOwnerId::Endpoint { tag, .. } => {
            OwnerTag::read(alias).is_none_or(|link_tag| link_tag.endpoint == tag.endpoint)
        }
        RuleOwnerId::Container(attachment) => {
            attachment_of_alias(alias).is_none_or(|of_link| of_link.container == attachment.container)
        }
        RuleOwnerId::Network(_) | RuleOwnerId::Subnet { .. } => false,
    }
}

/// The endpoints and networks that still have a link.
#[derive(Default)]
struct LiveOwners {
    /// The tag of each endpoint that still has a link.
    tags: HashSet<OwnerTag>,
    /// The networks that still have an endpoint, each as a hash of its name.
    networks: HashSet<String>,
    /// The containers that still have an endpoint, as pairs of the endpoint's link group (which identifies the network)
    /// and the container id. The id is read from the link's alias, and is `None` if it did not fit there.
    containers: HashSet<(u32, Option<String>)>,
    /// The groups of all links. cnm derives three groups from a network's name: for its endpoints, for endpoints that
    /// DEL is removing (`leaving_group`), and for shared links such as the bridge.
    groups: HashSet<u32>,
    /// The link groups of the VXLAN devices. An overlay needs its firewall rules as long as its VXLAN device exists. If
    /// the overlay's configuration sets `ingress` or `podNetwork`, the device exists even without containers.
    overlays: HashSet<u32>,
}

impl LiveOwners {
    fn add(&mut self, link: &Link) {
        self.groups.insert(link.group);
        if matches!(link.kind, LinkKind::Vxlan(_)) {
            self.overlays.insert(link.group);
        }
        if let Some(tag) = OwnerTag::read(&link.alias) {
            self.containers
                .insert((link.group, attachment_of_alias(&link.alias).map(|attachment| attachment.container)));
            self.networks.insert(tag.network.clone());
            self.tags.insert(tag);
        }
    }

    /// Whether the network, endpoint or container `id` still has a link that cnm has marked with a link group or an
    /// alias. Always false for a subnet.
    fn has(&self, id: &RuleOwnerId) -> bool {
        match id {
            RuleOwnerId::Network(name) => {
                [network_group(name), leaving_group(name)].iter().any(|group| self.groups.contains(group))
                    || self.overlays.contains(&shared_group(name))
                    || self.networks.contains(&OwnerTag::network_hash(name))
            }
            RuleOwnerId::Endpoint { tag, .. } => self.tags.contains(tag),
            RuleOwnerId::Container(AttachmentId { network, container, .. }) => {
                let group = network_group(network);
                // A link's alias holds at most 255 bytes, so the container id in it may be cut off. If the network has
                // a link with a truncated alias, assume that the link belongs to this container.
                let has_unknown_container = self.containers.contains(&(group, None));
                has_unknown_container || self.containers.contains(&(group, Some(container.clone())))
            }
            RuleOwnerId::Subnet { .. } => false,
        }
    }

    /// Whether cnm has created a link for the network to which `id` belongs.
    fn has_network_of(&self, id: &RuleOwnerId) -> bool {
        id.network().is_some_and(|name| {
            [network_group(name), shared_group(name)].iter().any(|group| self.groups.contains(group))
        })
    }
}

/// Returns the host link, usually a bridge, that leads to the container or subnet `rule_owner`.
///
/// If the owner's firewall rules name an interface, that interface is the result. Otherwise the link is found by the IP
/// address in the rules.
///
/// Returns `None` if there is no host link on which the owner could be found.
fn find_device<'a>(
    kernel: &mut dyn Kernel,
    links: &'a [Link],
    rule_owner: &RuleOwner,
) -> Result<Option<&'a Link>, Error> {
    Ok(match (&rule_owner.id, &rule_owner.device, rule_owner.address) {
        // In three cases, there is no link to examine:
        // - The owner is a network. The caller has already searched for the network's links, and found none.
        // - The owner is a subnet whose accept rules cnm has replaced with newer ones (`is_replaced`). The old rules
        //   can be deleted even if the subnet is still in use.
        // - The rules name neither an interface nor an address.
        (RuleOwnerId::Network(_) | RuleOwnerId::Subnet { is_replaced: true, .. }, ..) | (_, None, None) => None,
        (_, Some(name), _) => links.iter().find(|link| link.name == *name),
        (_, None, Some(address)) => {
            let index = find_link_to(kernel, address)?;
            links.iter().find(|link| Some(link.index) == index)
        }
    })
}

/// Whether the container `rule_owner` may still be attached to `device`, which is usually a bridge. If `rule_owner` is
/// a subnet, the question is whether any container on `device` may still use that subnet.
///
/// The caller has found no link whose alias names the owner. That does not prove that the owner is gone: for example,
/// other projects' plugins do not set cnm's alias.
fn may_be_attached_to(links: &[Link], device: &Link, rule_owner: &RuleOwner) -> bool {
    let bridge = match &device.kind {
        LinkKind::Bridge { .. } => Some(device.index),
        // This veth is a VLAN's gateway interface, such as `cni0.100`. Its other end is a port of the bridge.
        LinkKind::Veth if is_shared_group(device.group) => {
            links.iter().find(|port| port.index == device.parent).map(|port| port.master)
        }
        _ => None,
    };
    // If `device` is not a bridge, it has no ports to search for the container. Assume that the container exists.
    let Some(bridge) = bridge else { return true };
    let ports = || links.iter().filter(|port| port.master == bridge);
    let find_port = |is_wanted: &dyn Fn(IpAddr) -> bool| {
        ports().find(|port| OwnerTag::addresses(&port.alias).iter().any(|address| is_wanted(address.addr())))
    };

    // The firewall rules may name their container's IP address. A bridge port whose alias lists that address does not
    // prove that the rules' container exists, because a newer container may have reused the address. So the `match`
    // below also checks which container the port belongs to.
    let port_alias = find_port(&|address| Some(address) == rule_owner.address).map(|port| port.alias.as_str());
    match (&rule_owner.id, port_alias) {
        // A subnet may be in use if the bridge has any of these ports:
        // - a container's port with an address in the subnet;
        // - a container's port with unknown addresses: either another project's plugin has created it, or its alias has
        //   `[?]` because the addresses did not fit;
        // - a VXLAN device, which leads to the containers of other hosts.
        (RuleOwnerId::Subnet { subnet, .. }, _) => {
            find_port(&|address| subnet.contains(&address)).is_some()
                || ports().any(|port| {
                    may_be_foreign_endpoint(port)
                        || matches!(port.kind, LinkKind::Vxlan(_))
                        || port.alias.contains("[?]")
                })
        }
        (RuleOwnerId::Endpoint { .. } | RuleOwnerId::Container(_), Some(alias)) => {
            may_be_alias_of(alias, &rule_owner.id)
        }
        // None of cnm's bridge ports has the container's IP address in its alias. The container can still be attached
        // through a port that another project's plugin has created, because such a port does not have cnm's alias.
        _ => ports().any(may_be_foreign_endpoint),
    }
}

/// Whether a bridge port may lead to a container that another project's CNI plugin has attached.
fn may_be_foreign_endpoint(port: &Link) -> bool {
    // Recognise cnm's own ports by their alias. A port that ADD has only just created has no alias yet, so recognise it
    // by its link group. Ignoring such a new port is safe: it has no rules, because ADD installs them only after it has
    // set the alias.
    let is_cnm_endpoint =
        OwnerTag::read(&port.alias).is_some() || (is_endpoint_group(port.group) && port.alias.is_empty());
    // A container's port is a veth whose peer is in another namespace (`parent_netns`), or a virtual machine's tap.
    !is_cnm_endpoint && (port.parent_netns.is_some() || matches!(port.kind, LinkKind::Tap(_)))
}

/// Returns the index of the host link that leads to `address`.
///
/// Normally, that is the link of the route to `address`. A default route does not count. If there is no other route,
/// for example because the link is down, the result is the link whose own subnet contains `address`.
fn find_link_to(kernel: &mut dyn Kernel, address: IpAddr) -> Result<Option<u32>, Error> {
    if let Some(route) = kernel.route_to(Netns::Host, address)? {
        let defaults = if route.gateway.is_some() { kernel.default_routes(Netns::Host)? } else { Vec::new() };
        if defaults.iter().all(|default| (default.link, default.gateway) != (route.link, route.gateway)) {
            return Ok(Some(route.link));
        }
    }
    Ok(kernel.all_addresses(Netns::Host)?.iter().find(|(_, subnet)| subnet.contains(&address)).map(|(index, _)| *index))
}
