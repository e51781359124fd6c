//! Finds the addresses of running containers in the kernel, so that ADD can restore the reservations that somebody has
//! deleted, as with `rm -r /var/lib/cni/networks/NAME`.

use std::net::IpAddr;

use cni_protocol::{AttachmentId, Error};
use lifecycle::is_reference_name;
use linux::Linux;
use model::{Kernel, Link, LinkInOtherNetns, LinkKind, OwnerTag, attachment_of_alias, network_group};

/// An address of a running container.
#[derive(Debug)]
pub(crate) struct UsedAddress {
    pub(crate) address: IpAddr,
    /// The attachment that has the address. `None` if the link's alias does not name it, as with the reference plugins.
    /// The container may then be in any network.
    pub(crate) attachment: Option<AttachmentId>,
}

/// Where the containers of a network have the links that identify them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContainerLinks {
    /// Each container has a veth on the host.
    OnHost,
    /// A container may have a link only in its own namespace, such as a macvlan. Searching these takes longer.
    Anywhere,
}

/// The running containers of a network.
#[derive(Debug)]
pub(crate) struct RunningContainers {
    pub(crate) network: String,
    pub(crate) links: ContainerLinks,
}

impl RunningContainers {
    /// Returns the addresses of the running containers that are in the network, or may be.
    pub(crate) fn find_addresses(&self) -> Result<Vec<UsedAddress>, Error> {
        let mut host = Linux::open(None)?;
        let mut used = find_behind_veths(&mut host, &self.network)?;
        if self.links == ContainerLinks::Anywhere {
            used.extend(find_in_sandboxes(&mut host, &self.network)?);
        }
        Ok(used)
    }
}

fn find_behind_veths(host: &mut Linux, network: &str) -> Result<Vec<UsedAddress>, Error> {
    let group = network_group(network);
    let is_of_reference_plugin = |link: &Link| link.group == 0 && is_reference_name(&link.name);
    let veths = host.select_links(&|link| link.group == group || is_of_reference_plugin(link))?;

    let mut used = Vec::new();
    for veth in veths.iter().filter(|link| link.kind == LinkKind::Veth) {
        let Some(netns_id) = veth.parent_netns else { continue };
        if !host.is_netns_alive(netns_id)? {
            continue;
        }
        // Prefer the alias: a container may have passed its addresses on to a virtual machine.
        let mut addresses = Vec::from_iter(OwnerTag::addresses(&veth.alias).iter().map(ipnet::IpNet::addr));
        if addresses.is_empty() {
            addresses = addresses_of_link(host, netns_id, veth.parent)?;
        }
        used.extend(with_attachment(addresses, veth, network));
    }
    Ok(used)
}

fn find_in_sandboxes(host: &mut Linux, network: &str) -> Result<Vec<UsedAddress>, Error> {
    let group = network_group(network);
    let mut links: Vec<LinkInOtherNetns> = Vec::new();
    // Ignore the namespaces that can never be listed: no plugin with this process's privileges has connected them.
    host.find_in_other_netns(None, &mut |other| {
        if other.link.group == group {
            links.push(other.clone());
        }
        false
    })?;

    let mut used = Vec::new();
    for LinkInOtherNetns { netns_id, link } in links {
        used.extend(with_attachment(addresses_of_link(host, netns_id, link.index)?, &link, network));
    }
    Ok(used)
}

fn addresses_of_link(host: &mut Linux, netns_id: i32, index: u32) -> Result<Vec<IpAddr>, Error> {
    let addresses = host.addresses_in_other_netns(netns_id)?.into_iter();
    Ok(addresses.filter(|(link, _)| *link == index).map(|(_, address)| address).collect())
}

/// Pairs each address with the attachment to `network` that the alias of `link` names.
fn with_attachment(addresses: Vec<IpAddr>, link: &Link, network: &str) -> impl Iterator<Item = UsedAddress> {
    let attachment = attachment_of_alias(&link.alias).filter(|attachment| attachment.network == network);
    addresses.into_iter().map(move |address| UsedAddress { address, attachment: attachment.clone() })
}
