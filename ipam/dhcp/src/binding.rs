//! Reads the subnet mask, routes, DNS servers and lease times from the options of a [`Binding`].

use std::net::{IpAddr, Ipv4Addr};

use cni_protocol::{AddResult, Dns, Ip, Route};
use ipnet::{IpNet, Ipv4Net};
use model::is_domain_name;
use nix::libc::RT_SCOPE_LINK;
use serde::{Deserialize, Serialize};

use crate::formats::hex_options;
use crate::message::{
    CLASSLESS_ROUTES, DOMAIN_NAME, LEASE_TIME, NAME_SERVERS, Options, REBINDING_TIME, RENEWAL_TIME, ROUTERS,
    STATIC_ROUTES, SUBNET_MASK, addresses,
};

/// The lease time in seconds if the server sends none, as in the reference plugin.
const DEFAULT_DURATION: i64 = 3600;
/// The shortest time between two renewals, in seconds, whatever the server says.
const MIN_RENEWAL: i64 = 2;

/// A leased IPv4 address, together with the DHCP options that the server has sent with it. RFC 2131 calls this a
/// binding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) address: Ipv4Addr,
    #[serde(rename = "received", with = "hex_options")]
    pub(crate) options: Options,
}

impl Binding {
    /// Reconstructs a binding from an interface's address and gateway. The DHCP daemon saves each lease in a file, and
    /// needs this function if that file was lost.
    pub(crate) fn assumed(net: Ipv4Net, gateway: Option<Ipv4Addr>) -> Self {
        let mut options = Options::from([(SUBNET_MASK, net.netmask().octets().to_vec())]);
        if let Some(gateway) = gateway {
            options.insert(ROUTERS, gateway.octets().to_vec());
        }
        Self { address: net.addr(), options }
    }

    /// Returns the value of a DHCP option that holds a time in seconds, or `None` if it is missing or malformed.
    fn seconds(&self, option: u8) -> Option<i64> {
        let bytes: [u8; 4] = self.options.get(&option)?[..].try_into().ok()?;
        Some(u32::from_be_bytes(bytes).into())
    }

    /// Returns the lease time, in seconds.
    pub(crate) fn duration(&self) -> i64 {
        self.seconds(LEASE_TIME).unwrap_or(DEFAULT_DURATION).max(2 * MIN_RENEWAL)
    }

    /// Returns T2: the seconds after which the client asks any server to extend the lease.
    pub(crate) fn rebinding_time(&self) -> i64 {
        let duration = self.duration();
        self.seconds(REBINDING_TIME).filter(|time| *time < duration).unwrap_or(duration * 85 / 100).max(MIN_RENEWAL)
    }

    /// Returns T1: the seconds after which the client asks its own server to extend the lease.
    pub(crate) fn renewal_time(&self) -> i64 {
        let duration = self.duration();
        let time = self.seconds(RENEWAL_TIME).filter(|time| *time < duration).unwrap_or(duration / 2);
        time.clamp(MIN_RENEWAL, self.rebinding_time())
    }

