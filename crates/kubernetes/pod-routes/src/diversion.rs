//! Finds the policy routing rules that take packets for pods away from cnm's routes, as a VPN client's rules do.

use std::net::IpAddr;

use ipnet::IpNet;
use linux::Linux;
use linux::routing_table::{Packet, RoutingTable, Source};
use model::interface::first_address;
use model::{Kernel, LinkKind, LinkName, Netns, Problem, Severity};

use crate::{device, pod_subnets};

/// Returns a problem if another table than `main` routes the packets from the `pod_cidr` of this node to `address`.
/// `pods` says whose address that is.
pub fn find_diversion(
    pod_cidr: IpNet,
    address: IpAddr,
    pods: &str,
    severity: Severity,
) -> anyhow::Result<Option<Problem>> {
    let packet = Packet { to: address, from: first_address(pod_cidr).map(Source::local), mark: 0 };
    let mut table = RoutingTable::open()?;
    let Some(route) = table.route(packet)?.filter(|route| route.is_by_rule()) else { return Ok(None) };
    let Some(link) = Linux::open(None)?.link(Netns::Host, &LinkName::Index(route.links[0]))? else { return Ok(None) };

    // An administrator's table may have copies of cnm's routes.
    let leads_to_pod = link.kind == LinkKind::Veth && route.dst == IpNet::from(address);
    if leads_to_pod || [device::VXLAN_DEVICE, device::WIREGUARD_DEVICE].contains(&link.name.as_str()) {
        return Ok(None);
    }
    let msg = format!("{} takes the packets for {pods}", table.describe(packet, &route, &link.name)?);
    Ok(Some(Problem::new(severity, msg, advise_exception(pod_cidr)?)))
}

/// Returns the remedy for a rule that diverts packets for the pods of `pod_cidr`. It covers the pods of all nodes.
pub fn advise_exception(pod_cidr: IpNet) -> anyhow::Result<String> {
    let mut subnets = pod_subnets::load()?;
    if !subnets.iter().any(|subnet| subnet.contains(&pod_cidr)) {
        subnets.push(pod_cidr);
    }
    let command = |subnet: &IpNet| {
        let ip = if subnet.addr().is_ipv6() { "ip -6" } else { "ip" };
        format!("{ip} rule add to {subnet} lookup main priority 1")
    };
    Ok(format!(
        "configure the program that has added the rule, such as a VPN client, to exclude the cluster's --cluster-cidr; \
         to override the rule for the present nodes until the next boot, run on this node: {}",
        Vec::from_iter(subnets.iter().map(command)).join("; ")
    ))
}
