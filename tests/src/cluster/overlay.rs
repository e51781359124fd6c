//! Configurations of `vxlan-overlay` for the hosts of a cluster.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::{Cluster, Family, Node};
use crate::{AddResult, Conf, Sandbox};

/// The number of addresses that each host can assign.
const ADDRESSES_PER_HOST: u128 = 8;

/// An overlay network on all hosts of a cluster.
#[derive(Debug, Clone)]
pub struct Overlay {
    conf: Conf,
    vni: u32,
    port: u16,
    underlay: Family,
    subnets: Vec<IpNet>,
}

impl Overlay {
    /// Creates a network with this VNI and the bridge `br-<name>`, on an IPv4 underlay and without a subnet.
    #[must_use]
    pub fn new(name: &str, vni: u32) -> Self {
        let conf = Conf::new("vxlan-overlay", name).with("bridge", format!("br-{name}")).with("vni", vni);
        Self { conf, vni, port: 4789, underlay: Family::V4, subnets: Vec::new() }
    }

    /// Adds a subnet. Host `n` assigns its addresses from `8n` to `8n+7`.
    ///
    /// # Panics
    /// If `subnet` cannot be parsed.
    #[must_use]
    #[track_caller]
    pub fn subnet(mut self, subnet: &str) -> Self {
        self.subnets.push(subnet.parse().unwrap_or_else(|error| panic!("the subnet {subnet}: {error}")));
        self
    }

    /// Sets the address family of the underlay.
    #[must_use]
    pub fn underlay(mut self, underlay: Family) -> Self {
        self.underlay = underlay;
        self
    }

    /// Sets a key at the top level of the configurations.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.conf = self.conf.with(key, value);
        self
    }

    /// Sets `isDefaultGateway` and `ipMasq`, so that containers reach other networks with the host's address.
    #[must_use]
    pub fn with_nat(mut self) -> Self {
        self.conf = self.conf.with_nat();
        self
    }

    /// Returns the network's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.conf.name()
    }

    /// Returns the name of the network's bridge on each host.
    #[must_use]
    pub fn bridge(&self) -> &str {
        self.conf.bridge_name()
    }

    /// Returns the name of the network's VXLAN device on each host.
    #[must_use]
    pub fn device(&self) -> String {
        format!("vx{}", self.vni)
    }

    /// Returns the UDP port of the tunnels.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sets the UDP port of the tunnels, which is 4789 by default.
    #[must_use]
    pub fn with_port(mut self, port: u16) -> Self {
        self.port = port;
        self.with("port", port)
    }

    /// Attaches a new container on each host.
    ///
    /// # Panics
    /// If ADD fails.
    #[must_use]
    #[track_caller]
    pub fn attach_everywhere(&self, cluster: &Cluster) -> Vec<(Sandbox, AddResult)> {
        cluster.hosts().map(|host| self.attach(cluster, host)).collect()
    }

    /// Attaches a new container on a host. Its name consists of the network's name and the host's number.
    ///
    /// # Panics
    /// If ADD fails.
    #[must_use]
    #[track_caller]
    pub fn attach(&self, cluster: &Cluster, host: &Node) -> (Sandbox, AddResult) {
        host.attach(&self.conf(cluster, host), &format!("{}{}", self.name(), host.number()))
    }

    /// Returns the configuration on a host that assigns only `address`, e.g. for a container that was on another host.
    ///
    /// # Panics
    /// If the address is not in one of the subnets.
    #[must_use]
    #[track_caller]
    pub fn conf_with_address(&self, cluster: &Cluster, host: &Node, address: IpAddr) -> Conf {
        let subnet = self.subnets.iter().find(|subnet| subnet.contains(&address)).expect("an address of the network");
        let range = json!([{ "subnet": subnet.to_string(), "rangeStart": address, "rangeEnd": address }]);
        self.conf(cluster, host).without("ipam").range_set(range)
    }

    /// Returns the configuration on a host, with all other hosts as peers.
    #[must_use]
    pub fn conf(&self, cluster: &Cluster, host: &Node) -> Conf {
        let others = cluster.plan().numbers().filter(|number| *number != host.number());
        let peers: Vec<String> = others.map(|number| cluster.plan().vtep(self.underlay, number).to_string()).collect();
        let local = host.vtep(self.underlay).to_string();
        let conf = self.conf.clone().with("local", local).with("peers", peers);
        self.subnets.iter().fold(conf, |conf, subnet| {
            let first = address(*subnet, ADDRESSES_PER_HOST * host.number() as u128);
            let last = address(*subnet, ADDRESSES_PER_HOST * host.number() as u128 + ADDRESSES_PER_HOST - 1);
            conf.range_set(json!([{ "subnet": subnet.to_string(), "rangeStart": first, "rangeEnd": last }]))
        })
    }
}

/// Returns the address with this number in a subnet.
fn address(subnet: IpNet, number: u128) -> String {
    match subnet.network() {
        IpAddr::V4(network) => {
            let number = u32::try_from(number).expect("the addresses of 25 hosts fit in a subnet");
            IpAddr::from(std::net::Ipv4Addr::from_bits(network.to_bits() + number)).to_string()
        }
        IpAddr::V6(network) => std::net::Ipv6Addr::from_bits(network.to_bits() + number).to_string(),
    }
}
