//! Reads a network's subnets, address ranges and other IPAM settings from the `ipam` objects in its configuration.

use std::net::IpAddr;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};
use ipnet::IpNet;
use model::keys::{dhcp, host_local, static_ipam};

use crate::configuration::{NetworkConfig, Plugin};
use crate::plugin_kind::PluginKind;

/// The object `ipam` in a plugin's configuration.
#[derive(Debug)]
pub struct IpamConf<'a>(Node<'a>);

/// A range from which `host-local` assigns addresses.
#[derive(Debug)]
pub struct AddressRange<'a> {
    /// The subnet as it is written, which may be invalid.
    pub subnet: &'a str,
    /// The gateway, if the configuration names one.
    pub gateway: Option<IpAddr>,
    /// `rangeStart`: the first address for containers.
    pub start: Option<IpAddr>,
    /// `rangeEnd`: the last address for containers.
    pub end: Option<IpAddr>,
}

/// An address that the IPAM plugin `static` assigns.
#[derive(Debug)]
pub struct StaticAddress {
    /// The address with its prefix length.
    pub address: IpNet,
    /// The gateway, if the configuration names one.
    pub gateway: Option<IpAddr>,
}

impl Plugin {
    /// Returns the configuration of the IPAM plugin that this plugin calls.
    pub fn ipam(&self) -> Option<IpamConf<'_>> {
        Node::root(&self.conf).object("ipam").ok()?.map(IpamConf)
    }

    /// Returns the name and the configuration of this plugin, and then of its IPAM plugin.
    pub fn with_ipam(&self) -> impl Iterator<Item = (&str, Node<'_>)> {
        let ipam = self.ipam().and_then(|ipam| Some((ipam.name()?, ipam.0)));
        [(self.name.as_str(), Node::root(&self.conf))].into_iter().chain(ipam)
    }
}

impl NetworkConfig {
    /// Returns the configuration of the network's first IPAM plugin.
    pub fn ipam(&self) -> Option<IpamConf<'_>> {
        self.plugins.iter().find_map(Plugin::ipam)
    }

    /// Returns the address ranges of all IPAM plugins.
    pub fn ranges(&self) -> Vec<AddressRange<'_>> {
        self.plugins.iter().filter_map(Plugin::ipam).flat_map(|ipam| ipam.ranges()).collect()
    }

    /// Returns the subnets of all ranges as they are written, without duplicates.
    pub fn subnets(&self) -> Vec<String> {
        let mut subnets = Vec::new();
        for range in self.ranges() {
            if !subnets.iter().any(|known| known == range.subnet) {
                subnets.push(range.subnet.to_owned());
            }
        }
        subnets
    }

    /// Returns the [subnets](Self::subnets) that are valid.
    pub fn ip_subnets(&self) -> Vec<IpNet> {
        self.subnets().iter().filter_map(|subnet| subnet.parse().ok()).collect()
    }

    /// Returns the addresses of the IPAM plugin `static`. Empty if the network has another IPAM plugin.
    pub fn static_addresses(&self) -> Vec<StaticAddress> {
        self.ipam().map(|ipam| ipam.static_addresses()).unwrap_or_default()
    }
}

impl<'a> IpamConf<'a> {
    /// Returns a view of an `ipam` object that is not part of a network yet.
    pub fn new(ipam: Node<'a>) -> Self {
        Self(ipam)
    }

    /// Returns the `ipam` object as JSON, for callers that examine all of its keys.
    pub fn node(&self) -> &Node<'a> {
        &self.0
    }

    /// Whether containers get routes from the key `routes`.
    pub fn has_routes(&self) -> bool {
        host_local::ROUTES.read(&self.0).is_ok_and(|routes| !routes.is_empty())
    }

    /// `type`: the name of the IPAM plugin's executable.
    pub fn name(&self) -> Option<&'a str> {
        self.0.text("type").ok()?
    }

    /// The kind of the IPAM plugin. `None` if `type` is missing.
    pub fn kind(&self) -> Option<PluginKind> {
        self.name().map(PluginKind::from_name)
    }

    /// `dataDir`: the directory in which `host-local` saves its reservations. `None` if the key is not set.
    pub fn data_dir(&self) -> Option<&'a str> {
        host_local::DATA_DIR.get(&self.0).ok()?
    }

    /// `daemonSocketPath`: the socket at which the plugin `dhcp` reaches its daemon. `None` if the key is not set.
    pub fn daemon_socket(&self) -> Option<&'a str> {
        dhcp::DAEMON_SOCKET_PATH.get(&self.0).ok()?
    }

    /// Returns the names and addresses that `host-local` keeps free for other machines.
    pub fn auxiliary_addresses(&self) -> Vec<(&'a str, IpAddr)> {
        let Ok(Some(addresses)) = host_local::AUXILIARY_ADDRESSES.get(&self.0) else { return Vec::new() };
        let entries = addresses.entries().unwrap_or_default();
        entries.into_iter().filter_map(|(name, address)| Some((name, address.as_ip().ok()?))).collect()
    }

    /// Returns the addresses of the IPAM plugin `static`. Empty for other IPAM plugins.
    pub fn static_addresses(&self) -> Vec<StaticAddress> {
        if self.kind() != Some(PluginKind::Static) {
            return Vec::new();
        }
        static_ipam::ADDRESSES.read(&self.0).unwrap_or_default().iter().filter_map(read_static_address).collect()
    }

    /// Returns a copy of this `ipam` object, in which `ranges` keeps only the entries for `subnet`.
    pub fn with_only_subnet(&self, subnet: IpNet) -> Result<Json, Error> {
        let mut sets = Vec::new();
        for set in host_local::RANGES.read(&self.0)? {
            let ranges = set.as_list().unwrap_or_default();
            if ranges.iter().any(|range| host_local::SUBNET.get(range).is_ok_and(|other| other == Some(subnet))) {
                sets.push(set.value().clone());
            }
        }
        let mut ipam = self.0.value().clone();
        ipam.set(host_local::RANGES.name, Json::Array(sets));
        Ok(ipam)
    }

    /// Returns the range that is written directly in `ipam`, followed by the ranges in the list `ranges`.
    fn ranges(&self) -> Vec<AddressRange<'a>> {
        let mut ranges = Vec::from_iter(read_range(&self.0));
        for set in host_local::RANGES.read(&self.0).unwrap_or_default() {
            ranges.extend(set.as_list().unwrap_or_default().iter().filter_map(read_range));
        }
        ranges
    }
}

fn read_range<'a>(range: &Node<'a>) -> Option<AddressRange<'a>> {
    Some(AddressRange {
        subnet: range.text(host_local::SUBNET.name).ok()??,
        gateway: host_local::GATEWAY.get(range).unwrap_or_default(),
        start: host_local::RANGE_START.get(range).unwrap_or_default(),
        end: host_local::RANGE_END.get(range).unwrap_or_default(),
    })
}

fn read_static_address(entry: &Node<'_>) -> Option<StaticAddress> {
    Some(StaticAddress { address: entry.cidr("address").ok()??, gateway: entry.ip("gateway").unwrap_or_default() })
}
