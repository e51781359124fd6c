//! Routes of a network namespace, and the lookup of the route to an address.
//!
//! The kernel adds routes for each address (to the subnet, local and broadcast). They are not stored here, but computed
//! from the addresses for each lookup.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{DefaultRoute, Family, Route, RouteLookup};

use crate::device::Device;
use crate::namespace::{Namespace, TABLE_LOCAL, TABLE_MAIN};
use crate::refusal::Refusal;
use crate::{EACCES, EEXIST, EHOSTUNREACH, EINVAL, ENETDOWN, ENETUNREACH, ENODEV, ESRCH};

const SCOPE_GLOBAL: u8 = 0;
const SCOPE_LINK: u8 = 253;
const SCOPE_HOST: u8 = 254;
/// Metric of an IPv6 route that was added without one (`IP6_RT_PRIO_USER`).
const V6_METRIC: u32 = 1024;
/// Metric of the IPv6 route to the subnet of an address (`IP6_RT_PRIO_ADDRCONF`).
const V6_PREFIX_METRIC: u32 = 256;

/// Type of a route (`RTN_*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Type {
    Unicast,
    Local,
    Broadcast,
}

/// An entry of a routing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) kind: Type,
    pub(crate) route: Route,
    /// If two routes are equally good, the kernel uses the one with the lower number.
    order: i64,
}

fn entry(kind: Type, dst: IpNet, link: u32, scope: u8, priority: u32, added_at: u32) -> Entry {
    let table = if kind == Type::Unicast { TABLE_MAIN } else { TABLE_LOCAL };
    let route = Route { link, priority, table: Some(table), scope: Some(scope), ..Route::new(dst, None) };
    Entry { kind, route, order: added_at.into() }
}

/// Adds a route that belongs to an address. Several addresses of a subnet have one route.
fn add_once(entries: &mut Vec<Entry>, new: Entry) {
    if !entries.iter().any(|old| old.kind == new.kind && old.route == new.route) {
        entries.push(new);
    }
}

/// Adds the routes of a link's IPv4 addresses (`fib_add_ifaddr`). If the link is down, there are only the local routes.
fn add_routes_of_addresses_v4(index: u32, device: &Device, entries: &mut Vec<Entry>) {
    for address in &device.v4 {
        let own = IpNet::from(IpAddr::V4(address.net.addr()));
        add_once(entries, entry(Type::Local, own, index, SCOPE_HOST, 0, address.added_at));
        if !device.up {
            continue;
        }
        let added_at = address.added_at.max(device.up_since);
        if address.net.prefix_len() < 31 {
            let all = IpNet::from(IpAddr::V4(address.net.broadcast()));
            add_once(entries, entry(Type::Broadcast, all, index, SCOPE_LINK, 0, added_at));
        }
        if !address.secondary
            && !address.noprefixroute
            && address.net.prefix_len() < 32
            && address.net.network() != Ipv4Addr::UNSPECIFIED
        {
            let loopback = device.is_loopback;
            let (kind, scope) = if loopback { (Type::Local, SCOPE_HOST) } else { (Type::Unicast, SCOPE_LINK) };
            let mut subnet = entry(kind, IpNet::V4(address.net.trunc()), index, scope, 0, added_at);
            subnet.route.source = Some(own.addr());
            add_once(entries, subnet);
        }
    }
}

/// Adds the routes of a link's IPv6 addresses.
fn add_routes_of_addresses_v6(index: u32, device: &Device, entries: &mut Vec<Entry>) {
    for address in &device.v6 {
        let added_at = address.added_at.max(device.up_since);
        if address.local {
            let own = IpNet::from(IpAddr::V6(address.net.addr()));
            add_once(entries, entry(Type::Local, own, index, SCOPE_GLOBAL, 0, added_at));
        }
        // lo has no route to a subnet.
        if device.up && !device.is_loopback && !address.noprefixroute {
            let prefix = IpNet::V6(address.net.trunc());
            add_once(entries, entry(Type::Unicast, prefix, index, SCOPE_GLOBAL, V6_PREFIX_METRIC, added_at));
        }
    }
}

