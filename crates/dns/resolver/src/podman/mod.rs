//! Containers that are also in networks of podman's own driver `bridge`.
//!
//! podman writes the servers of all networks into `resolv.conf`, in any order, and a client accepts the first response.
//! So queries to the gateways of podman's bridges are redirected to cnm's resolver, too. If no network of cnm has a
//! name, the resolver asks podman's DNS server, aardvark-dns.
//!
//! Every query for aardvark-dns is sent from the container's network namespace. So a container that only pretends to be
//! in such a network gains nothing.

mod aardvark;
mod resolv_conf;

use std::net::IpAddr;

use engine_client::podman::internals::{DnsBridge, ROOTFUL_DIRECTORY};
use ipnet::IpNet;
use resolver_client::read_podman_directories;

pub(crate) use self::aardvark::Aardvark;
pub(crate) use self::resolv_conf::ContainerResolvConf;
use crate::networks::foreign_addresses::{ForeignAddress, list_on_bridge};

/// The networks with container DNS of podman's own driver `bridge` that a container is in. Most containers have none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PodmanNetworks {
    /// The addresses of aardvark-dns, with the prefix lengths of their subnets. IPv4 comes first.
    servers: Vec<IpNet>,
    /// Whether one of the networks is not internal, so that aardvark-dns forwards the container's queries.
    pub(crate) is_open: bool,
    /// Whether such a network has upstream servers of its own.
    pub(crate) has_upstream_servers: bool,
}

impl PodmanNetworks {
    /// Finds the networks whose bridge on the host shares a subnet with one of the container's `addresses`.
    pub(crate) fn find(addresses: &[ForeignAddress]) -> Result<Self, String> {
        let mut networks = Self::default();
        let addresses = Vec::from_iter(addresses.iter().filter(|foreign| foreign.is_on_veth));
        if addresses.is_empty() {
            return Ok(networks);
        }

        for bridge in read_bridges()? {
            let mut servers = list_on_bridge(&bridge.network_interface).map_err(|error| error.to_string())?;
            servers.retain(|server| {
                bridge.has_server_at(server.addr())
                    && addresses.iter().any(|foreign| foreign.address.trunc() == server.trunc())
            });
            if !servers.is_empty() && !bridge.internal {
                networks.is_open = true;
                networks.has_upstream_servers |= bridge.has_upstream_servers();
            }
            networks.servers.extend(servers);
        }
        networks.servers.sort();
        networks.servers.dedup();
        Ok(networks)
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = IpAddr> {
        self.servers.iter().map(IpNet::addr)
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.servers.iter().any(|subnet| subnet.contains(&address))
    }
}

fn read_bridges() -> Result<Vec<DnsBridge>, String> {
    let mut bridges = Vec::new();
    for directory in read_podman_directories(ROOTFUL_DIRECTORY).map_err(|error| error.to_string())? {
        bridges.extend(DnsBridge::read_all(&directory).map_err(|error| error.to_string())?);
    }
    Ok(bridges)
}
