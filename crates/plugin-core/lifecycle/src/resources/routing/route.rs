//! Creates and checks routes, and chooses the metrics of default routes.
//!
//! A container that is connected to several networks can have a default route from each of them. The kernel uses the
//! route with the lowest metric. Normally the network that was connected first keeps the traffic, because later
//! networks get higher metrics. As in netlink, the metric is called `priority` in the code.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use cni_protocol::{Error, Request};
use ipnet::IpNet;
use model::configuration::may_replace_gateway;
use model::{Change, DefaultRoute, Family, Kernel, Netns, Resource, Route};

use crate::errors::{is_different, missing};
use crate::session::Session;

/// Index of the first link that a sandbox gets. Index 1 is `lo`.
const FIRST_LINK: u32 = 2;
/// The number of the routing table `local` (`RT_TABLE_LOCAL`).
const TABLE_LOCAL: u32 = 255;

/// The routes that a series of checks has read from the kernel. Each link's routes are listed only once, because a dump
/// for each route would make CHECK quadratic.
#[derive(Default)]
pub(crate) struct RouteCache(BTreeMap<(Netns, u32), Vec<Route>>);

impl RouteCache {
    /// Returns the routes to `dst` through the link with the index `link`.
    pub(super) fn routes_to(
        &mut self,
        kernel: &mut dyn Kernel,
        netns: Netns,
        link: u32,
        dst: IpNet,
    ) -> Result<&[Route], Error> {
        let routes = match self.0.entry((netns, link)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut routes = kernel.routes(netns, link)?;
                routes.sort_unstable_by_key(|route| route.dst.trunc());
                entry.insert(routes)
            }
        };
        let start = routes.partition_point(|route| route.dst.trunc() < dst.trunc());
        let end = routes.partition_point(|route| route.dst.trunc() <= dst.trunc());
        Ok(&routes[start..end])
    }
}

pub(crate) fn add(session: &mut Session<'_>, netns: Netns, link: &str, route: &Route) -> Result<(), Error> {
    let link = session.index(netns, link)?;
    session.queue(netns, Change::AddRoute(Route { link, ..route.clone() }));
    Ok(())
}

/// Sets the metrics with which ADD creates the default routes among `resources`.
pub(crate) fn set_default_metrics(
    session: &mut Session<'_>,
    request: Option<&Request>,
    resources: &mut [Resource],
) -> Result<(), Error> {
    for (name, route) in default_routes(resources) {
        route.link = session.index(Netns::Sandbox, name)?;
        route.priority = choose_default_metric(session, request, route)?;
    }
    Ok(())
}

/// Chooses a metric for each default route in `resources` that is missing from the sandbox.
pub(crate) fn set_missing_default_metrics(
    session: &mut Session<'_>,
    request: Option<&Request>,
    resources: &mut [Resource],
) -> Result<(), Error> {
    let cache = &mut RouteCache::default();
    for (name, route) in default_routes(resources) {
        if !is_different(check(session, cache, Netns::Sandbox, name, route))? {
            continue;
        }
        route.link = session.index(Netns::Sandbox, name)?;
        route.priority = choose_default_metric(session, request, route)?;

        // Restoring this route must not take the traffic away from a network that was connected later (whose link has a
        // higher index). That would happen if both default routes had the same metric, because the kernel uses the
        // newest of such IPv4 routes. In that case, raise this route's metric to the next unused value.
        let competing_routes = routes_of_other_links(session, route)?;
        let is_replaced = competing_routes
            .iter()
            .any(|competing| competing.link > route.link && competing.priority == route.priority);
        if is_replaced && route.dst.addr().is_ipv4() {
            route.priority = free_metric(&competing_routes, route.priority);
        }
    }
    Ok(())
}

/// Removes this network's default route from the list `resources` if the sandbox is a Kubernetes pod that has a default
/// route through another network.
///
/// With Multus, a pod's annotation can choose the network that provides the default route (`default-route`). Multus
/// then deletes the default route that this network has created. So CHECK must not report the route as missing, and
/// REPAIR must not restore it.
pub(crate) fn omit_replaced_defaults(
    session: &mut Session<'_>,
    request: Option<&Request>,
    resources: &mut Vec<Resource>,
) -> Result<(), Error> {
    if !request.is_some_and(|request| request.args.contains("K8S_POD_NAMESPACE=")) {
        return Ok(());
    }

    let mut replaced = Vec::new();
    for (name, route) in default_routes(resources) {
        let Some(link) = session.link(Netns::Sandbox, name)? else { continue };
        if !routes_of_other_links(session, &Route { link: link.index, ..route.clone() })?.is_empty() {
            replaced.push(route.clone());
        }
    }
    resources.retain(|resource| !matches!(resource, Resource::Route { route, .. } if replaced.contains(route)));
    Ok(())
}