impl Namespace {
    /// Returns the routes of all tables, including the routes that the kernel derives from addresses.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (index, device) in &self.devices {
            add_routes_of_addresses_v4(*index, device, &mut entries);
            add_routes_of_addresses_v6(*index, device, &mut entries);
        }
        let added = self.routes.iter().zip(1i64..).map(|(route, at)| Entry {
            kind: Type::Unicast,
            route: route.clone(),
            // Without NLM_F_APPEND, the kernel inserts an IPv4 route before equal ones, and an IPv6 route after them.
            order: if matches!(route.dst, IpNet::V4(_)) { -at } else { i64::from(u32::MAX) + at },
        });
        entries.extend(added);
        entries.extend(self.routers.iter().map(|(link, router)| {
            let default = IpNet::V6(Ipv6Net::default());
            let mut advertised = entry(Type::Unicast, default, *link, SCOPE_GLOBAL, V6_METRIC, 0);
            advertised.route.gateway = Some(IpAddr::V6(*router));
            advertised
        }));
        entries
    }

    /// Returns the unicast routes that leave by a link, of all tables but `local`. Routes of type `unreachable` have
    /// the link 0.
    pub(crate) fn routes_of_link(&self, link: u32) -> Vec<Route> {
        let is_listed = |entry: &Entry| {
            entry.kind == Type::Unicast && entry.route.link == link && entry.route.table != Some(TABLE_LOCAL)
        };
        self.entries().into_iter().filter(is_listed).map(|entry| entry.route).collect()
    }

    /// Returns the best route to an address in some tables. `link` restricts it to routes that leave by this link, if
    /// it is not 0. `scope` is the smallest scope of an IPv4 route.
    fn best(&self, to: IpAddr, tables: &[u32], link: u32, scope: u8) -> Option<Entry> {
        let fits = |entry: &Entry| {
            let route = &entry.route;
            tables.contains(&route.table.unwrap_or(TABLE_MAIN))
                && route.dst.contains(&to)
                && (link == 0 || route.link == link)
                && (to.is_ipv6() || route.scope.unwrap_or_default() >= scope)
        };
        let rank = |entry: &Entry| {
            let prefix_length = u32::from(entry.route.dst.prefix_len());
            (Reverse(prefix_length), entry.route.table != Some(TABLE_LOCAL), entry.route.priority, entry.order)
        };
        self.entries().into_iter().filter(fits).min_by_key(rank)
    }

    /// Looks up the route to an address. For IPv6 the table `local` has priority over `main`. For IPv4 the kernel keeps
    /// both in one trie.
    pub(crate) fn lookup(&self, to: IpAddr) -> Option<RouteLookup> {
        let found = match to {
            IpAddr::V4(_) => self.best(to, &[TABLE_LOCAL, TABLE_MAIN], 0, SCOPE_GLOBAL),
            IpAddr::V6(_) => {
                self.best(to, &[TABLE_LOCAL], 0, SCOPE_GLOBAL).or_else(|| self.best(to, &[TABLE_MAIN], 0, SCOPE_GLOBAL))
            }
        }?;
        let local = found.kind == Type::Local;
        let route = found.route;
        if route.link == 0 {
            return None;
        }
        Some(RouteLookup { local, link: route.link, gateway: route.gateway, others: Vec::new(), mtu: route.mtu })
    }

    /// Adds a route (`RTM_NEWROUTE` with `NLM_F_CREATE`).
    pub(crate) fn add_route(&mut self, route: &Route) -> Result<(), Refusal> {
        let table = route.table.filter(|table| *table != 0).unwrap_or(TABLE_MAIN);
        let mut route = Route { dst: route.dst.trunc(), table: Some(table), ..route.clone() };
        if route.gateway.is_some_and(|gateway| gateway.is_ipv4() != matches!(route.dst, IpNet::V4(_))) {
            return Err((EINVAL, "gateway and destination are of different families"));
        }
        match route.dst {
            IpNet::V4(_) => {
                route.scope = Some(route.scope.unwrap_or(SCOPE_GLOBAL));
                self.check_route_v4(&route, table)?;
                if self.routes.contains(&route) {
                    return Err((EEXIST, ""));
                }
            }
            IpNet::V6(_) => {
                route.scope = Some(SCOPE_GLOBAL);
                if route.priority == 0 {
                    route.priority = V6_METRIC;
                }
                self.check_route_v6(&route, table)?;
                let same = |other: &Entry| {
                    let other = &other.route;
                    (other.dst, other.table, other.priority, other.link, other.gateway)
                        == (route.dst, route.table, route.priority, route.link, route.gateway)
                };
                if self.entries().iter().any(same) {
                    return Err((EEXIST, ""));
                }
            }
        }
        self.routes.push(route);
        Ok(())
    }

    /// Deletes a route (`RTM_DELROUTE`). It must have all values that a list of routes shows.
    pub(crate) fn delete_route(&mut self, route: &Route) -> Result<(), Refusal> {
        let same = |other: &Route| {
            (other.dst, other.table, other.priority, other.link, other.gateway)
                == (route.dst.trunc(), route.table, route.priority, route.link, route.gateway)
        };
        let at = self.routes.iter().position(same).ok_or((ESRCH, ""))?;
        self.routes.remove(at);
        Ok(())
    }

    /// Returns the default routes of the main table, IPv4 before IPv6, the preferred one first.
    pub(crate) fn default_routes(&self) -> Vec<DefaultRoute> {
        let is_default = |entry: &Entry| {
            let route = &entry.route;
            entry.kind == Type::Unicast && route.table == Some(TABLE_MAIN) && route.dst.prefix_len() == 0
        };
        let rank = |entry: &Entry| (entry.route.dst.addr().is_ipv6(), entry.route.priority, entry.order);
        let mut found: Vec<Entry> = self.entries().into_iter().filter(is_default).collect();
        found.sort_by_key(rank);
        let default_route = |Entry { route, .. }: Entry| DefaultRoute {
            link: route.link,
            gateway: route.gateway,
            family: Family::of(route.dst.addr()),
            priority: route.priority,
        };
        found.into_iter().map(default_route).collect()
    }

    /// Checks that an IPv4 route can be added (`fib_create_info`).
    fn check_route_v4(&self, route: &Route, table: u32) -> Result<(), Refusal> {
        if route.link == 0 {
            return Ok(());
        }
        let scope = route.scope.unwrap_or_default();
        if scope > SCOPE_HOST {
            return Err((EINVAL, "Invalid scope"));
        }
        let device = self.devices.get(&route.link);
        if scope == SCOPE_HOST {
            if route.gateway.is_some() {
                return Err((EINVAL, "Route with host scope can not have a gateway"));
            }
            return device.map(|_| ()).ok_or((ENODEV, "Failed to get in_dev"));
        }
        let gateway_to_resolve = if route.onlink { None } else { route.gateway };
        let Some(gateway) = gateway_to_resolve else {
            let device = device.ok_or((ENODEV, ""))?;
            return if device.up { Ok(()) } else { Err((ENETDOWN, "Device for nexthop is not up")) };
        };
        let narrower = (scope + 1).max(SCOPE_LINK);
        let in_table = if table == TABLE_MAIN { None } else { self.best(gateway, &[table], route.link, narrower) };
        let found = in_table.or_else(|| self.best(gateway, &[TABLE_LOCAL, TABLE_MAIN], route.link, narrower));
        let found = found.ok_or((ENETUNREACH, "Nexthop has invalid gateway"))?;
        if found.kind == Type::Broadcast {
            return Err((EINVAL, "Nexthop has invalid gateway"));
        }
        let up = self.devices.get(&found.route.link).is_some_and(|device| device.up);
        if up { Ok(()) } else { Err((ENETDOWN, "")) }
    }

    /// Checks that an IPv6 route can be added (`fib6_nh_init`).
    fn check_route_v6(&self, route: &Route, table: u32) -> Result<(), Refusal> {
        if route.link == 0 {
            return Ok(());
        }
        let device = self.devices.get(&route.link).ok_or((ENODEV, ""))?;
        if !device.mtu_allows_ipv6() {
            return Err((ENODEV, ""));
        }
        if let Some(IpAddr::V6(gateway)) = route.gateway
            && !route.onlink
        {
            self.check_gateway_v6(gateway, route.link, table)?;
        }
        if self.ipv6_is_off(device) {
            return Err((EACCES, "IPv6 is disabled on nexthop device"));
        }
        if device.up { Ok(()) } else { Err((ENETDOWN, "Nexthop device is not up")) }
    }

    /// Checks the gateway of an IPv6 route (`ip6_validate_gw`).
    fn check_gateway_v6(&self, gateway: Ipv6Addr, link: u32, table: u32) -> Result<(), Refusal> {
        let on_link_only = gateway.is_unicast_link_local();
        let own =
            |(index, device): (&u32, &Device)| (!on_link_only || *index == link) && device.has_address(gateway.into());
        if self.devices.iter().any(own) {
            return Err((EINVAL, "Gateway can not be a local address"));
        }
        if on_link_only {
            return Ok(());
        }
        if gateway.is_multicast() || gateway.is_unspecified() {
            return Err((EINVAL, "Invalid gateway address"));
        }
        let to = IpAddr::V6(gateway);
        let found = [table, TABLE_LOCAL, TABLE_MAIN]
            .iter()
            .filter_map(|table| self.best(to, &[*table], link, SCOPE_GLOBAL))
            .find(|entry| entry.route.gateway.is_none());
        found.map(|_| ()).ok_or((EHOSTUNREACH, ""))
    }

    /// Whether IPv6 is disabled on a link.
    pub(crate) fn ipv6_is_off(&self, device: &Device) -> bool {
        self.sysctls.is_set("ipv6", &device.name, "disable_ipv6")
    }

    /// Deletes all IPv4 routes of a link.
    pub(crate) fn flush_v4(&mut self, link: u32) {
        self.routes.retain(|route| route.link != link || matches!(route.dst, IpNet::V6(_)));
    }

    /// Deletes the IPv4 routes of a link that has gone down. Routes of host scope stay.
    pub(crate) fn flush_v4_except_host_scope(&mut self, link: u32) {
        self.routes
            .retain(|route| route.link != link || matches!(route.dst, IpNet::V6(_)) || route.scope == Some(SCOPE_HOST));
    }

    /// Deletes the IPv6 routes of a link.
    pub(crate) fn flush_v6(&mut self, link: u32) {
        self.routes.retain(|route| route.link != link || matches!(route.dst, IpNet::V4(_)));
        self.routers.retain(|(of, _)| *of != link);
    }
}

/// Whether two addresses have the same subnet and prefix length.
pub(crate) fn same_subnet(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.trunc() == other.trunc()
}

/// Returns the IPv6 link-local address that belongs to a MAC address (RFC 4291, appendix A).
pub(crate) fn link_local(mac: model::Mac) -> Ipv6Net {
    let [a, b, c, d, e, f] = mac.0;
    let octets = [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f];
    Ipv6Net::new_assert(Ipv6Addr::from(octets), 64)
}