    fn addresses(&self, option: u8) -> impl Iterator<Item = Ipv4Addr> + '_ {
        addresses(self.value(option))
    }

    fn value(&self, option: u8) -> &[u8] {
        self.options.get(&option).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether the server has sent the subnet mask.
    pub(crate) fn has_subnet_mask(&self) -> bool {
        self.value(SUBNET_MASK).len() == 4
    }

    /// Returns the address with its prefix length, which is 32 if the subnet mask is missing or invalid.
    pub(crate) fn net(&self) -> IpNet {
        let net = self.addresses(SUBNET_MASK).next().and_then(|mask| Ipv4Net::with_netmask(self.address, mask).ok());
        net.unwrap_or_else(|| self.address.into()).into()
    }

    pub(crate) fn gateway(&self) -> Option<IpAddr> {
        self.addresses(ROUTERS).next().map(IpAddr::from)
    }

    pub(crate) fn name_servers(&self) -> Vec<IpAddr> {
        self.addresses(NAME_SERVERS).map(IpAddr::from).collect()
    }

    /// Whether both bindings give an interface the same address, gateway and routes.
    pub(crate) fn configures_like(&self, other: &Self) -> bool {
        self.net() == other.net() && self.gateway() == other.gateway() && self.routes() == other.routes()
    }

    /// Converts the binding to the result of ADD. `priority` is the metric of the routes.
    pub(crate) fn result(&self, priority: u32) -> AddResult {
        // Some servers put several domains into the domain name option. Keep only the valid names, because runtimes
        // copy them into resolv.conf.
        let domains = String::from_utf8_lossy(self.value(DOMAIN_NAME));
        let domains = domains.split([' ', '\0']).map(|domain| domain.trim_end_matches('.'));
        let search: Vec<String> = domains.filter(|domain| is_domain_name(domain)).map(str::to_owned).collect();

        AddResult {
            ips: vec![Ip { address: self.net(), gateway: self.gateway(), interface: None }],
            routes: self.routes().into_iter().map(|route| Route { priority, ..route }).collect(),
            dns: Dns {
                nameservers: self.name_servers().iter().map(ToString::to_string).collect(),
                domain: search.first().cloned().unwrap_or_default(),
                search,
                ..Dns::default()
            },
            ..AddResult::default()
        }
    }

    /// Returns the routes of the binding. Classless static routes (option 121) override the routers (option 3) and the
    /// static routes (option 33), as RFC 3442 requires.
    pub(crate) fn routes(&self) -> Vec<Route> {
        let classless = usable_routes(parse_classless_routes(self.value(CLASSLESS_ROUTES)), self.net());
        if !classless.is_empty() {
            return classless;
        }

        // Each static route in option 33 is a pair of IPv4 addresses: the destination and the router.
        let pairs = self.value(STATIC_ROUTES).as_chunks::<8>().0.iter().map(|pair| addresses(pair).collect::<Vec<_>>());
        let mut routes: Vec<Route> =
            pairs.filter_map(|pair| Some(Route::new(classful_network(pair[0])?, Some(pair[1].into())))).collect();
        if let Some(gateway) = self.gateway() {
            routes.push(Route::new(Ipv4Net::default().into(), Some(gateway)));
        }
        routes
    }
}

/// Parses the classless static routes (option 121). Each route is a prefix length, the significant bytes of the
/// destination, and the router.
fn parse_classless_routes(mut value: &[u8]) -> Vec<Route> {
    let mut routes = Vec::new();
    while let Some((&length, rest)) = value.split_first()
        && length <= 32
        && let Some((significant, rest)) = rest.split_at_checked(length.div_ceil(8).into())
        && let Some((router, rest)) = rest.split_first_chunk::<4>()
    {
        value = rest;
        let mut destination = [0; 4];
        destination[..significant.len()].copy_from_slice(significant);

        let Ok(net) = Ipv4Net::new(destination.into(), length) else { break };
        let gateway = Some(IpAddr::from(*router)).filter(|router| !router.is_unspecified());
        // Without a router, the destination is on the link.
        let scope = gateway.is_none().then_some(RT_SCOPE_LINK);
        let route = Route { scope, ..Route::new(net.trunc().into(), gateway) };
        if !routes.contains(&route) {
            routes.push(route);
        }
    }
    routes
}

/// Drops the routes whose router is neither in the subnet nor covered by an on-link route, because the kernel would
/// refuse them. Orders on-link routes before the routes that depend on them.
fn usable_routes(routes: Vec<Route>, subnet: IpNet) -> Vec<Route> {
    let (mut usable, mut indirect): (Vec<Route>, Vec<Route>) =
        routes.into_iter().partition(|route| route.gw.is_none_or(|router| subnet.contains(&router)));
    let is_on_link = |router| usable.iter().any(|route| route.gw.is_none() && route.dst.contains(&router));
    indirect.retain(|route| route.gw.is_some_and(is_on_link));
    usable.extend(indirect);
    usable
}

