//! Divides an overlay's subnets between its hosts, so that all hosts can have the same configuration.
//!
//! Normally `overlay-agent` claims this host's host subnets. Without the agent, a host subnet is derived from the last
//! bits of the host's VXLAN tunnel address ([`model::preferred_host_subnet`]).
//!
//! [`Division::apply`] rewrites the configuration of the IPAM plugin host-local accordingly. For example, with the
//! subnet 10.94.0.0/16 and the host subnet 10.94.7.0/24, host-local gets the range from 10.94.7.1 to 10.94.7.254.
//!
//! A subnet is divided if the configuration sets `hostPrefix`, or if the network has a control plane. But if the user
//! has chosen this host's range with `rangeStart` or `rangeEnd`, that range is kept.

use std::net::IpAddr;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Error, Request};
use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};
use model::interface::first_address;
use model::keys::host_local::{GATEWAY, RANGE_END, RANGE_START, RANGES, SUBNET};
use model::keys::vxlan_overlay::HOST_PREFIX;
use model::plugin_kind::PluginKind;
use model::{Mac, default_host_prefix, offset_address, preferred_host_subnet};

/// The keys of `ipam` that describe a range.
const RANGE_KEYS: [&str; 5] = [SUBNET.name, RANGE_START.name, RANGE_END.name, GATEWAY.name, HOST_PREFIX.name];

/// The host subnets that `overlay-agent` has reserved for this host's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostSubnets {
    pub(crate) subnets: Vec<IpNet>,
    /// The address of this host in each subnet of the network.
    pub(crate) gateways: Vec<IpAddr>,
    /// The MAC address that `overlay-agent` has chosen for this host's gateway.
    pub(crate) gateway_mac: Option<Mac>,
    /// Addresses in this host's ranges that must not be assigned, because containers on other hosts use them.
    pub(crate) used: Vec<IpAddr>,
}

impl HostSubnets {
    /// Returns whether one of this host's address ranges lies in `subnet`.
    pub(crate) fn has_range_in(&self, subnet: IpNet) -> bool {
        self.subnets.iter().any(|host_subnet| subnet.contains(host_subnet))
    }
}

/// The subnets of the network, and the host subnets from which this host assigns addresses.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Subnets {
    pub(crate) network: Vec<IpNet>,
    /// The address ranges from which this host assigns container addresses:
    ///
    /// - For each subnet in `divided`, this host's share of it.
    /// - For each other subnet, the configured range (`rangeStart` to `rangeEnd`) as CIDR blocks. These ranges are left
    ///   out if the network has no control plane.
    pub(crate) host: Vec<IpNet>,
    /// The subnets that are divided between the hosts, each with the prefix length of one host's range.
    pub(crate) divided: Vec<(IpNet, u8)>,
    /// The `ipam` object that host-local receives, limited to this host's address ranges.
    pub(crate) ipam: Json,
}

/// The inputs for dividing an overlay's subnets into a separate address range for each host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Division<'a> {
    /// Tunnel address of this host.
    pub(crate) local: IpAddr,
    /// The tunnel addresses of the other hosts that the configuration lists.
    pub(crate) peers: &'a [IpAddr],
    /// Whether the network has a control plane.
    pub(crate) has_control_plane: bool,
    /// Whether the host is the gateway of its containers.
    pub(crate) is_gateway: bool,
    /// Whether this is a Kubernetes pod network.
    ///
    /// If so, a configured range like 10.42.1.1 to 10.42.1.254 is reported to `overlay-agent` as one subnet,
    /// 10.42.1.0/24, which is the node's `podCIDR`. In other networks, such a range is reported as the many small CIDR
    /// blocks that cover it exactly.
    pub(crate) pod_network: bool,
    /// The ranges that `overlay-agent` has reserved for this host.
    pub(crate) claimed: Option<&'a HostSubnets>,
}

