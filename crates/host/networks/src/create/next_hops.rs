//! Refuses a new network with gateways or routes that the kernel would refuse in every container.

use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use model::interface::first_address;

use crate::new_network::{NewNetwork, NewSubnet, Route};

/// Checks that containers can use the gateways of `new` and of its `routes`.
pub fn check_next_hops(runtime: &Runtime, new: &NewNetwork, routes: &[Route]) -> Result<(), Error> {
    for NewSubnet { subnet, gateway, range } in &new.subnets {
        let Some(gateway) = gateway.or_else(|| first_address(*subnet)) else { continue };
        if is_broadcast(subnet, gateway) && !new.internal {
            return Err(Error::config(format!("gateway {gateway} is the broadcast address of {subnet}"))
                .with_details("choose another --gateway, or leave it out"));
        }
        if *range == Some((gateway, gateway)) {
            runtime.warn(format!(
                "containers cannot be connected to {} without --ip: its IP range has only the gateway {gateway}",
                new.name
            ));
        }
    }

    // Only `host-local` gets its subnets from the flags.
    if new.subnets.is_empty() {
        return Ok(());
    }
    for Route { destination, gateway, .. } in routes {
        let Some(gateway) = *gateway else { continue };
        let is_on_link =
            new.subnets.iter().any(|new| new.subnet.contains(&gateway) && !is_broadcast(&new.subnet, gateway));
        let problem = match gateway {
            _ if gateway.is_ipv4() != destination.addr().is_ipv4() => "is of the other address family",
            _ if is_on_link || gateway.is_unspecified() => continue,
            IpAddr::V6(gateway) if gateway.is_unicast_link_local() => continue,
            _ => "is not in a subnet of the network",
        };
        let error = Error::config(format!("--route {destination}: the gateway {gateway} {problem}"))
            .with_details("use the address of a container or router in the network");
        // The plugins leave such a default route out of an internal network, so its containers still start.
        if !new.internal || destination.prefix_len() != 0 {
            return Err(error);
        }
        runtime.warn(error);
    }
    Ok(())
}

fn is_broadcast(subnet: &IpNet, address: IpAddr) -> bool {
    address.is_ipv4() && subnet.prefix_len() < 31 && address == subnet.broadcast()
}
