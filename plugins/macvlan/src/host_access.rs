//! Lets the host reach the containers of a macvlan network. The key `hostAccess` enables this.
//!
//! The kernel does not pass frames between a macvlan and its parent. So the host cannot reach the containers through
//! the parent, and needs a macvlan of its own.
//!
//! On the parent, the host may already have an address of the same subnet, and must still reach the subnet's other
//! machines through the parent. A second route to the subnet could divert that traffic. So the address of the host's
//! macvlan has the prefix length 32 or 128, and the host gets one route for each container.

use std::net::IpAddr;

use cni_protocol::{Error, Ip};
use ipnet::IpNet;
use model::{
    Address, AttachmentId, Family, Join, KernelNames, LinkKind, LinkSpec, MacvlanMode, Netns, Resource, Route,
    SharedResource,
};

use crate::Macvlan;

pub(crate) fn link(name: &str, network: &Macvlan) -> LinkSpec {
    let sysctl = |key: &str, value: &str| (key.replace("LINK", name), value.to_owned());
    // Limit ARP on this macvlan to the macvlan's own address. By default, Linux would also use the parent interface's
    // addresses in ARP replies and requests here.
    let initial_sysctls = vec![
        sysctl("net/ipv4/conf/LINK/arp_ignore", "1"),
        sysctl("net/ipv4/conf/LINK/arp_announce", "2"),
        // Ignore router advertisements on this macvlan, so that they cannot change the host's routes.
        sysctl("net/ipv6/conf/LINK/accept_ra", "0"),
    ];
    let kind = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    let parent = network.parent();
    LinkSpec { parent, mtu: network.mtu, up: true, initial_sysctls, ..LinkSpec::new(name, kind) }
}

/// Describes what the host needs to reach a container: addresses on the host's macvlan, and routes to the
/// container's addresses `ips`. Appends them to `join`.
pub(crate) fn add_addresses_and_routes(
    join: &mut Join,
    network: &Macvlan,
    attachment: &AttachmentId,
    ips: &[Ip],
) -> Result<(), Error> {
    let link = network.host_macvlan();
    for family in Family::BOTH {
        let container_ips: Vec<&Ip> = ips.iter().filter(|ip| Family::of(ip.address.addr()) == family).collect();
        if container_ips.is_empty() {
            continue;
        }

        // `hostAddress` may be omitted only in an internal network. Such a network has no router, so its gateway
        // address is free, and the host takes that address.
        let address = if network.host_addresses.is_empty() {
            container_ips.iter().find_map(|ip| ip.gateway)
        } else {
            network.host_addresses.iter().copied().find(|address| Family::of(*address) == family)
        };
        let Some(address) = address else { continue };
        check_address(address, &container_ips)?;

        let address = Address::without_dad(IpNet::from(address));
        // `force` replaces the link's earlier address, for example after `hostAddress` has changed.
        join.network.push(SharedResource::Address { link: link.clone(), address, force: true });
        join.endpoint.extend(container_ips.iter().map(|ip| {
            // DEL finds this route by its metric.
            let priority = attachment.route_metric();
            let scope = Some(Route::SCOPE_LINK);
            let route = Route { priority, scope, ..Route::new(IpNet::from(ip.address.addr()), None) };
            Resource::Route { netns: Netns::Host, link: link.clone(), route }
        }));
    }
    let host_has_address = !join.network.is_empty();
    if !host_has_address {
        return Err(Error::config("hostAddress: the containers have no address of the same family (IPv4 or IPv6)")
            .with_details("choose an address in the subnet of the containers"));
    }
    Ok(())
}

/// Checks that the host's `address` is a usable address in the container's subnet, and is not one of `container_ips`.
fn check_address(address: IpAddr, container_ips: &[&Ip]) -> Result<(), Error> {
    let mut is_in_subnet = false;
    for ip in container_ips {
        if ip.address.addr() == address {
            let msg = format!("hostAddress: the IPAM plugin has assigned {address} to a container");
            return Err(Error::config(msg).with_details(
                "choose an address that the plugin does not assign (for host-local: below rangeStart or above \
                 rangeEnd), or make the plugin's range smaller",
            ));
        }
        let net = ip.address;
        // IPv6 has no broadcast address, nor have IPv4 subnets with the prefix length 31 or 32.
        let has_broadcast = address.is_ipv4() && net.prefix_len() < 31;
        if has_broadcast && (address == net.network() || address == net.broadcast()) {
            return Err(Error::config(format!(
                "hostAddress: {address} is the network address or the broadcast address of the subnet"
            ))
            .with_details("choose another address in the subnet"));
        }
        is_in_subnet |= net.contains(&address);
    }
    if is_in_subnet {
        return Ok(());
    }
    Err(Error::config(format!("hostAddress: {address} is not in the subnet of the containers"))
        .with_details("containers could not reach this address directly; choose an address in their subnet"))
}