impl Division<'_> {
    /// Limits each subnet in host-local's configuration to this host's address ranges. Returns `None` if the
    /// configuration needs no change, or the IPAM plugin is not host-local.
    pub(crate) fn apply(&self, request: &Request) -> Result<Option<Subnets>, Error> {
        let Some(ipam) = request.ipam()? else { return Ok(None) };
        let kind = ipam.text("type")?.map(PluginKind::from_similar_name);
        if !matches!(kind, Some(PluginKind::HostLocal | PluginKind::HostLocalIpam)) {
            return Ok(None);
        }

        let mut subnets =
            Subnets { network: Vec::new(), host: Vec::new(), divided: Vec::new(), ipam: ipam.value().clone() };
        let mut range_sets = Vec::new();
        if SUBNET.get(&ipam)?.is_some() {
            range_sets.push(Json::Array(self.convert_range(&ipam, &mut subnets)?));
        }
        for set in RANGES.read(&ipam)? {
            let ranges = set.as_list()?;
            let ranges = ranges.iter().map(|range| self.convert_range(range, &mut subnets));
            range_sets.push(Json::Array(ranges.collect::<Result<Vec<_>, _>>()?.concat()));
        }

        if subnets.host.is_empty() && !self.has_control_plane {
            return Ok(None);
        }
        // Keys such as `subnet` directly in `ipam` describe one range. Remove them, because `range_sets` includes that
        // range.
        for key in RANGE_KEYS {
            subnets.ipam.remove(key);
        }
        subnets.ipam.set(RANGES.name, Json::Array(range_sets));
        Ok(Some(subnets))
    }

    /// Converts a configured range into the host-local ranges from which this host assigns addresses, and adds their
    /// subnets to `subnets`.
    ///
    /// Each returned range keeps the overlay's whole `subnet`, and is limited only by `rangeStart` and `rangeEnd`. So a
    /// container that moves here from another host can still request its old address.
    fn convert_range(&self, range: &Node<'_>, subnets: &mut Subnets) -> Result<Vec<Json>, Error> {
        let subnet = range.required_cidr(SUBNET.name)?;
        subnets.network.push(subnet.trunc());
        let start = RANGE_START.get(range)?;
        let end = RANGE_END.get(range)?;
        let gateway = GATEWAY.get(range)?;
        let prefix = HOST_PREFIX.get_in(range, 1..=128_u8)?;

        let has_bounds = start.is_some() || end.is_some();
        let wants_division = prefix.is_some() || self.has_control_plane;
        if has_bounds || !wants_division {
            // If the network has a control plane, each host needs its own gateway address. `rangeStart` differs between
            // the hosts, so use it as the gateway unless `gateway` is set.
            let host_gateway = if self.has_control_plane && self.is_gateway { start } else { None };
            if self.has_control_plane {
                // List the range, so that `overlay-agent` can detect another host that assigns the same addresses. That
                // happens if both hosts ran `cnm network create` with the same `--ip-range`.
                let first = start.unwrap_or(subnet.network());
                let last = end.unwrap_or(subnet.broadcast());
                if self.pod_network
                    && let Some(pod_cidr) = subnet_with_addresses(first, last)
                {
                    subnets.host.push(pod_cidr);
                } else {
                    subnets.host.extend(subnets_of_range(first, last));
                }
            }
            return Ok(vec![range_conf(subnet, start, end, gateway.or(host_gateway))]);
        }

        let subnet = subnet.trunc();
        let prefix = check_host_prefix(range, subnet, prefix)?;
        subnets.divided.push((subnet, prefix));
        let mut host_subnets = self.claimed.map(|claimed| claimed.subnets.clone()).unwrap_or_default();
        host_subnets.retain(|host_subnet| subnet.contains(host_subnet));
        if host_subnets.is_empty() {
            host_subnets.push(self.select_host_subnet(subnet, prefix)?);
        }

        let gateway = gateway.or(self.host_gateway(subnet, host_subnets[0]));
        let used = self.claimed.map_or(&[][..], |claimed| &claimed.used);
        let mut ranges = Vec::new();
        for host_subnet in &host_subnets {
            for (first, last) in free_ranges(*host_subnet, used) {
                ranges.push(range_conf(subnet, Some(first), Some(last), gateway));
            }
        }
        subnets.host.extend(host_subnets);
        Ok(ranges)
    }

    /// Returns this host's gateway address in `subnet`: the address that `overlay-agent` has reserved for this host, or
    /// else the first address of `host_subnet`. Returns `None` if the host is not a gateway.
    fn host_gateway(&self, subnet: IpNet, host_subnet: IpNet) -> Option<IpAddr> {
        if !self.is_gateway {
            return None;
        }
        let claimed = self.claimed.map_or(&[][..], |claimed| &claimed.gateways);
        claimed.iter().copied().find(|address| subnet.contains(address)).or_else(|| first_address(host_subnet))
    }

    /// Derives this host's host subnet of `subnet` from the last bits of its tunnel address.
    ///
    /// # Errors
    /// If another host would get the same host subnet.
    fn select_host_subnet(&self, subnet: IpNet, prefix: u8) -> Result<IpNet, Error> {
        let host_subnet = preferred_host_subnet(subnet, prefix, self.local);
        match self.peers.iter().find(|peer| preferred_host_subnet(subnet, prefix, **peer) == host_subnet) {
            Some(peer) => Err(Error::config(format!(
                "peers: {peer} and this host, {}, would get the same address range in {subnet}",
                self.local
            ))
            .with_details(OVERLAP_ADVICE)),
            None => Ok(host_subnet),
        }
    }
}

/// Returns the prefix length of the range that each host gets in `subnet`: `prefix`, or a default for the subnet's
/// size.
///
/// # Errors
/// If such a range would not be smaller than `subnet`, or would have fewer than four addresses.
fn check_host_prefix(range: &Node<'_>, subnet: IpNet, prefix: Option<u8>) -> Result<u8, Error> {
    let prefix = prefix.unwrap_or_else(|| default_host_prefix(subnet));
    let bits = subnet.max_prefix_len();
    if prefix <= subnet.prefix_len() || prefix + 2 > bits {
        let what = format!("expected a prefix longer than the subnet's ({subnet}) and shorter than /{}", bits - 1);
        return Err(range.invalid_value(HOST_PREFIX.name, what).with_details(
            "`hostPrefix` is the prefix length of each host's range; correct it, or set rangeStart and rangeEnd",
        ));
    }
    Ok(prefix)
}

