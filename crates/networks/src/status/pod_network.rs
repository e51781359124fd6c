//! What the daemon of a Kubernetes node has found.

use cni::Error;
use libcni::configuration::NetworkConfig;
use pod_routes::NETWORK;

use super::findings::{Findings, Problem};
use crate::properties::has_pod_routes;

const WHAT: &str = "the routes to the other nodes, and pings to their gateway addresses";

/// Adds its findings, if this is such a node. The daemon may have found why the network is missing in `networks`.
pub(super) fn examine(findings: &mut Findings, networks: &[NetworkConfig]) {
    let problem = |msg: String, details: String| {
        let details = if details.is_empty() { "see `kubectl logs` of the pod of cnm".into() } else { details };
        Problem::in_network(NETWORK, Error::config(msg).with_details(details))
    };
    if let Some(reported) = pod_routes::status::read() {
        for entry in reported {
            let list = if entry.is_warning() { &mut findings.warnings } else { &mut findings.problems };
            list.push(problem(entry.msg, entry.details));
        }
        findings.note(WHAT, Ok(()));
    } else if networks.iter().any(has_pod_routes) {
        let (list, effect) = match pod_routes::has_tunnel() {
            Ok(false) => (&mut findings.problems, "has no routes to the others"),
            _ => (&mut findings.warnings, "does not follow the changes of others"),
        };
        let msg = format!("the pod of cnm does not run, so this node {effect}");
        list.push(problem(msg, "see `kubectl --namespace cnm get pod --output wide`".into()));
        findings.not_examined.push(WHAT.into());
    }
}
