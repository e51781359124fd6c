//! Chooses the interfaces of the [routing block](model::SharedResource::RoutingBlock).

use std::collections::BTreeSet;

use cni_protocol::Error;
use model::{BlockedInterfaces, Family, Kernel, Link, LinkKind, Netns, is_endpoint_group};

use super::ip_forwarding;
use crate::resources::link::is_created_by_cnm;

/// Creates the routing block if the host does not forward `family` yet. Call it before forwarding is enabled.
pub fn block_routing(kernel: &mut dyn Kernel, family: Family) -> Result<(), Error> {
    if kernel.sysctl(Netns::Host, &ip_forwarding::sysctl(family).key)?.as_deref() != Some("0") {
        return Ok(());
    }
    let interfaces = find_interfaces(kernel, family)?;
    if interfaces.inputs.is_empty() {
        return Ok(());
    }
    Ok(kernel.firewall().block_routing(family, interfaces)?)
}

fn find_interfaces(kernel: &mut dyn Kernel, family: Family) -> Result<BlockedInterfaces, Error> {
    let links = kernel.select_links(&|link| !is_created_by_cnm(link) && !is_endpoint_group(link.group))?;
    let uplinks = BTreeSet::from_iter(kernel.default_routes(Netns::Host)?.iter().map(|route| route.link));

    let mut interfaces = BlockedInterfaces::default();
    for link in links.iter().filter(|link| link.name != "lo" && link.port.is_none()) {
        let is_bridge = matches!(link.kind, LinkKind::Bridge { .. });
        let is_uplink = uplinks.contains(&link.index) && (is_bridge || link.kind.name() == "ppp");
        if is_uplink || is_network_card(link) || link.kind == LinkKind::Veth {
            interfaces.outputs.insert(link.name.clone());
            if !is_forwarding(kernel, family, link)? {
                interfaces.inputs.insert(link.name.clone());
            }
            if is_bridge {
                interfaces.bridges.insert(link.name.clone());
            }
        } else if is_bridge && links.iter().any(|port| port.master == link.index && is_network_card(port)) {
            // The bridge leads to a LAN. It may also have containers or virtual machines, which must still get out.
            interfaces.outputs.insert(link.name.clone());
        }
    }
    Ok(interfaces)
}

/// Whether `link` is a network card, or is stacked on one. Tunnels and bridges are not.
fn is_network_card(link: &Link) -> bool {
    // Hardware has no kind.
    ["", "bond", "team", "vlan", "macvlan", "ipvlan", "dsa", "ipoib"].contains(&link.kind.name())
}

/// Whether `link` forwards its incoming packets, although the host-wide sysctl is off.
fn is_forwarding(kernel: &mut dyn Kernel, family: Family, link: &Link) -> Result<bool, Error> {
    let name = &link.name;
    let key = match family {
        Family::V4 => format!("net/ipv4/conf/{name}/forwarding"),
        Family::V6 => format!("net/ipv6/conf/{name}/force_forwarding"),
    };
    Ok(kernel.sysctl(Netns::Host, &key)?.is_some_and(|value| value != "0"))
}
