//! Chooses the address of this node's tunnel by the setting `INTERFACE`, which is the same for all nodes.

use std::net::IpAddr;

use anyhow::bail;
use ipnet::IpNet;
use linux::Linux;
use model::{Kernel, LinkName, Netns};

use crate::node::Node;

/// One entry of the setting `INTERFACE`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Interface {
    /// The interface with this name.
    Name(String),
    /// The interface that has an address in this subnet.
    Subnet(IpNet),
}

/// Returns an address of the first of `interfaces` that this node has. Returns `None` if the list is empty, or if the
/// node's annotation overrides it. `assigned` lists all addresses of the host, each with the index of its link.
///
/// # Errors
/// If the node has none of them. Another interface might carry the pods' packets over a public network.
pub(crate) fn choose_address(
    kernel: &mut Linux,
    interfaces: &[Interface],
    local: &Node,
    assigned: &[(u32, IpNet)],
) -> anyhow::Result<Option<IpAddr>> {
    if interfaces.is_empty() || local.annotated_address().is_some() {
        return Ok(None);
    }
    for interface in interfaces {
        let mut candidates = assigned.to_vec();
        match interface {
            Interface::Name(name) => {
                let link = kernel.link(Netns::Host, &LinkName::Name(name.clone()))?;
                candidates.retain(|(index, _)| link.as_ref().is_some_and(|link| link.index == *index));
            }
            Interface::Subnet(subnet) => candidates.retain(|(_, net)| subnet.contains(&net.addr())),
        }
        let usable = candidates.into_iter().map(|(_, net)| net).filter(|net| is_usable(net.addr(), local));
        if let Some(best) = usable.min_by_key(|net| rank(*net, local)) {
            return Ok(Some(best.addr()));
        }
    }
    let list = Vec::from_iter(interfaces.iter().map(Interface::to_string)).join(", ");
    bail!(
        "INTERFACE is {list}, but this node has no such interface with an address; bring it up, or add this node's \
         interface to INTERFACE (in the chart: interface)"
    )
}

fn is_usable(address: IpAddr, local: &Node) -> bool {
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !is_link_local && !address.is_loopback() && !local.pod_cidrs.iter().any(|subnet| subnet.contains(&address))
}

/// Orders the addresses of an interface. The one with the lowest rank is chosen.
fn rank(net: IpNet, local: &Node) -> [bool; 4] {
    let has_other_family = net.addr().is_ipv6() != local.addresses[0].is_ipv6();
    // The addresses of Services, and virtual addresses that move between nodes, have no subnet.
    let is_single = net.prefix_len() == net.max_prefix_len();
    let is_new = local.chosen_address() != Some(net.addr());
    [has_other_family, !local.addresses.contains(&net.addr()), is_single, is_new]
}
