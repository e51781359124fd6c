//! Lists the addresses of a container and of the host in the networks for which cnm has no container DNS.

use std::net::IpAddr;
use std::rc::Rc;

use ipnet::IpNet;
use linux::Linux;
use model::{Kernel, KernelError, LinkKind, LinkName, Netns};

use crate::network::NetworkIndex;

/// An address of a container.
pub(crate) struct ForeignAddress {
    pub(crate) address: IpNet,
    /// Whether the interface is a veth, as in a bridge network.
    pub(crate) is_on_veth: bool,
}

/// Lists the addresses in the calling thread's network namespace that are not in one of the container's `networks`.
pub(crate) fn list(networks: &[Rc<NetworkIndex>]) -> Result<Vec<ForeignAddress>, KernelError> {
    let mut container = Linux::open(None)?;
    let mut foreign = Vec::new();
    for (index, address) in container.all_addresses(Netns::Host)? {
        let ip = address.addr();
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        if ip.is_loopback() || is_link_local || networks.iter().any(|network| network.has_container_at(ip)) {
            continue;
        }
        let link = container.link(Netns::Host, &LinkName::Index(index))?;
        foreign.push(ForeignAddress { address, is_on_veth: link.is_some_and(|link| link.kind == LinkKind::Veth) });
    }
    Ok(foreign)
}

/// Lists the addresses of a bridge on the host. The bridge of a network without containers does not exist.
pub(crate) fn list_on_bridge(bridge: &str) -> Result<Vec<IpNet>, KernelError> {
    let mut host = Linux::open(None)?;
    match host.link(Netns::Host, &LinkName::Name(bridge.to_owned()))? {
        Some(link) => host.addresses(Netns::Host, link.index),
        None => Ok(Vec::new()),
    }
}
