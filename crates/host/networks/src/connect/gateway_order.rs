//! Orders the default routes of a container with several networks, by the networks' [`Preference`].
//!
//! Each network adds a default route, and the kernel uses the route with the lowest metric. ADD gives a new default
//! route a higher metric than the existing routes have, so by default the first network wins.
//!
//! This module changes that order by raising the metrics of the routes that must lose. It never lowers a metric,
//! because the plugins' CHECK could report that as a difference. CHECK does accept a higher metric than ADD has set.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::iter::once;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::Sandbox;
use linux::Linux;
use model::{AllowLists, AllowedPeer, Change, Family, Kernel, LinkName, Netns, Route};
use serde_json::{Value, json};

use crate::connect::endpoint_options::gateway_priority;
use crate::store::podman::BRIDGE_METRIC;

/// Where a network's `allowTo` lets containers connect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Nowhere,
    SomeAddresses,
    Internet,
    #[default]
    Everywhere,
}

impl Reach {
    /// Returns the reach that counts for the order of the default routes.
    fn of(runtime: &Runtime, network: &NetworkConfig) -> Self {
        let Ok(AllowLists { to: Some(list), .. }) = runtime.allow_lists(network) else { return Self::Everywhere };
        if has_explicit_metric(network) {
            Self::Everywhere
        } else if list.0.is_empty() {
            Self::Nowhere
        } else if network.metadata.origin != Origin::Podman {
            // Only podman shuffles the networks. Elsewhere, the user may have put this one first for its list.
            Self::Everywhere
        } else if list.0.iter().any(|entry| entry.peer == AllowedPeer::Internet) {
            Self::Internet
        } else {
            Self::SomeAddresses
        }
    }
}

/// Whether the user has chosen the metric of a network's default route.
fn has_explicit_metric(network: &NetworkConfig) -> bool {
    let main_plugin = json!(network.main_plugin().conf);
    let is_podmans = network.metadata.origin == Origin::Podman;
    let is_explicit = |route: &Value| {
        let is_default_route = route["dst"].as_str().is_some_and(|destination| destination.ends_with("/0"));
        is_default_route && route["priority"].is_number() && !(is_podmans && route["priority"] == BRIDGE_METRIC)
    };
    network.metadata.options.contains_key("metric")
        || main_plugin["ipam"]["routes"].as_array().is_some_and(|routes| routes.iter().any(is_explicit))
}

/// How well a network serves as a container's default gateway. The greatest wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    /// The value of `--gw-priority`.
    gw_priority: i64,
    reach: Reach,
}

/// The interfaces of a sandbox that are connected to networks.
pub(crate) struct GatewayOrder<'a> {
    sandbox: Sandbox,
    /// The saved result that is being connected or checked comes first.
    saved_results: Vec<(&'a SavedResult, Preference)>,
}

impl<'a> GatewayOrder<'a> {
    /// Collects the preferences of `saved` and of the same container's other attachments. `host_results` lists the
    /// saved results of all containers on the host. Returns `None` if every preference is the default.
    pub(crate) fn for_sandbox_of(
        runtime: &Runtime,
        saved: &'a SavedResult,
        host_results: &'a [SavedResult],
    ) -> Option<Self> {
        let sandbox = Sandbox::at(&saved.netns);
        let others =
            host_results.iter().filter(|other| sandbox.is_at(&other.netns) && other.id.ifname != saved.id.ifname);
        let attachments = Vec::from_iter(once(saved).chain(others));

        let mut saved_results = Vec::new();
        for &saved in &attachments {
            let mut network = NetworkConfig::from_saved(&saved.config, &runtime.config_dir).ok();
            if attachments.len() > 1
                && let Some(network) = &mut network
            {
                // If the current lists are unknown, the saved ones count.
                let _ = runtime.refresh(network);
            }
            let reach = network.map(|network| Reach::of(runtime, &network)).unwrap_or_default();
            saved_results.push((saved, Preference { gw_priority: gateway_priority(&saved.config), reach }));
        }
        let has_preference = saved_results.iter().any(|(_, preference)| *preference != Preference::default());
        has_preference.then_some(Self { sandbox, saved_results })
    }

    fn saved_results_by_ifindex(
        &self,
        kernel: &mut Linux,
    ) -> Result<BTreeMap<u32, (&'a SavedResult, Preference)>, Error> {
        let mut links = BTreeMap::new();
        for (saved, preference) in &self.saved_results {
            if let Some(link) = kernel.link(Netns::Sandbox, &LinkName::Name(saved.id.ifname.clone()))? {
                links.insert(link.index, (*saved, *preference));
            }
        }
        Ok(links)
    }

