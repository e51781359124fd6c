//! Explains to the user of `cnm trace` whether Kubernetes NetworkPolicies have allowed or refused the traced packet.
//!
//! cnm enforces the policies with nftables rules. If a matched rule is in a pod's policy chain, it yields a `Decision`:
//! which policies isolate the pod, and which policy rule, if any, has allowed the packet.

use cni_protocol::Error;
use linux::routing_table::{ChosenRoute, Packet};
use model::pod_policy::Direction;
use pod_tables::policy_table::{self, Decision};

use crate::path::Hop;
use crate::report::{Cause, CauseKind};
use crate::tracer::{HookPoint, MatchedRule};

/// Returns the NetworkPolicy decisions for the traced packet at `hop`: one for each matched rule in a pod's policy
/// chain.
fn decisions(hop: &Hop<'_>) -> Result<Vec<Decision>, Error> {
    let mut decisions = Vec::new();
    for rule in hop.rules.iter().filter(|rule| rule.table.name == policy_table::NAME) {
        decisions.extend(hop.namespace.run(|| Decision::of(&rule.chain, rule.handle))??);
    }
    Ok(decisions)
}

/// Returns the lines of `cnm trace` that say which NetworkPolicy rule has allowed the packet at `hop`. The client's
/// egress and the server's ingress each get a line if a policy restricts them.
pub(crate) fn describe_permits(hop: &Hop<'_>) -> Result<Vec<String>, Error> {
    let describe = |decision: &Decision| {
        Some(format!("{}; allowed by {}", describe_isolation(decision), decision.allowed_by.as_ref()?))
    };
    Ok(decisions(hop)?.iter().filter_map(describe).collect())
}

/// Returns an explanation for the user if a pod's NetworkPolicies have dropped the traced packet at `hop`.
pub(super) fn explain_network_policy_drop(hop: &Hop<'_>) -> Result<Option<Cause>, Error> {
    let Some(decision) = decisions(hop)?.pop().filter(|decision| decision.allowed_by.is_none()) else {
        return Ok(None);
    };
    let direction = decision.direction;
    // `cnm trace` prints this text after "DROPPED by".
    let text = format!("a policy: {}, and no {direction} rule allows the connection", describe_isolation(&decision));
    let advice = format!("add an {direction} rule for this connection to a policy that selects the pod");
    Ok(Some(Cause::new(CauseKind::Firewall, text).with_advice(advice)))
}

/// Explains that cnm's check for forged sources has dropped a pod's packet only because a policy routing rule takes the
/// packets for that pod.
pub(super) fn explain_diverted_source(hop: &Hop<'_>, rule: &MatchedRule) -> Result<Option<Cause>, Error> {
    if rule.table.name != policy_table::NAME || hop.checkpoint.hook != HookPoint::Prerouting {
        return Ok(None);
    }
    let reply = Packet::to(hop.checkpoint.headers.source.ip());
    let mut table = hop.namespace.routing_table()?;
    let Some(route) = table.route(reply)?.filter(ChosenRoute::is_by_rule) else { return Ok(None) };
    let route = table.describe(reply, &route, hop.namespace.link_name(route.links[0]))?;
    let text = format!("{route} {}, which takes the packets for the pod {}", hop.namespace.place(), reply.to);
    Ok(Some(Cause::new(CauseKind::Routing, text).with_advice(super::remedy::POD_DIVERSION_ADVICE)))
}

/// Returns a phrase that says why the pod's connections are restricted, such as "the server is isolated by
/// NetworkPolicy …".
fn describe_isolation(decision: &Decision) -> String {
    let pod = if decision.direction == Direction::Ingress { "server" } else { "client" };
    if decision.policies.is_empty() {
        return format!("cnm isolates the {pod} pod because it has ended or is unknown to the Kubernetes API");
    }
    format!("the {pod} is isolated by NetworkPolicy {}", decision.policies.join(", "))
}
