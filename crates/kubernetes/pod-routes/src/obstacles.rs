//! Reports why this Kubernetes node cannot reach the pods of other nodes.

use std::collections::BTreeMap;

use linux::Linux;
use model::{Kernel, LinkName, Netns, Problem, Route, Severity};
use system::message::and_more;

use crate::entries::{NO_LINK, overrides_pod_route};
use crate::node::{Node, TUNNEL_ADDRESS_ANNOTATION};
use crate::peer::Peer;

/// Reports the `peers` that this node cannot reach, for example because their addresses or tunnel modes conflict with
/// this node's.
///
/// Returns at most one problem per severity. The problem describes the first affected node, and counts the others.
pub(crate) fn unreachable_peers(peers: &BTreeMap<String, Peer>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for severity in [Severity::Critical, Severity::Error] {
        let mut obstacles =
            peers.values().filter_map(|peer| peer.obstacle.as_ref()).filter(|obstacle| obstacle.severity == severity);
        if let Some(first) = obstacles.next() {
            problems.push(Problem::new(severity, with_count(&first.msg, obstacles.count()), &first.details));
        }
    }
    problems
}

/// Returns a problem if this node's annotation `cnm.dev/tunnel-address` has an invalid value.
pub(crate) fn invalid_tunnel_address(local: &Node) -> Option<Problem> {
    let value = local.tunnel_address.as_ref()?;
    if local.annotated_address().is_some() {
        return None;
    }
    let msg = format!("this node's annotation {TUNNEL_ADDRESS_ANNOTATION} has the invalid value {value:?}");
    Some(Problem::error(msg, "set it to one IP address at which the other nodes reach this node"))
}

/// Reports the routes of other programs that win against cnm's route to a peer's `podCIDR`.
pub(crate) fn overriding_routes(
    kernel: &mut Linux,
    peers: &BTreeMap<String, Peer>,
    main_routes: &[Route],
) -> anyhow::Result<Option<Problem>> {
    let mut pod_cidrs_by_start = BTreeMap::new();
    for (node, peer) in peers {
        for (pod_cidr, _) in &peer.routes {
            pod_cidrs_by_start.insert(pod_cidr.network(), (*pod_cidr, node));
        }
    }

    let mut overriding = main_routes.iter().filter_map(|route| {
        // Find the podCIDR that may contain the route's destination. podCIDRs are disjoint, so the only candidate is
        // the last one that starts at or before the destination.
        let (_, (pod_cidr, node)) = pod_cidrs_by_start.range(..=route.dst.network()).next_back()?;
        overrides_pod_route(route, *pod_cidr).then_some((route, node))
    });
    let Some((route, node)) = overriding.next() else { return Ok(None) };

    let msg =
        format!("the route `{}` overrides cnm's route to the pods of node {node}", describe_route(kernel, route)?);
    let advice = "if the route is from an earlier pod network, finish the move from that network; if that network is \
                  uninstalled, delete the route or reboot this node";
    Ok(Some(Problem::critical(with_count(&msg, overriding.count()), advice)))
}

/// Returns a route's destination and link, as `ip route` prints them.
fn describe_route(kernel: &mut Linux, route: &Route) -> anyhow::Result<String> {
    if route.link != NO_LINK
        && let Some(link) = kernel.link(Netns::Host, &LinkName::Index(route.link))?
    {
        return Ok(format!("{} dev {}", route.dst, link.name));
    }
    Ok(route.dst.to_string())
}

/// Appends the number of similar problems to a message, in parentheses.
fn with_count(msg: &str, similar: usize) -> String {
    if similar == 0 { msg.to_owned() } else { format!("{msg} ({})", and_more(similar).trim_start()) }
}