const OVERLAP_ADVICE: &str = "the last bits of a host's IP address select its range, and both hosts' addresses end in \
    the same bits; use a larger subnet, increase hostPrefix, or set rangeStart and rangeEnd on one of the hosts";

/// Returns the CIDR blocks that exactly cover the addresses from `first` to `last`. Empty if the range is not valid.
fn subnets_of_range(first: IpAddr, last: IpAddr) -> Vec<IpNet> {
    match (first, last) {
        (IpAddr::V4(first), IpAddr::V4(last)) => Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect(),
        (IpAddr::V6(first), IpAddr::V6(last)) => Ipv6Subnets::new(first, last, 0).map(IpNet::V6).collect(),
        _ => Vec::new(),
    }
}

/// Returns the subnet whose usable addresses are exactly `first` to `last`, if there is one. For example, 10.42.1.1 to
/// 10.42.1.254 gives 10.42.1.0/24.
///
/// This lets `overlay-agent` advertise the range as a single subnet. [`subnets_of_range`] would return 14 CIDR blocks
/// for this example, and 64 for the usable addresses of an IPv6 /64.
fn subnet_with_addresses(first: IpAddr, last: IpAddr) -> Option<IpNet> {
    let mut subnets = (0..=128).map_while(|prefix| IpNet::new(first, prefix).ok()).map(|subnet| subnet.trunc());
    subnets.find(|subnet| first_address(*subnet) == Some(first) && last_address(*subnet) == last)
}

/// Splits `host_subnet` into ranges (first, last) that leave out the addresses in `used`.
///
/// `used` lists addresses that containers on other hosts have. Such an address can lie in this host's subnet for two
/// reasons: the container has moved from this host and kept its address, or the other host once assigned addresses from
/// the same range.
fn free_ranges(host_subnet: IpNet, used: &[IpAddr]) -> Vec<(IpAddr, IpAddr)> {
    let mut used: Vec<IpAddr> = used.iter().copied().filter(|address| host_subnet.contains(address)).collect();
    used.sort_unstable();

    let Some(mut first) = first_address(host_subnet) else { return Vec::new() };
    let last = last_address(host_subnet);
    let mut ranges = Vec::new();
    for address in used.into_iter().filter(|address| *address <= last) {
        if first < address {
            ranges.push((first, offset_address(address, -1)));
        }
        first = offset_address(address, 1);
    }
    if first <= last {
        ranges.push((first, last));
    }
    ranges
}

/// Returns the last address of a host subnet that a container can get. For IPv4 this skips the very last address, which
/// looks like a broadcast address.
fn last_address(host_subnet: IpNet) -> IpAddr {
    match host_subnet.broadcast() {
        last @ IpAddr::V4(_) => offset_address(last, -1),
        last @ IpAddr::V6(_) => last,
    }
}

fn range_conf(subnet: IpNet, start: Option<IpAddr>, end: Option<IpAddr>, gateway: Option<IpAddr>) -> Json {
    let mut members = vec![(SUBNET.name.to_owned(), Json::String(subnet.to_string()))];
    for (key, address) in [(RANGE_START.name, start), (RANGE_END.name, end), (GATEWAY.name, gateway)] {
        members.extend(address.map(|address| (key.to_owned(), Json::String(address.to_string()))));
    }
    Json::Object(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_a_pod_cidr_is_one_subnet() {
        let subnet = |first: &str, last: &str| subnet_with_addresses(first.parse().unwrap(), last.parse().unwrap());
        assert_eq!(subnet("10.244.3.1", "10.244.3.254"), "10.244.3.0/24".parse().ok());
        assert_eq!(subnet("fd00:0:0:3::1", "fd00:0:0:3:ffff:ffff:ffff:ffff"), "fd00:0:0:3::/64".parse().ok());
        assert_eq!(subnet("10.244.3.1", "10.244.3.200"), None);
    }

    #[test]
    fn addresses_of_containers_on_other_hosts_are_left_out() {
        let ranges = |host_subnet: &str, used: &[&str]| -> Vec<String> {
            let used: Vec<IpAddr> = used.iter().map(|address| address.parse().unwrap()).collect();
            let ranges = free_ranges(host_subnet.parse().unwrap(), &used);
            ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect()
        };
        assert_eq!(ranges("10.94.7.0/24", &["10.94.8.3"]), ["10.94.7.1-10.94.7.254"]);
        assert_eq!(
            ranges("10.94.7.0/24", &["10.94.7.9", "10.94.7.1", "10.94.7.10"]),
            ["10.94.7.2-10.94.7.8", "10.94.7.11-10.94.7.254"]
        );
        assert_eq!(ranges("10.94.7.0/30", &["10.94.7.2", "10.94.7.1"]), [""; 0]);
        assert_eq!(ranges("fd00::/126", &["fd00::3"]), ["fd00::1-fd00::2"]);
    }
}
