//! Creates and checks routes. If a sandbox has several networks, also chooses the metrics that rank their default
//! routes.

use cni::{Error, Request};
use model::configuration::may_replace_gateway;
use model::{Change, DefaultRoute, Family, Netns, Resource, Route};

use crate::errors::{is_different, missing};
use crate::session::Session;

/// Index of the first link that a sandbox gets. Index 1 is `lo`.
const FIRST_LINK: u32 = 2;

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

/// Sets the metrics with which REPAIR creates the missing default routes among `resources`.
pub(crate) fn set_missing_default_metrics(
    session: &mut Session<'_>,
    request: Option<&Request>,
    resources: &mut [Resource],
) -> Result<(), Error> {
    for (name, route) in default_routes(resources) {
        // Skip a route that still exists.
        if !is_different(check(session, Netns::Sandbox, name, route))? {
            continue;
        }
        route.link = session.index(Netns::Sandbox, name)?;
        route.priority = choose_default_metric(session, request, route)?;

        // The restored route must not take the traffic from a network that was connected later. Such a network has a
        // higher link index. Among IPv4 routes with equal metrics, the newest wins, so raise the metric in a tie.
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

/// Omits a pod's default route from `resources` if another of the pod's networks provides one.
///
/// If the pod's annotation selects another network with `default-route`, Multus deletes the original default route. So
/// CHECK and REPAIR must not expect that route.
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

/// Returns the default routes of the sandbox's main table, with the names of their links.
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
/// The route keeps its configured metric in these cases:
///
/// - Its link is the sandbox's first link.
/// - The sandbox is a Kubernetes pod, or `ipam.routes` specifies the gateway (see `may_replace_gateway`).
///
/// Any other route belongs to an additional network, and must not divert the container's open connections:
///
/// - If a metric is configured, the route gets the first free metric from that value on.
/// - Otherwise the route gets a higher metric than all other default routes. It takes over only when they are deleted.
fn choose_default_metric(session: &mut Session<'_>, request: Option<&Request>, route: &Route) -> Result<u32, Error> {
    if route.link <= FIRST_LINK || request.is_some_and(|request| may_replace_gateway(request, route)) {
        return Ok(route.priority);
    }

    let competing_routes = routes_of_other_links(session, route)?;
    // `priority` is the metric, and 0 means that none is configured.
    if route.priority == 0 {
        return Ok(competing_routes
            .iter()
            .map(|competing| competing.priority.saturating_add(1))
            .max()
            .unwrap_or_default());
    }
    Ok(free_metric(&competing_routes, route.priority))
}

/// Returns the sandbox's default routes that compete with `route`: same address family, but through another link.
fn routes_of_other_links(session: &mut Session<'_>, route: &Route) -> Result<Vec<DefaultRoute>, Error> {
    let mut routes = session.kernel.default_routes(Netns::Sandbox)?;
    routes.retain(|other| other.family == Family::of(route.dst.addr()) && other.link != route.link);
    Ok(routes)
}

/// Returns the lowest metric from `first` on that none of the routes has.
fn free_metric(routes: &[DefaultRoute], first: u32) -> u32 {
    (first..=u32::MAX).find(|metric| routes.iter().all(|route| route.priority != *metric)).unwrap_or(first)
}

/// Checks that a route matches `want`:
///
/// - The destination and the gateway must be equal.
/// - If a metric is configured, a default route must have at least that metric, because ADD ranks it after other
///   networks' default routes. Any other route must have exactly that metric.
/// - The table is compared only if one is configured, because `vrf` or `sbr` may have moved the route.
pub(crate) fn check(session: &mut Session<'_>, netns: Netns, name: &str, want: &Route) -> Result<(), Error> {
    let via = want.gateway.map(|gateway| format!(" via {gateway}")).unwrap_or_default();
    let object = || format!("route {}{via} on {name} {netns}", want.dst.trunc());
    let link = session.link(netns, name)?.ok_or_else(|| missing(object()))?;
    // A metric (`priority`) or table of 0 means that none is configured.
    let is_wanted = |route: &Route| {
        let is_ranked_later = is_default(want) && route.priority > want.priority;
        let has_metric = want.priority == 0 || route.priority == want.priority || is_ranked_later;
        let has_table = want.table.is_none_or(|table| table == 0 || route.table == Some(table));
        route.dst.trunc() == want.dst.trunc() && route.gateway == want.gateway && has_metric && has_table
    };
    if session.kernel.routes(netns, link.index)?.iter().any(is_wanted) { Ok(()) } else { Err(missing(object())) }
}
