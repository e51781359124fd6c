//! Converts podman's published ports to the CNI capability `portMappings`.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv6Addr};

use cni_runtime::port_mapping;
use cni_runtime::runtime::is_rootless_podman;
use networks::new_network::IpamDriver;
use networks::store::podman::PodmanNetwork;
use serde::Deserialize;
use serde_json::{Value, json};

/// Consecutive published ports, as in `-p 8080-8082:80-82`. The field `range` is the number of ports.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct PortMapping {
    #[serde(default)]
    host_ip: String,
    host_port: u16,
    container_port: u16,
    #[serde(default)]
    protocol: String,
    #[serde(default)]
    range: u16,
}

/// One published port, without its host address.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Port<'a> {
    protocol: &'a str,
    host_port: u32,
    container_port: u32,
}

/// A container's published ports in one network.
#[derive(Default)]
pub(crate) struct NetworkPorts {
    /// The entries of `portMappings`.
    pub(crate) entries: Vec<Value>,
    /// The first host port that the network cannot publish.
    pub(crate) skipped: Option<u32>,
}

/// Whether a network's `portmap` takes ports at `::1`, which only a program like pasta can forward.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ipv6Loopback {
    Accepted,
    Refused,
}

impl NetworkPorts {
    /// Selects the ports that `network` publishes.
    ///
    /// podman 6's `default_host_ips` can put `::1` beside 127.0.0.1 on every port. So if a port also has another host
    /// address, it is only left out at `::1`. `portmap` refuses a port that would answer nowhere.
    pub(crate) fn select(mappings: &[PortMapping], network: &PodmanNetwork, loopback: Ipv6Loopback) -> Self {
        let (at_loopback, elsewhere): (Vec<_>, Vec<_>) =
            mappings.iter().partition(|mapping| mapping.is_at(Ipv6Addr::LOCALHOST));
        let at_loopback: HashSet<Port<'_>> = at_loopback.into_iter().flat_map(PortMapping::split).collect();
        let elsewhere: HashSet<Port<'_>> = elsewhere.into_iter().flat_map(PortMapping::split).collect();

        let mut selected = Self::default();
        for mapping in mappings {
            let may_omit = loopback == Ipv6Loopback::Refused && mapping.is_at(Ipv6Addr::LOCALHOST);
            for port in mapping.split().filter(|port| !(may_omit && elsewhere.contains(port))) {
                if !mapping.is_for(network) {
                    selected.skipped.get_or_insert(port.host_port);
                    continue;
                }
                let mut entry = json!({
                    "hostPort": port.host_port, "containerPort": port.container_port, "protocol": port.protocol
                });
                if !mapping.host_ip.is_empty() {
                    entry["hostIP"] = json!(mapping.host_ip);
                }
                // podman reserves the port with a listening socket, in which a connection to `::1` would hang.
                let reserves_loopback = mapping.is_at(Ipv6Addr::UNSPECIFIED) || at_loopback.contains(&port);
                if reserves_loopback && port.protocol == "tcp" && !is_rootless_podman() {
                    entry["closesLoopback"] = json!(true);
                }
                selected.entries.push(entry);
            }
        }
        selected
    }
}

impl PortMapping {
    /// Whether `network` can publish these ports. podman passes them to each of the container's networks, also to one
    /// that has no addresses, or lacks the family of the host address.
    fn is_for(&self, network: &PodmanNetwork) -> bool {
        if network.ipam_driver() == IpamDriver::NoAddresses {
            return false;
        }
        let subnets = network.subnets.as_deref().unwrap_or_default();
        match self.host_ip.parse::<IpAddr>() {
            Ok(host) if !host.is_unspecified() && !subnets.is_empty() => {
                subnets.iter().any(|entry| entry.subnet.addr().is_ipv4() == host.to_canonical().is_ipv4())
            }
            _ => true,
        }
    }

    /// Returns one CNI mapping for each port of the range.
    pub(crate) fn to_cni(&self) -> impl Iterator<Item = port_mapping::PortMapping> {
        self.split().filter_map(|port| {
            Some(port_mapping::PortMapping {
                host_port: port.host_port.try_into().ok()?,
                container_port: port.container_port.try_into().ok()?,
                protocol: port.protocol.to_owned(),
                host_ip: Some(self.host_ip.clone()).filter(|host| !host.is_empty()),
            })
        })
    }

    fn is_at(&self, address: Ipv6Addr) -> bool {
        self.host_ip.parse() == Ok(address)
    }

    /// Splits a range into its ports, because CNI has no port ranges.
    fn split(&self) -> impl Iterator<Item = Port<'_>> {
        (0..u32::from(self.range.max(1))).map(|offset| Port {
            protocol: if self.protocol.is_empty() { "tcp" } else { &self.protocol },
            host_port: u32::from(self.host_port) + offset,
            container_port: u32::from(self.container_port) + offset,
        })
    }
}