    /// Checks that the metrics of the default routes agree with the preferences. If two routes are in the wrong order,
    /// returns `Some` with the error to report.
    ///
    /// The check covers one attachment: the one that was passed to [`Self::for_sandbox_of`]. Its default routes are
    /// compared with the routes of the container's other CNI networks. Other routes, such as a VPN's, are ignored.
    pub(crate) fn find_difference(&self) -> Result<Option<Error>, Error> {
        let mut kernel = self.sandbox.open()?;
        let links = self.saved_results_by_ifindex(&mut kernel)?;
        let routes = kernel.default_routes(Netns::Sandbox)?;
        let routes: Vec<_> = routes.iter().filter_map(|route| Some((route, *links.get(&route.link)?))).collect();

        let (checked, _) = self.saved_results[0];
        for (route, (preferred, preference)) in &routes {
            for (other_route, (other, other_preference)) in &routes {
                let other_wins = other_route.family == route.family && other_route.priority <= route.priority;
                let involves_checked = [*preferred, *other].contains(&checked);
                if other_wins && other_preference < preference && involves_checked {
                    let preferred = &preferred.id.network;
                    let other = &other.id.network;
                    let reason = if preference.gw_priority == other_preference.gw_priority {
                        "allows more destinations"
                    } else {
                        "has the higher --gw-priority"
                    };
                    let msg = format!(
                        "the default route of {other} takes precedence over the default route of {preferred}, although \
                         {preferred} {reason}"
                    );
                    return Ok(Some(Error::new(Code::DRIFT, msg)));
                }
            }
        }
        Ok(None)
    }

    /// Orders the default routes by preference. Routes with the same preference keep their order.
    pub(crate) fn apply(&self) -> Result<(), Error> {
        let mut kernel = self.sandbox.open()?;
        let links = self.saved_results_by_ifindex(&mut kernel)?;
        let preference_of = |link: u32| links.get(&link).map(|(_, preference)| *preference).unwrap_or_default();
        for family in Family::BOTH {
            let mut routes = default_routes(&mut kernel, family)?;
            routes.sort_by_key(|route| (Reverse(preference_of(route.link)), route.priority));

            let mut changes = Vec::new();
            for (route, metric) in
                routes.iter().zip(raised_metrics(&routes)).filter(|(route, metric)| route.priority != *metric)
            {
                // Add before deleting, so that the container is never without this default route.
                changes.extend([
                    Change::AddRoute(Route { priority: metric, ..route.clone() }),
                    Change::DeleteRoute(route.clone()),
                ]);
            }
            kernel.apply(Netns::Sandbox, &changes).into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }
}

/// Returns the sandbox's default routes of one address family in the main routing table.
fn default_routes(kernel: &mut Linux, family: Family) -> Result<Vec<Route>, Error> {
    let mut routes = Vec::new();
    // `Kernel::default_routes` returns only a summary of each route. Look up the complete `Route`, which is needed to
    // add the route again with another metric.
    for default in kernel.default_routes(Netns::Sandbox)?.into_iter().filter(|route| route.family == family) {
        let is_same = |route: &Route| {
            route.dst.prefix_len() == 0 && Family::of(route.dst.addr()) == family && route.priority == default.priority
        };
        routes.extend(kernel.routes(Netns::Sandbox, default.link)?.into_iter().find(is_same));
    }
    Ok(routes)
}

/// Returns strictly increasing metrics for `routes`, without lowering any route's metric.
fn raised_metrics(routes: &[Route]) -> Vec<u32> {
    let mut metrics = Vec::new();
    let mut min_metric = 0;
    for route in routes {
        let metric = route.priority.max(min_metric);
        metrics.push(metric);
        min_metric = metric.saturating_add(1);
    }
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_only_raised() {
        let routes = |metrics: &[u32]| {
            let route = |metric: &u32| Route { priority: *metric, ..Route::new("0.0.0.0/0".parse().unwrap(), None) };
            metrics.iter().map(route).collect::<Vec<_>>()
        };
        for (before, after) in
            [(&[0, 1, 2][..], &[0, 1, 2][..]), (&[2, 0, 1], &[2, 3, 4]), (&[100, 0, 200], &[100, 101, 200])]
        {
            assert_eq!(raised_metrics(&routes(before)), after);
        }
    }
}
