//! Computes the new routes of a container's interface after its DHCP lease has changed, for example to another address
//! or gateway.
//!
//! The interface has two kinds of routes. The routes from the old lease's DHCP options are replaced with the new
//! lease's routes. All other routes, such as those from other plugins, are adapted to the new address and gateway.

use itertools::Itertools;
use model::{DefaultRoute, Route};

use crate::binding::Binding;

/// The id of the main routing table (`RT_TABLE_MAIN`).
pub(crate) const TABLE_MAIN: u32 = 254;

/// The input for computing an interface's new routes when it changes from the DHCP lease `from` to the lease `to`.
pub(crate) struct Transition<'a> {
    pub(crate) from: &'a Binding,
    pub(crate) to: &'a Binding,
    /// The IPv4 routes of the interface before the change.
    pub(crate) routes: &'a [Route],
    /// The index of the interface.
    pub(crate) link: u32,
    /// The configured metric for the lease's routes (`ipam.priority`), or 0 if none is configured.
    pub(crate) priority: u32,
    pub(crate) other_defaults: &'a [DefaultRoute],
}

/// Whether a route in the kernel comes from the DHCP options of the lease `binding`.
pub(crate) fn belongs_to(route: &Route, binding: &Binding) -> bool {
    // A subnet route with a source address was created by the kernel, not from the lease.
    !(is_subnet_route(route, binding) && route.source.is_some())
        && binding.routes().iter().any(|other| (other.dst, other.gw) == (route.dst, route.gateway))
}

/// Whether `route` is the on-link route to the subnet of the leased address.
pub(crate) fn is_subnet_route(route: &Route, binding: &Binding) -> bool {
    route.dst == binding.net().trunc() && route.gateway.is_none()
}

/// Whether two routes have the same destination, gateway, table and metric.
pub(crate) fn is_same_route(first: &Route, second: &Route) -> bool {
    let key = |route: &Route| (route.dst, route.gateway, route.table, route.priority);
    key(first) == key(second)
}

impl Transition<'_> {
    /// Returns the routes from the DHCP options of the new lease (`to`). These routes take over two properties from the
    /// interface's routes under the old lease:
    ///
    /// - The routing tables, which the plugins `sbr` or `vrf` may have chosen.
    /// - The metrics, which decide which of the container's networks is preferred.
    pub(crate) fn routes_of_lease(&self) -> Vec<Route> {
        let old = self.routes.iter().filter(|route| belongs_to(route, self.from));
        let mut tables = old.map(|route| route.table).sorted_unstable().dedup().collect_vec();
        // The new routes go into the same routing tables as the old lease's routes. If the old lease has left no
        // routes, they go into the table that has the route to the old subnet, or else into the main table.
        if tables.is_empty() {
            let subnet = self.routes.iter().find(|route| is_subnet_route(route, self.from));
            tables.push(subnet.map_or(Some(TABLE_MAIN), |route| route.table));
        }

        let mut routes = Vec::new();
        for table in tables {
            for cni_protocol::Route { dst, gw, scope, .. } in self.to.routes() {
                let before = self.routes.iter().find(|route| (route.dst, route.table) == (dst, table));
                let mut priority = before.map_or(self.priority, |route| route.priority);
                if dst.prefix_len() == 0 && table == Some(TABLE_MAIN) {
                    priority = self.default_metric(before);
                }
                routes.push(Route { link: self.link, priority, table, scope, ..Route::new(dst, gw) });
            }
        }
        routes
    }

    /// Chooses the metric for the default route of a new DHCP lease, so that the route does not take traffic away from
    /// the container's other networks. `previous` is the interface's default route under the old lease, if it had one.
    fn default_metric(&self, previous: Option<&Route>) -> u32 {
        let is_new = previous.is_none();
        let metric = previous.map_or(self.priority, |route| route.priority);
        // A new default route without a configured metric ranks after all other default routes.
        if is_new && metric == 0 {
            let highest = self.other_defaults.iter().map(|other_default| other_default.priority).max();
            return highest.map_or(0, |highest| highest.saturating_add(1));
        }
        // If two default routes have the same metric, the kernel uses the one that was added last. This route is about
        // to be added, so it would win a tie and take over another interface's traffic. Therefore raise its metric
        // until no other default route has the same one.
        //
        // There is one exception. If this route replaces an old one (`previous`), it may tie with the default route of
        // an interface that has a lower index. That interface was connected earlier, so the kernel has already
        // preferred `previous`, and no traffic moves.
        let rivals = self.other_defaults.iter().filter(|other_default| is_new || other_default.link > self.link);
        let is_taken = |metric| rivals.clone().any(|rival| rival.priority == metric);
        (metric..=u32::MAX).find(|metric| !is_taken(*metric)).unwrap_or(metric)
    }

    /// Returns the interface's routes that did not come from the old lease, but from the kernel, another plugin or the
    /// container. In these routes, the old lease's subnet, gateway and address are replaced with the new lease's.
    pub(crate) fn other_routes(&self) -> Vec<Route> {
        let mut routes: Vec<Route> =
            self.routes.iter().filter(|route| !belongs_to(route, self.from)).cloned().collect();
        for route in &mut routes {
            if is_subnet_route(route, self.from) {
                route.dst = self.to.net().trunc();
            }
            if route.gateway.is_some() && route.gateway == self.from.gateway() {
                route.gateway = self.to.gateway().or(route.gateway);
            }
            if route.source == Some(self.from.address.into()) {
                route.source = Some(self.to.address.into());
            }
        }
        routes
    }
}

