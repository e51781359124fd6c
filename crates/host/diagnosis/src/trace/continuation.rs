//! Builds the `cnm trace` command that the user should run next, on another host of the cluster.
//!
//! A trace can follow its test packet only on this host. If the packet leaves for another host and fails there, only a
//! trace on that host can show why. A trace whose client is a pod of another Kubernetes node may have to begin there.

use std::env;

use cni_protocol::Error;
use model::Family;
use packet_trace::{CauseKind, Departure, Fault, Protocol, Report};
use serde::Serialize;

use super::connection::TraceOptions;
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
    let address = destination.ip();
    let host = member.map(|member| member.name.clone()).or_else(|| Some(find_node(&address.to_string())?.name));
    Some(Continuation { host: host.or_else(|| name_other_host(departure))?, command })
}

/// Returns a name for a host without overlay-agent. `None` unless the probe has gone through a tunnel or to a pod.
fn name_other_host(Departure { destination, tunnel_peer, .. }: Departure) -> Option<String> {
    if let Some(peer) = tunnel_peer {
        return Some(peer.to_string());
    }
    // In Kubernetes, the test packet may be routed to another node without a tunnel.
    let is_pod = matches!(pod_routes::accepted_subnet(destination.ip().into()), Ok(Some(_)));
    is_pod.then(|| format!("the node of the pod {}", destination.ip()))
}

/// Returns an error with the command that runs the same trace on the client's node. `None` unless the client is a pod
/// whose node is known, and is not this one.
pub(super) fn refer_to_clients_node(options: &TraceOptions) -> Option<Error> {
    let TraceOptions { from, to, .. } = options;
    let node = find_node(from)?;
    // A pod with `hostNetwork` is not in the inventory, even on its own node.
    if env::var("NODE_NAME").is_ok_and(|own| own == node.name) {
        return None;
    }

    let mut command = options.command_for(&to.name);
    if let Some(family) = options.family {
        command += if family == Family::V6 { " -6" } else { " -4" };
    }
    if let Some(size) = options.size {
        command += &format!(" --size {size}");
    }
    if let Some((namespace, pod)) = &node.cnm_pod {
        command = format!("kubectl --namespace {namespace} exec {pod} -- {command}");
    }

    let error = Error::config(format!("{from} runs on the node {}, so the trace must run there", node.name));
    Some(error.with_details(command))
}