/// Returns those routes among `resources` that are default routes in the sandbox's main table, each with the name of
/// its link.
fn default_routes(resources: &mut [Resource]) -> impl Iterator<Item = (&str, &mut Route)> {
    resources.iter_mut().filter_map(|resource| match resource {
        Resource::Route { netns: Netns::Sandbox, link, route } if is_default(route) => Some((link.as_str(), route)),
        _ => None,
    })
}

/// Whether `route` is a default route of the main table.
fn is_default(route: &Route) -> bool {
    route.dst.prefix_len() == 0 && route.table.is_none()
}

/// Returns the metric of a new default route.
///
/// Connecting a container to a further network must not divert its open connections. So the new route is ranked against
/// the default routes of the container's other networks:
///
/// - If no metric is configured, the route gets a higher metric than all of them. It takes over only when they are
///   deleted.
/// - If a metric is configured, the route gets the lowest unused metric that is at least the configured one.
///
/// In three cases, the route is not ranked and keeps its configured metric:
///
/// - The route's link is the sandbox's first link.
/// - The sandbox is a Kubernetes pod.
/// - The user has named the route's gateway in `ipam.routes` (see [`may_replace_gateway`]).
fn choose_default_metric(session: &mut Session<'_>, request: Option<&Request>, route: &Route) -> Result<u32, Error> {
    if route.link <= FIRST_LINK || request.is_some_and(|request| may_replace_gateway(request, route)) {
        return Ok(route.priority);
    }

    let competing_routes = routes_of_other_links(session, route)?;
    if route.priority == 0 {
        let highest = competing_routes.iter().map(|competing| competing.priority).max();
        return Ok(highest.map_or(0, |metric| metric.saturating_add(1)));
    }
    Ok(free_metric(&competing_routes, route.priority))
}

/// Returns the sandbox's default routes that compete with `route`: same address family, but through another link.
fn routes_of_other_links(session: &mut Session<'_>, route: &Route) -> Result<Vec<DefaultRoute>, Error> {
    let mut routes = session.kernel.default_routes(Netns::Sandbox)?;
    routes.retain(|other| other.family == Family::of(route.dst.addr()) && other.link != route.link);
    Ok(routes)
}

fn free_metric(routes: &[DefaultRoute], first: u32) -> u32 {
    (first..=u32::MAX).find(|metric| routes.iter().all(|route| route.priority != *metric)).unwrap_or(first)
}

/// Checks that the link `name` has a route that matches `want`:
///
/// - The destination and the gateway must be equal.
/// - The metric is compared only if one is configured, and must then be equal. A default route may also have a higher
///   metric, because ADD may have raised it to avoid a tie with another network's default route.
/// - The table is compared only if one is configured, because the plugin `vrf` or `sbr` may have moved the route.
pub(crate) fn check(
    session: &mut Session<'_>,
    cache: &mut RouteCache,
    netns: Netns,
    name: &str,
    want: &Route,
) -> Result<(), Error> {
    let via = want.gateway.map(|gateway| format!(" via {gateway}")).unwrap_or_default();
    let object = || format!("route {}{via} on {name} {netns}", want.dst.trunc());
    let link = session.link(netns, name)?.ok_or_else(|| missing(object()))?;
    if want.table == Some(TABLE_LOCAL) {
        // This route cannot be checked: `Kernel::routes` omits the table.
        return Ok(());
    }
    // A metric (`priority`) or table of 0 means that none is configured.
    let is_wanted = |route: &Route| {
        let is_ranked_later = is_default(want) && route.priority > want.priority;
        let has_metric = want.priority == 0 || route.priority == want.priority || is_ranked_later;
        let has_table = want.table.is_none_or(|table| table == 0 || route.table == Some(table));
        route.gateway == want.gateway && has_metric && has_table
    };
    let routes = cache.routes_to(session.kernel, netns, link.index, want.dst)?;
    if routes.iter().any(is_wanted) { Ok(()) } else { Err(missing(object())) }
}
