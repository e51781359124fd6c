//! Builds the `cnm trace` command that the user should run next, on another host of the cluster.
//!
//! A trace can follow its test packet only on this host. If the packet leaves for another host and fails there, only a
//! trace on that host can show why.

use model::{Family, ingress_addresses};
use packet_trace::{CauseKind, Departure, Fault, Namespace, Protocol, Report};
use serde::Serialize;

use super::connection::TraceOptions;
use networks::cluster::agent;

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
pub(super) fn find(host: &Namespace, options: &TraceOptions, report: &Report) -> Option<Continuation> {
    let cause = report.cause.as_ref()?;
    let may_end_there =
        matches!(cause.kind, CauseKind::Unknown | CauseKind::Refused) || cause.fault == Some(Fault::BetweenHosts);
    if cause.is_for_reply || !may_end_there {
        return None;
    }
    let departure = report.departure?;
    let Departure { mut source, mut destination, .. } = departure;

    // An ingress address would be useless in a command for the other host, because only this host knows it. This host's
    // route to the ingress address has the container's real address as its gateway.
    if ingress_addresses(Family::of(destination.ip())).contains(&destination.ip()) {
        destination.set_ip(host.route_to(destination.ip()).ok()??.gateway?);
        source = host.source_towards(destination.ip())?;
    }

    let mut command = match options.to.protocol {
        Protocol::Icmp => format!("cnm trace {source} {}", destination.ip()),
        protocol => format!("cnm trace {source} {destination}/{protocol}"),
    };
    if let Some(size) = options.size {
        command += &format!(" --size {size}");
    }
    Some(Continuation { host: name_other_host(departure)?, command })
}

/// Returns a name for the host to which the test packet was sent. Returns `None` if the packet went to an ordinary
/// machine: not to a host of the cluster, not through a VXLAN tunnel, and not to a Kubernetes pod.
fn name_other_host(Departure { destination, tunnel_peer, .. }: Departure) -> Option<String> {
    let peer = tunnel_peer.unwrap_or(destination.ip());
    let members = agent::status().map(|status| status.hosts).unwrap_or_default();
    for member in members {
        if member.address.ip() == peer || member.tunnel_addresses.values().any(|address| *address == peer) {
            return Some(member.name);
        }
    }
    if tunnel_peer.is_some() {
        return Some(peer.to_string());
    }
    // In Kubernetes, the test packet may be routed to another node without a tunnel. `peer` is then a pod's address.
    let is_pod = matches!(pod_routes::accepted_subnet(peer.into()), Ok(Some(_)));
    is_pod.then(|| format!("the node of the pod {peer}"))
}
