//! Reads the container's addresses, and the host interface to which it is connected, from `prevResult`.

use cni_protocol::{AddResult, Error};
use ipnet::IpNet;
use model::{AttachmentId, Host, Ingress, KernelNames, LinkKind, LinkName, host_device, is_attached_by_cnm};

use crate::conf::ForeignPort;

/// How the previous plugins have attached the container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AttachedContainer {
    pub(crate) addresses: Vec<IpNet>,
    /// The host interface that leads to the container, for example the bridge.
    pub(crate) device: Option<String>,
    /// Whether the containers of the network can share firewall rules.
    ///
    /// This requires that the main plugin is cnm's ([`is_attached_by_cnm`]).
    pub(crate) shares_rules: bool,
}

impl AttachedContainer {
    /// Reads the container's addresses and its host interface from `result`, which is `prevResult`.
    ///
    /// `ingress` is the value of the configuration key `ingressPolicy`. With any policy except `open`, the function
    /// fails if the container has no host interface.
    pub(crate) fn parse(
        result: &AddResult,
        attachment: &AttachmentId,
        ingress: Ingress,
        host: &dyn Host,
    ) -> Result<Self, Error> {
        for (position, ip) in result.ips.iter().enumerate() {
            let Some(index) = ip.interface else { continue };
            let count = result.interfaces.len();
            if index >= count {
                let what = format!(
                    "prevResult.ips[{position}].interface: there is no interface {index} (counted from 0); \
                     prevResult.interfaces has length {count}"
                );
                return Err(Error::config(what));
            }
        }

        let host_interface = result.host_interfaces().next();
        // If prevResult lists no host interface, as for a macvlan, the container's traffic bypasses the host, so there
        // is no device. Do not call `host_device` in that case: it would look up the host's route to the container, and
        // return that route's unrelated interface.
        let mut device = match host_interface {
            Some(_) => host_device(result, attachment, host).map_err(|error| Error::internal(error.to_string()))?,
            None => None,
        };
        if ingress != Ingress::Open {
            // An `ingressPolicy` needs an interface name. If no link to the container was found, use the name of the
            // host interface in prevResult, even if that interface does not exist.
            device = device.or_else(|| host_interface.map(|bridge| bridge.name.clone()));
            device = device.filter(|name| cni_protocol::validate_ifname(name).is_ok());
        }
        if device.is_none() && ingress != Ingress::Open {
            let what = format!(
                "interface needs to be set for ingress policy {:?}, make sure to chain \"firewall\" plugin with \"bridge\"",
                ingress.as_str()
            );
            return Err(Error::config(what).with_details(
                "no earlier plugin has reported a host interface in prevResult.interfaces; in `plugins`, put \
                 `firewall` after `bridge`, or remove ingressPolicy",
            ));
        }

        // Do not share rules if the device is the container's own veth, as with `ptp`. Shared rules stay until the
        // network's last container is removed, so they would outlive the veth.
        let is_container_veth = device.as_ref() == Some(&attachment.host_link());
        let shares_rules = device.is_some() && !is_container_veth && is_attached_by_cnm(result, attachment);
        Ok(Self { addresses: result.ips.iter().map(|ip| ip.address).collect(), device, shares_rules })
    }
}

/// Returns the name of the container's bridge port, if another project's plugin has created the port and it needs the
/// flag `isolated`. `result` is `prevResult`.
pub(crate) fn foreign_port_to_isolate(
    wanted: ForeignPort,
    result: &AddResult,
    host: &dyn Host,
) -> Result<Option<String>, Error> {
    if wanted == ForeignPort::Unchanged {
        return Ok(None);
    }
    let mut links = Vec::new();
    for interface in result.host_interfaces() {
        links.extend(host.link(&LinkName::Name(interface.name.clone()))?);
    }
    let Some(bridge) = links.iter().find(|link| matches!(link.kind, LinkKind::Bridge { .. })) else { return Ok(None) };

    // The other end of a container's veth is in another namespace, unlike an uplink's.
    let port = links.iter().find(|link| link.master == bridge.index && link.parent_netns.is_some());
    if port.is_none() && wanted == ForeignPort::Isolated {
        let what = format!(
            "ingressPolicy: the containers on the bridge {} cannot be isolated from each other, because prevResult \
             does not name the container's port, and bridged packets do not pass the firewall",
            bridge.name
        );
        return Err(Error::config(what).with_details(
            "run: modprobe br_netfilter && sysctl net.bridge.bridge-nf-call-iptables=1 \
             net.bridge.bridge-nf-call-ip6tables=1",
        ));
    }
    Ok(port.map(|port| port.name.clone()))
}
