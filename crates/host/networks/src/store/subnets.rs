//! Finds the subnets that networks and the host use, so that a new network gets a free one.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::id::short_id;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use ipnet::IpNet;
use linux::Linux;
use model::keys::host_local::SUBNET;
use model::{ALL_LINKS, AllowEntry, AllowedPeer, Kernel, Netns};
use resolver_client::ResolvConf;

use crate::store::docker::{self, DockerNetwork};
use crate::store::podman;
use crate::store::unlisted::Unlisted;

/// The minimum prefix length of a route whose destination counts as a used subnet. A route with a shorter prefix is a
/// default route or stands in for one, like a VPN's route to 0.0.0.0/1.
pub const MIN_ROUTE_PREFIX: u8 = 4;

/// A subnet that a network or the host already uses, so a new network must not overlap it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsedSubnet {
    /// The subnet's network address and prefix length.
    pub subnet: IpNet,
    /// What uses the subnet, for error messages, like `subnet 10.7.0.0/24 of network web`.
    pub user: String,
}

/// The first used subnet that overlaps `subnet`.
pub fn find_overlap<'a>(used: &'a [UsedSubnet], subnet: &IpNet) -> Option<&'a UsedSubnet> {
    used.iter().find(|other| overlap(&other.subnet, subnet))
}

/// Whether two subnets have a common address.
pub(crate) fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

/// Returns the subnets of these networks:
///
/// - The given `networks`.
/// - The networks that have a file, but are not in `networks`, such as nerdctl's.
/// - podman's netavark networks.
/// - New Docker overlay networks that are not in `networks` yet. Docker passes only a network's id to cnm's driver, and
///   the network appears in `networks` only after the driver has fetched its name.
///
/// # Errors
/// If a network's file cannot be read.
pub fn of_networks(runtime: &Runtime, networks: &[NetworkConfig]) -> Result<Vec<UsedSubnet>, Error> {
    let unlisted = Unlisted::read(runtime, networks)?;
    let mut used = Vec::new();
    for network in networks.iter().chain(&unlisted.networks) {
        for subnet in network.ip_subnets() {
            used.push(UsedSubnet { subnet, user: format!("subnet {subnet} of network {}", network.name) });
        }
    }
    for file in &unlisted.invalid_files {
        for subnet in file.values(SUBNET.name).into_iter().filter_map(|subnet| subnet.parse::<IpNet>().ok()) {
            used.push(UsedSubnet { subnet, user: format!("subnet {subnet} in {}", file.path.display()) });
        }
    }

    for (name, subnets) in podman::subnets_by_network() {
        for subnet in subnets {
            used.push(UsedSubnet { subnet, user: format!("subnet {subnet} of podman's network {name}") });
        }
    }

    for (_, network) in docker::read_all() {
        let Some(DockerNetwork { id, subnets, .. }) = network.ok().filter(|network| network.name.is_none()) else {
            continue;
        };
        let user = |subnet| format!("subnet {subnet} of Docker's network {}", short_id(&id));
        used.extend(subnets.into_iter().map(|subnet| UsedSubnet { subnet, user: user(subnet) }));
    }
    Ok(used)
}

/// The subnets of the host's addresses and routes.
pub fn of_host() -> Result<Vec<UsedSubnet>, Error> {
    let mut host = Linux::open(None)?;
    let addresses = host.all_addresses(Netns::Host)?;
    let mut used = Vec::new();
    // Skip the links that have a master. A bridge's ports have neither addresses nor routes, and a VRF's links use
    // another routing table.
    for link in host.links(Netns::Host, ALL_LINKS)?.into_iter().filter(|link| link.master == 0) {
        for (_, address) in addresses.iter().filter(|(index, _)| *index == link.index) {
            used.push(UsedSubnet { subnet: address.trunc(), user: format!("address {address} of {}", link.name) });
        }
        for route in host.routes(Netns::Host, link.index)? {
            if route.dst.prefix_len() >= MIN_ROUTE_PREFIX {
                used.push(UsedSubnet { subnet: route.dst, user: format!("route to {} by {}", route.dst, link.name) });
            }
        }
    }
    Ok(used)
}

/// Returns the other machines that the host asks for names. Unreadable files are skipped.
pub fn host_dns_servers() -> BTreeSet<IpAddr> {
    let files = ResolvConf::PATHS_WITH_UPSTREAM.iter().filter_map(|file| ResolvConf::read_at(Path::new(file)).ok());
    let servers = files.flat_map(|file| file.nameservers).filter_map(|server| server.parse::<IpAddr>().ok());
    servers.filter(|server| !server.is_loopback() && linux::is_own_address(*server) != Ok(true)).collect()
}

/// Returns the addresses that an automatic subnet avoids, although a user may choose them.
pub fn of_host_dns_servers() -> Vec<UsedSubnet> {
    let describe = |server: IpAddr| UsedSubnet { subnet: server.into(), user: format!("host's DNS server {server}") };
    host_dns_servers().into_iter().map(describe).collect()
}

/// Returns the warning for a network whose subnet contains a DNS server of the host.
pub fn describe_hidden_dns_server(server: IpAddr) -> Error {
    Error::config(format!(
        "its subnet contains the host's DNS server {server}, which the host cannot reach while the network has containers"
    ))
    .with_details("unless that server is its gateway or container, create the network again with another subnet")
}

/// The subnets of this host's bridge networks, including podman's own.
///
/// In an overlay's allow-list, an entry for them concerns only this host, because another host may use the same subnet
/// for something else.
#[derive(Default)]
pub(crate) struct LocalSubnets(Vec<IpNet>);

impl LocalSubnets {
    pub(crate) fn read(runtime: &Runtime) -> Result<Self, Error> {
        let networks = super::networks(runtime)?;
        let mut subnets = Vec::new();
        for network in &networks {
            let kind = network.main_plugin().kind();
            if kind == PluginKind::Ptp || (kind == PluginKind::Bridge && !network.driver_conf().is_unmanaged()?) {
                subnets.extend(network.ip_subnets());
            }
        }
        subnets.extend(podman::own_bridge_subnets());
        Ok(Self(subnets))
    }

    /// Whether an entry lies in one of the subnets.
    pub(crate) fn contain(&self, entry: &AllowEntry) -> bool {
        matches!(&entry.peer, AllowedPeer::Subnet(subnet) if self.0.iter().any(|local| local.contains(subnet)))
    }
}
