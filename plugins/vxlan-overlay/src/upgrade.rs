//! Compatibility with hosts on which 0.1.0-beta has attached containers, or whose `overlay-agent` is still 0.1.0-beta.

use cni_protocol::json::Node;
use ipnet::IpNet;
use model::{Context, FIREWALL_LAYOUT, LinkKind, Vxlan, preferred_host_subnet};

/// Returns whether `response` comes from an `overlay-agent` of an old release, such as 0.1.0-beta. Such an agent writes
/// the allowed VXLAN senders to nftables sets that this plugin's firewall rules do not read.
pub(crate) fn has_old_firewall_layout(response: &Node<'_>) -> bool {
    response.number("firewallLayout", 0..=u32::MAX).ok().flatten() < Some(FIREWALL_LAYOUT)
}

/// Returns whether this host still uses host subnets that were chosen by cnm 0.1.0-beta.
///
/// 0.1.0-beta computes a host subnet from the host's tunnel address, without reserving it through `overlay-agent`. This
/// host can keep that range, because the other hosts avoid it even without a reservation.
///
/// `divided` lists the overlay's subnets, each with the prefix length of its host subnets, such as 10.94.0.0/16 and 24.
/// For each subnet, this function computes the host subnet that 0.1.0-beta would choose. It returns `true` if the
/// overlay's bridge has an address in all of these host subnets.
pub(crate) fn uses_unclaimed_subnets(context: &Context<'_>, vxlan: &Vxlan, divided: &[(IpNet, u8)]) -> bool {
    let links = context.host.links().unwrap_or_default();
    let device = links.iter().find(|link| matches!(link.kind, LinkKind::Vxlan(existing) if existing.vni == vxlan.vni));
    let addresses = device.and_then(|device| context.host.addresses(device.master).ok()).unwrap_or_default();

    divided.iter().all(|(subnet, prefix)| {
        let host_subnet = preferred_host_subnet(*subnet, *prefix, vxlan.local);
        addresses.iter().any(|address| host_subnet.contains(&address.addr()))
    })
}
