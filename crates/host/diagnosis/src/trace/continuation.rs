//! Builds the `cnm trace` command that the user should run next, on another host of the cluster.
//!
//! A trace can follow its test packet only on this host. If the packet leaves for another host and fails there, only a
//! trace on that host can show why.

use packet_trace::{CauseKind, Departure, Fault, Protocol, Report};
use serde::Serialize;

use super::inventory::pods::find_node;
use super::prober::Prober;

/// A suggestion to the user: run `cnm trace` on another host.
#[derive(Debug, Clone, Serialize)]
pub struct Continuation {
    /// The name or address of the host on which the trace should continue.
    pub host: String,
    /// The `cnm trace` command to run on `host`.
    pub command: String,
}

/// Returns the host and the command with which the user can continue a trace. Returns `None` unless the test packet was
/// sent to another host of the cluster and then lost or refused.
pub(super) fn find(prober: &Prober<'_>, report: &Report) -> Option<Continuation> {
    let options = prober.options;
    let cause = report.cause.as_ref()?;
    let may_end_there =
        matches!(cause.kind, CauseKind::Unknown | CauseKind::Refused) || cause.fault == Some(Fault::BetweenHosts);
    if cause.is_for_reply || !may_end_there {
        return None;
    }
    let departure = report.departure?;
    let Departure { source, mut destination, .. } = departure;
    let member = prober.inventory.cluster.host_with(departure.tunnel_peer.unwrap_or(destination.ip()));

    let mut via = String::new();
    if let Some(target) = prober.find_ingress_target(destination) {
        let gateway = prober.host.source_towards(target.ip())?;
        via = format!(" --via {gateway},{}", destination.ip());
        destination = target;
    }

    let mut command = match options.to.protocol {
        Protocol::Icmp => format!("cnm trace {source} {}", destination.ip()),
        protocol => format!("cnm trace {source} {destination}/{protocol}{via}"),
    };
    if let Some(size) = options.size {
        command += &format!(" --size {size}");
    }
    let host = match member {
        Some(member) => member.name.clone(),
        None => match find_node(&destination.ip().to_string()) {
            Some(node) => node.name,
            None => name_other_host(departure)?,
        },
    };
    Some(Continuation { host, command })
}

/// Returns a name for a host without overlay-agent. `None` unless the probe has gone through a tunnel or to a pod.
fn name_other_host(Departure { destination, tunnel_peer, .. }: Departure) -> Option<String> {
    let peer = tunnel_peer.unwrap_or(destination.ip());
    if tunnel_peer.is_some() {
        return Some(peer.to_string());
    }
    // In Kubernetes, the test packet may be routed to another node without a tunnel. `peer` is then a pod's address.
    let is_pod = matches!(pod_routes::accepted_subnet(peer.into()), Ok(Some(_)));
    is_pod.then(|| format!("the node of the pod {peer}"))
}
