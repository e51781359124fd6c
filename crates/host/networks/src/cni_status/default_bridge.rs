//! Finds and explains subnet conflicts of the built-in network `bridge`, whose fixed subnet may overlap a subnet that
//! the host already uses.

use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use ipnet::IpNet;
use linux::Linux;
use model::interface::first_address;
use model::{Kernel, LinkName, Netns};

use crate::store::subnets::{UsedSubnet, find_overlap, of_host, of_host_dns_servers};

pub(crate) const NAME: &str = "bridge";
const BRIDGE_DEVICE: &str = "cnm0";

/// Whether a network is the built-in `bridge`, which the user can replace with
/// `cnm network create --subnet SUBNET bridge`.
pub(crate) fn is_built_in_bridge(network: &NetworkConfig) -> bool {
    network.name == NAME && network.is_built_in()
}

/// Fails if the first container of the built-in `bridge` would take a route or a DNS server from the host. A server at
/// one of the `requested` addresses is that container.
///
/// A route to a larger subnet is no conflict, because many VPNs route all of 10.0.0.0/8.
pub(crate) fn check_subnet_is_free(network: &NetworkConfig, requested: &[IpAddr]) -> Result<(), Error> {
    let device = LinkName::Name(BRIDGE_DEVICE.to_owned());
    if !is_built_in_bridge(network) || Linux::open(None)?.link(Netns::Host, &device)?.is_some() {
        return Ok(());
    }

    let used = of_host()?;
    let servers = of_host_dns_servers();
    for subnet in network.ip_subnets() {
        let is_hidden = |server: &&UsedSubnet| {
            let address = server.subnet.addr();
            let is_own = requested.contains(&address) || first_address(subnet) == Some(address);
            let wins_against_bridge = |route: IpNet| route.contains(&address) && subnet.contains(&route);
            subnet.contains(&address) && !is_own && !used.iter().any(|route| wins_against_bridge(route.subnet))
        };
        if let Some(other) = used.iter().find(|other| other.subnet == subnet).or(servers.iter().find(is_hidden)) {
            return Err(Error::config(describe_overlap(other)).with_details(advice()));
        }
    }
    Ok(())
}

fn describe_overlap(other: &UsedSubnet) -> String {
    format!("the built-in network {NAME} overlaps the {}", other.user)
}

fn advice() -> String {
    format!("give the network a free subnet, for example: cnm network create --subnet 172.29.0.0/16 {NAME}")
}

/// Replaces the advice in a plugin's `error` if `network` is the built-in `bridge` and overlaps one of the host's
/// subnets. The new advice is `cnm network create --subnet`, because a built-in network has no file to edit.
pub(crate) fn explain(network: &NetworkConfig, error: Error) -> Error {
    if !is_built_in_bridge(network) {
        return error;
    }
    let mut used = of_host().unwrap_or_default();
    // Ignore the addresses and routes of the network's own bridge device, because they are no conflict. `subnet.user`
    // is a description that ends with the link's name, like `address 10.0.0.1/24 of eth0`.
    used.retain(|subnet| !subnet.user.ends_with(&format!(" {BRIDGE_DEVICE}")));
    match network.ip_subnets().iter().find_map(|subnet| find_overlap(&used, subnet)) {
        Some(other) => error.with_details(format!("{}; {}", describe_overlap(other), advice())),
        None => error,
    }
}
