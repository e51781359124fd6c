//! Computes a container's gateway, the target of each published port, and the allow-lists that apply to the port.
//!
//! An attachment is named by its index in the slice that [`plan`] gets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use model::Family;

use super::attachment::{Attachment, HostPort, Reach};
use crate::store::podman::BRIDGE_METRIC;

/// A default route that the container has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DefaultRoute {
    pub(super) family: Family,
    /// The interface's index.
    pub(super) link: u32,
    /// `None` for another program's interface, such as a VPN's.
    pub(super) attachment: Option<usize>,
    pub(super) metric: u32,
}

/// How far a plan may change the order of a container's default routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ranking {
    /// The best network becomes the gateway. For a change that the user has asked for.
    Best,
    /// Like `Best`, but allow-lists change the gateway only if its network has `allowTo=none`.
    BestIfNothingIsLost,
    /// The order stays.
    Unchanged,
}

/// How a container's networks work together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The default routes with their new metrics. In each family, the gateway's route is the first.
    pub(super) routes: Vec<DefaultRoute>,
    /// The attachments, in the order in which they get a port that several of them publish.
    pub(super) port_order: Vec<usize>,
    pub(super) ports: BTreeMap<HostPort, PortPlan>,
    /// The attachments and families that need policy routing, or their responses could leave by another network.
    pub(super) response_routes: BTreeSet<(usize, Family)>,
}

/// The plan for one published port.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PortPlan {
    /// The attachments that publish the port, in the order of [`Plan::port_order`].
    pub(super) publishers: Vec<usize>,
    /// The attachments whose `allowFrom` must admit a client.
    pub(super) filtering: Vec<usize>,
}

impl PortPlan {
    /// Returns the attachment that gets the connections.
    pub(super) fn target(&self) -> usize {
        self.publishers[0]
    }
}

/// Computes the plan for a container's `attachments`. `routes` are its default routes, in the kernel's order.
pub(super) fn plan(attachments: &[Attachment], routes: &[DefaultRoute], ranking: Ranking) -> Plan {
    let routes = Vec::from_iter(Family::BOTH.into_iter().flat_map(|family| {
        let of_family = Vec::from_iter(routes.iter().copied().filter(|route| route.family == family));
        rank_routes(attachments, of_family, ranking)
    }));

    // The plugin `portmap` has one order for both families, so IPv4's order counts first.
    let position = |index| routes.iter().position(|route| route.attachment == Some(index)).unwrap_or(usize::MAX);
    let mut port_order = Vec::from_iter(0..attachments.len());
    port_order.sort_by_key(|&index| (attachments[index].is_internal, position(index)));

    let ports = plan_ports(attachments, &port_order);
    let mut plan = Plan { routes, port_order, ports, response_routes: BTreeSet::new() };
    for (port, port_plan) in plan.ports.iter().filter(|(port, _)| port.is_public()) {
        for &index in &port_plan.publishers {
            let gets_clients = index == port_plan.target() || attachments[index].has_ingress;
            if gets_clients && plan.may_respond_elsewhere(attachments, index, port.family) {
                plan.response_routes.insert((index, port.family));
            }
        }
    }
    plan
}

/// Orders the default routes of one family. A metric is only ever raised: the plugins' CHECK accepts a higher metric
/// than ADD has set, but no lower one.
fn rank_routes(attachments: &[Attachment], routes: Vec<DefaultRoute>, ranking: Ranking) -> Vec<DefaultRoute> {
    let of = |route: &DefaultRoute| route.attachment.map(|index| &attachments[index]);
    let by_priority =
        |route: &DefaultRoute| (of(route).map_or(0, |attachment| attachment.gw_priority), Reach::default());
    let by_lists = |route: &DefaultRoute| (by_priority(route).0, of(route).map(Attachment::reach).unwrap_or_default());

    let kept = sort_by_preference(routes.clone(), by_priority);
    let mut best = sort_by_preference(routes.clone(), by_lists);
    yield_to_podmans_bridges(attachments, &mut best);
    // Unless the gateway refuses everything, replacing it could end connections, or make destinations unreachable.
    let loses_nothing = kept.iter().find_map(of).is_some_and(|gateway| gateway.reach() == Reach::Nowhere);
    match ranking {
        Ranking::Best => best,
        Ranking::BestIfNothingIsLost if loses_nothing => best,
        Ranking::BestIfNothingIsLost => kept,
        Ranking::Unchanged => sort_by_preference(routes, |_| (0, Reach::default())),
    }
}

