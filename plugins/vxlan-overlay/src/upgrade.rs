//! What exists only for hosts on which 1d1cf5d has connected containers, or whose `overlay-agent` is still 1d1cf5d.

use cni::json::Node;
use ipnet::IpNet;
use model::{Context, FIREWALL_LAYOUT, LinkKind, Vxlan, preferred_part};

/// Whether a response is of an agent that writes the VXLAN senders to the sets of a previous firewall layout, like
/// 1d1cf5d.
pub(crate) fn has_previous_layout(response: &Node<'_>) -> bool {
    response.number("firewallLayout", 0..=u32::MAX).ok().flatten() < Some(FIREWALL_LAYOUT)
}

/// Whether the network's bridge has an address in each host subnet that the tunnel address selects. 1d1cf5d uses these
/// without a claim, and the other hosts respect that.
pub(crate) fn uses_unclaimed_subnets(context: &Context<'_>, vxlan: &Vxlan, divided: &[(IpNet, u8)]) -> bool {
    let links = context.host.links().unwrap_or_default();
    let device = links.iter().find(|link| matches!(link.kind, LinkKind::Vxlan(existing) if existing.vni == vxlan.vni));
    let addresses = device.and_then(|device| context.host.addresses(device.master).ok()).unwrap_or_default();

    divided.iter().all(|(subnet, prefix)| {
        let host_subnet = preferred_part(*subnet, *prefix, vxlan.local);
        addresses.iter().any(|address| host_subnet.contains(&address.addr()))
    })
}
