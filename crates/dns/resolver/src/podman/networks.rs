//! Finds the networks of podman's own driver `bridge` that a container is in.

use std::net::IpAddr;

use engine_client::podman::internals::{DnsBridge, ROOTFUL_DIRECTORY};
use ipnet::IpNet;
use linux::Linux;
use model::{Kernel, KernelError, LinkName, Netns};
use resolver_client::read_podman_directories;

use crate::networks::foreign_addresses::ForeignAddress;

/// The networks with container DNS. Most containers have none.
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
            let mut servers = list_addresses(&bridge.network_interface).map_err(|error| error.to_string())?;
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

/// Lists the addresses of a bridge. The bridge of a network without containers does not exist.
fn list_addresses(bridge: &str) -> Result<Vec<IpNet>, KernelError> {
    let mut host = Linux::open(None)?;
    match host.link(Netns::Host, &LinkName::Name(bridge.to_owned()))? {
        Some(link) => host.addresses(Netns::Host, link.index),
        None => Ok(Vec::new()),
    }
}
