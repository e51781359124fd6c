//! Lists a container's addresses in the networks for which cnm has no container DNS.

use std::net::IpAddr;
use std::os::fd::AsFd;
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

/// Like [`list`], in the network namespace of `socket`.
pub(crate) fn list_at(socket: &impl AsFd, networks: &[Rc<NetworkIndex>]) -> Result<Vec<ForeignAddress>, KernelError> {
    linux::run_in_netns_of(socket.as_fd(), || list(networks))
        .map_err(|error| KernelError::io("enter the container", &error))?
}
