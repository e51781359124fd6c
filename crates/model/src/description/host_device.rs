//! Finds the host's interface that leads to a container, usually the bridge. Chained plugins need its name for their
//! firewall rules, but get only `prevResult`, which may list several host interfaces.

use cni::{AddResult, Interface};

use crate::{Host, KernelError, LinkName, Owner};

/// Returns whether one of cnm's plugins has created the container's interface, judging by the host-side veth's name in
/// `prevResult`.
///
/// Only then may a chained plugin create one firewall rule for all containers of the network. cnm's main plugins, such
/// as `bridge`, delete such rules with the network's last container; other projects' plugins do not.
#[must_use]
pub fn is_attached_by_cnm(previous: &AddResult, owner: &Owner) -> bool {
    let port = owner.host_link();
    previous.interfaces.iter().any(|interface| is_on_host(interface) && interface.name == port)
}

/// Returns the name of the host interface that leads to the container, usually the bridge. `previous` is `prevResult`.
/// The choice depends on the plugin that has created the container's interface:
///
/// - cnm's plugins list the right host interface first in `prevResult`. The exception is a bridge network in a VLAN,
///   whose gateway interface `<bridge>.<vlan>` comes later in the list.
/// - With another project's plugin, the result is the interface of the host's direct route to the container. A host
///   that is not the network's gateway has no such route. The result is then the first host interface in `prevResult`.
///
/// Returns `None` if neither `prevResult` nor a route yields an interface.
pub fn host_device(previous: &AddResult, owner: &Owner, host: &dyn Host) -> Result<Option<String>, KernelError> {
    let mut host_interfaces = previous.interfaces.iter().filter(|interface| is_on_host(interface));
    let Some(first) = host_interfaces.next().map(|interface| &interface.name) else {
        return find_device_by_route(previous, host);
    };
    if is_attached_by_cnm(previous, owner) {
        let gateway = host_interfaces.find(|interface| is_vlan_of(&interface.name, first));
        return Ok(Some(gateway.map_or(first, |interface| &interface.name).clone()));
    }
    match find_device_by_route(previous, host)? {
        None => Ok(host.link(&LinkName::Name(first.clone()))?.map(|link| link.name)),
        device => Ok(device),
    }
}

/// Returns the name of the interface by which the host sends to the container directly, not through a router.
fn find_device_by_route(previous: &AddResult, host: &dyn Host) -> Result<Option<String>, KernelError> {
    for ip in &previous.ips {
        let route = host.route_to(ip.address.addr())?.filter(|route| !route.local && route.gateway.is_none());
        let link = route.map(|route| host.link(&LinkName::Index(route.link))).transpose()?.flatten();
        if let Some(link) = link {
            return Ok(Some(link.name));
        }
    }
    Ok(None)
}

fn is_on_host(interface: &Interface) -> bool {
    interface.sandbox.is_empty() && !interface.name.is_empty()
}

fn is_vlan_of(name: &str, bridge: &str) -> bool {
    name.strip_prefix(bridge).and_then(|rest| rest.strip_prefix('.')).is_some_and(|id| id.parse::<u16>().is_ok())
}