/// Puts the routes with the highest `preference` first, and raises the metrics of those that must lose. Routes with the
/// same preference keep their order.
fn sort_by_preference(
    mut routes: Vec<DefaultRoute>,
    preference: impl Fn(&DefaultRoute) -> (i64, Reach),
) -> Vec<DefaultRoute> {
    routes.sort_by_key(|route| (Reverse(preference(route)), route.metric));
    // Equal metrics may be intended, as in a pod.
    if routes.windows(2).all(|pair| preference(&pair[0]) == preference(&pair[1])) {
        return routes;
    }
    raise_metrics(&mut routes, 0);
    routes
}

/// Gives the first of `routes` at least the `lowest_metric`, and each further route a higher metric than the last.
fn raise_metrics(routes: &mut [DefaultRoute], mut lowest_metric: u32) {
    for route in routes {
        route.metric = route.metric.max(lowest_metric);
        lowest_metric = route.metric.saturating_add(1);
    }
}

/// Raises the metrics of podman's networks with a list above the metric of podman's own driver, and keeps the order of
/// `routes`. That driver may add its route later, and the kernel alternates between two routes with the same metric.
fn yield_to_podmans_bridges(attachments: &[Attachment], routes: &mut [DefaultRoute]) {
    let must_yield = |attachment: &Attachment| {
        attachment.has_random_order && attachment.gw_priority <= 0 && attachment.reach() != Reach::Everywhere
    };
    let first = routes.iter().position(|route| route.attachment.is_some_and(|index| must_yield(&attachments[index])));
    let Some(first) = first else { return };
    raise_metrics(&mut routes[first..], BRIDGE_METRIC + 1);
}

fn plan_ports(attachments: &[Attachment], port_order: &[usize]) -> BTreeMap<HostPort, PortPlan> {
    let mut ports = BTreeMap::<_, PortPlan>::new();
    for &index in port_order {
        let attachment = &attachments[index];
        for port in &attachment.ports {
            let plan = ports.entry(port.host_port).or_default();
            if plan.publishers.contains(&index) {
                continue;
            }
            // An internal network gets the port's connections only if no other network publishes the port.
            if attachment.lists.from.is_some() && (!attachment.is_internal || plan.publishers.is_empty()) {
                plan.filtering.push(index);
            }
            plan.publishers.push(index);
        }
    }
    ports
}

impl Plan {
    /// Returns the attachment whose default route the container uses.
    pub(super) fn gateway(&self, family: Family) -> Option<usize> {
        self.routes.iter().filter(|route| route.family == family).find_map(|route| route.attachment)
    }

    pub(super) fn has_default_route(&self, index: usize, family: Family) -> bool {
        self.routes.iter().any(|route| route.family == family && route.attachment == Some(index))
    }

    /// Whether a packet from the attachment `index` may leave by another network, although that attachment has a
    /// default route. Response routes then give the container no new access.
    pub(super) fn may_respond_elsewhere(&self, attachments: &[Attachment], index: usize, family: Family) -> bool {
        let attachment = &attachments[index];
        if attachment.is_internal || attachment.has_foreign_routing || !self.has_default_route(index, family) {
            return false;
        }
        let has_route_to_clients = |other: &Attachment| {
            let has_route = other.routes.iter().any(|route| Family::of(route.addr()) == family);
            has_route || other.is_in_lan && other.address(family).is_some()
        };
        let mut others = attachments.iter().enumerate().filter(|(other_index, _)| *other_index != index);
        self.gateway(family) != Some(index) || others.any(|(_, other)| has_route_to_clients(other))
    }
}
