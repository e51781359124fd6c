//! Finds the interface at which a network's allow-lists apply, and refuses containers that could bypass it.

use cni_protocol::{AddResult, Error};
use ipnet::IpNet;
use model::{AllowLists, Host, Link, LinkKind, LinkName, Restriction, is_endpoint_group, is_shared_group};

use crate::attachment::AttachedContainer;
use crate::conf::Firewall;

const BYPASSES_HOST: &str =
    "the container's packets do not pass the host's routing, as with macvlan, ipvlan or host-device";

/// Returns the intent for the network's allow-lists. `previous` is prevResult.
pub(crate) fn describe(
    firewall: &Firewall,
    container: &AttachedContainer,
    previous: &AddResult,
    host: &dyn Host,
) -> Result<Restriction, Error> {
    let lists = &firewall.allow_lists;
    let link = container.device.clone().map(|name| host.link(&LinkName::Name(name))).transpose()?.flatten();
    let Some(link) = link else { return Err(unenforceable(lists, BYPASSES_HOST)) };
    let bypass = find_bypass(firewall, &link, previous, host)?.map(|reason| unenforceable(lists, &reason));
    if firewall.is_add
        && let Some(error) = bypass
    {
        return Err(error);
    }
    Ok(Restriction {
        lists: lists.clone(),
        is_bridge: matches!(link.kind, LinkKind::Bridge { .. }),
        is_foreign: !is_shared_group(link.group) && !is_endpoint_group(link.group),
        device: link.name,
        subnets: container.addresses.iter().map(IpNet::trunc).collect(),
        shared: container.shares_rules,
        bypass: bypass.map(|error| error.msg),
    })
}

/// Returns why rules for `link` would miss some of the container's packets.
fn find_bypass(
    firewall: &Firewall,
    link: &Link,
    previous: &AddResult,
    host: &dyn Host,
) -> Result<Option<String>, Error> {
    let name = &link.name;
    let is_listed = previous.host_interfaces().any(|interface| interface.name == *name);
    let reason = match link.kind {
        _ if previous.ips.is_empty() => "the container has no IP address".to_owned(),
        _ if link.master != 0 => format!("{name} belongs to a VRF or another master, which hides it from the rules"),
        // cnm connects its own bridges to no LAN. ADD saves the time to list their ports, and leaves that to CHECK.
        LinkKind::Bridge { vlan_filtering: false } if is_listed && firewall.is_add && is_shared_group(link.group) => {
            return Ok(None);
        }
        LinkKind::Bridge { vlan_filtering: false } if is_listed => return find_bypass_in_bridge(link, previous, host),
        LinkKind::Veth if is_listed && link.parent_netns.is_some() => return Ok(None),
        LinkKind::Bridge { vlan_filtering: true } | LinkKind::Veth => {
            format!("the container's frames can bypass {name}, as in a bridge with VLANs")
        }
        _ => BYPASSES_HOST.to_owned(),
    };
    Ok(Some(reason))
}

fn find_bypass_in_bridge(bridge: &Link, previous: &AddResult, host: &dyn Host) -> Result<Option<String>, Error> {
    let name = &bridge.name;
    let leads_to_container = |port: &Link| match port.kind {
        LinkKind::Veth => port.parent_netns.is_some() || port.group != 0,
        LinkKind::Tap(_) | LinkKind::Dummy => true,
        _ => is_shared_group(port.group),
    };
    if let Some(port) = host.links()?.iter().find(|port| port.master == bridge.index && !leads_to_container(port)) {
        return Ok(Some(format!("the port {} of the bridge {name} leads around the host's routing", port.name)));
    }

    let addresses = host.addresses(bridge.index)?;
    let is_gateway = previous.ips.iter().all(|ip| addresses.iter().any(|address| Some(address.addr()) == ip.gateway));
    let is_uplink = host.default_routes()?.iter().any(|route| route.link == bridge.index);
    let has_other_gateway = !is_shared_group(bridge.group) && (!is_gateway || is_uplink);
    Ok(has_other_gateway.then(|| format!("the host is not the only gateway on the bridge {name}")))
}

fn unenforceable(lists: &AllowLists, reason: &str) -> Error {
    let keys = Vec::from_iter(lists.by_key().into_iter().filter_map(|(key, list)| list.and(Some(key))));
    Error::config(format!("{} cannot be enforced: {reason}", keys.join(" and ")))
        .with_details("use ptp, an overlay, or a bridge that has only containers and the host as their gateway")
}
