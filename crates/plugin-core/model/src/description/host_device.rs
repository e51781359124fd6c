//! Finds the host's interface that leads to a container, usually the bridge. Chained plugins need its name for their
//! firewall rules, but get only `prevResult`, which may list several host interfaces.

use cni_protocol::AddResult;

use crate::{AttachmentId, Host, KernelError, KernelNames, LinkName};

/// Returns whether one of cnm's plugins has created the container's interface. That is the case if `previous`
/// (`prevResult`) lists a host interface with the name that cnm gives to the container's veth.
///
/// A chained plugin needs to know this before it creates a firewall rule that all containers of the network share.
/// cnm's main plugins delete shared rules when the last container leaves the network. Other projects' plugins would
/// leave them behind.
#[must_use]
pub fn is_attached_by_cnm(previous: &AddResult, attachment: &AttachmentId) -> bool {
    let port = attachment.host_link();
    previous.host_interfaces().any(|interface| interface.name == port)
}

/// Returns the name of the host interface that leads to the container, usually the bridge. `previous` is `prevResult`.
///
/// Returns `None` if neither `prevResult` nor the host's routes reveal such an interface.
pub fn host_device(
    previous: &AddResult,
    attachment: &AttachmentId,
    host: &dyn Host,
) -> Result<Option<String>, KernelError> {
    let mut host_interfaces = previous.host_interfaces().filter(|interface| !interface.name.is_empty());
    let Some(first) = host_interfaces.next().map(|interface| &interface.name) else {
        return find_device_by_route(previous, host);
    };
    if is_attached_by_cnm(previous, attachment) {
        // cnm's plugins list the right interface first. The exception is a bridge network in a VLAN: its gateway
        // interface, such as `cni0.100`, comes later in the list.
        let gateway = host_interfaces.find(|interface| is_vlan_of(&interface.name, first));
        return Ok(Some(gateway.map_or(first, |interface| &interface.name).clone()));
    }
    // Another project's plugin has connected the container, so prefer the interface of the host's direct route to the
    // container. A host that is not the network's gateway has no such route. In that case, take the first host
    // interface in `prevResult`.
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

fn is_vlan_of(name: &str, bridge: &str) -> bool {
    name.strip_prefix(bridge).and_then(|rest| rest.strip_prefix('.')).is_some_and(|id| id.parse::<u16>().is_ok())
}