#[cfg(test)]
mod tests {
    use model::Family;

    use super::*;

    fn binding(address: &str, gateway: Option<&str>) -> Binding {
        Binding::assumed(address.parse().unwrap(), gateway.map(|gateway| gateway.parse().unwrap()))
    }

    fn route(dst: &str, gateway: &str, table: u32, priority: u32) -> Route {
        Route { link: 3, table: Some(table), priority, ..Route::new(dst.parse().unwrap(), gateway.parse().ok()) }
    }

    #[test]
    fn routes_keep_their_tables_and_metrics_in_a_new_subnet() {
        let (from, to) = (&binding("10.1.0.5/24", Some("10.1.0.1")), &binding("10.2.0.6/24", Some("10.2.0.1")));
        let routes_in = |subnet: &str, gateway| {
            [route("0.0.0.0/0", gateway, 100, 7), route(subnet, "", 100, 0), route("10.9.0.0/16", gateway, 254, 0)]
        };
        let routes = &routes_in("10.1.0.0/24", "10.1.0.1");
        let transition = Transition { from, to, routes, link: 3, priority: 0, other_defaults: &[] };
        assert_eq!(
            [transition.routes_of_lease(), transition.other_routes()].concat(),
            routes_in("10.2.0.0/24", "10.2.0.1")
        );
    }

    #[test]
    fn a_default_route_takes_no_traffic_from_another_network() {
        let with_gateway = &binding("10.1.0.5/24", Some("10.1.0.1"));
        let metric = |from, routes: &[Route], (link, priority)| {
            let other_defaults = &[DefaultRoute { link, gateway: None, family: Family::V4, priority }];
            Transition { from, to: with_gateway, routes, link: 3, priority: 0, other_defaults }.routes_of_lease()[0]
                .priority
        };
        let default = &[route("0.0.0.0/0", "10.1.0.1", TABLE_MAIN, 0)];
        assert_eq!(metric(with_gateway, default, (2, 0)), 0, "it was in front of an earlier network");
        assert_eq!(metric(with_gateway, default, (4, 0)), 1, "it was behind a later one");
        let without_gateway = &binding("10.1.0.5/24", None);
        assert_eq!(metric(without_gateway, &[], (2, 100)), 101);
    }
}