/// Returns the class A, B or C network that contains `address`, or `None` if the address is in class D or E. Static
/// routes (DHCP option 33) have no prefix length, so the class of the destination determines it.
fn classful_network(address: Ipv4Addr) -> Option<IpNet> {
    let length = match address.octets()[0] {
        0..=127 => 8,
        128..=191 => 16,
        192..=223 => 24,
        _ => return None,
    };
    Ipv4Net::new(address, length).ok().map(|net| net.trunc().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASK: (u8, &[u8]) = (SUBNET_MASK, &[255, 255, 255, 0]);
    const ROUTER: (u8, &[u8]) = (ROUTERS, &[192, 168, 7, 1, 192, 168, 7, 2]);

    fn binding(options: &[(u8, &[u8])]) -> Binding {
        let options = options.iter().map(|(option, value)| (*option, value.to_vec())).collect();
        Binding { address: Ipv4Addr::new(192, 168, 7, 20), options }
    }

    fn routes(options: &[(u8, &[u8])]) -> Vec<String> {
        let text = |route: Route| match (route.gw, route.scope) {
            (Some(gateway), None) => format!("{} via {gateway}", route.dst),
            (None, Some(RT_SCOPE_LINK)) => format!("{} on the link", route.dst),
            other => panic!("{other:?}"),
        };
        binding(options).routes().into_iter().map(text).collect()
    }

    #[test]
    fn the_result_has_the_settings_of_the_server() {
        let dns: (u8, &[u8]) = (NAME_SERVERS, &[192, 168, 7, 1, 192, 168, 7, 53]);
        let result = binding(&[MASK, ROUTER, dns, (DOMAIN_NAME, b"home a\nb lab.example.\0")]).result(0);
        assert_eq!(result.ips[0].address.to_string(), "192.168.7.20/24");
        assert_eq!(result.ips[0].gateway, Some(Ipv4Addr::new(192, 168, 7, 1).into()));
        assert_eq!((result.dns.nameservers.len(), result.dns.domain.as_str()), (2, "home"));
        assert_eq!(result.dns.search, ["home", "lab.example"]);
    }

    #[test]
    fn classless_routes_replace_the_others() {
        let old: (u8, &[u8]) = (STATIC_ROUTES, &[10, 1, 2, 3, 192, 168, 7, 9]);
        assert_eq!(routes(&[MASK, ROUTER, old]), ["10.0.0.0/8 via 192.168.7.9", "0.0.0.0/0 via 192.168.7.1"]);
        let new: (u8, &[u8]) = (CLASSLESS_ROUTES, &[0, 192, 168, 7, 3, 12, 172, 16, 0, 0, 0, 0]);
        assert_eq!(routes(&[MASK, ROUTER, old, new]), ["0.0.0.0/0 via 192.168.7.3", "172.16.0.0/12 on the link"]);
        let cut: (u8, &[u8]) = (CLASSLESS_ROUTES, &[24, 10, 1]);
        assert_eq!(routes(&[MASK, ROUTER, cut]), ["0.0.0.0/0 via 192.168.7.1"]);
    }

    #[test]
    fn a_route_that_the_kernel_would_refuse_costs_only_that_route() {
        let (default, on_link, unreachable) = ([0, 10, 0, 0, 1], [8, 10, 0, 0, 0, 0], [8, 11, 12, 0, 0, 1]);
        let value = [&default[..], &on_link, &unreachable, &on_link].concat();
        assert_eq!(routes(&[MASK, (CLASSLESS_ROUTES, &value)]), ["10.0.0.0/8 on the link", "0.0.0.0/0 via 10.0.0.1"]);
    }

    #[test]
    fn times_follow_from_the_duration_and_are_in_order() {
        let times = |seconds: &[u8]| {
            let options = [LEASE_TIME, RENEWAL_TIME, REBINDING_TIME].into_iter().zip(seconds);
            let options = options.map(|(option, time)| (option, vec![0, 0, 0, *time])).collect();
            let binding = Binding { options, ..binding(&[]) };
            (binding.renewal_time(), binding.rebinding_time(), binding.duration())
        };
        assert_eq!(times(&[]), (1800, 3060, 3600));
        assert_eq!(times(&[100]), (50, 85, 100));
        assert_eq!(times(&[100, 7, 9]), (7, 9, 100));
        assert_eq!(times(&[100, 200, 200]), (50, 85, 100));
        assert_eq!(times(&[0, 0, 0]), (2, 2, 4));
    }
}
