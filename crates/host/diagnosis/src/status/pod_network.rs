//! Adds the problems of the Kubernetes pod network to `cnm status`. On each node, a daemon in cnm's pod maintains the
//! routes to the other nodes, and writes its problems to a status file.

use std::io::ErrorKind;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use model::{Problem, Severity};
use pod_routes::{NETWORK, status};

use super::findings::{Findings, network_problem};
use networks::properties::has_pod_routes;

const SUBJECT: &str = "the routes to the other nodes, and pings to their gateway addresses";

/// Adds the problems of the Kubernetes pod network to `findings`. If this node has the pod network but the daemon is
/// not running, reports that instead.
///
/// The file is read even if `networks` lacks the pod network, because the file may say why that network is missing.
pub(super) fn examine(findings: &mut Findings, networks: &[NetworkConfig]) {
    let reported = match status::read() {
        Ok(reported) => reported,
        // Most hosts are no Kubernetes nodes, and a user without root may lack access to the file's directory.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && !networks.iter().any(has_pod_routes) => return,
        Err(error) => {
            let msg = format!("the state of the pod network is unknown: cannot read {}: {error}", status::FILE);
            findings.add(in_pod_network(Problem::warning(msg, "run `cnm status` again, as root")));
            findings.not_examined.push(SUBJECT.into());
            return;
        }
    };

    if let Some(reported) = reported {
        for problem in reported {
            findings.add(in_pod_network(problem));
        }
        findings.record_check(SUBJECT, Ok(()));
    } else if networks.iter().any(has_pod_routes) {
        // The daemon is not running. Its tunnel device and its routes to other nodes stay after it exits. So if the
        // device is missing, the daemon has not set up the routes since the boot.
        let (severity, effect) = match pod_routes::has_tunnel() {
            Ok(false) => (Severity::Error, "has no routes to the other nodes"),
            _ => (Severity::Warning, "does not update its routes when other nodes change"),
        };
        let msg = format!("cnm's pod is not running, so this node {effect}");
        let advice = "see `kubectl --namespace cnm get pod --output wide`";
        findings.add(in_pod_network(Problem::new(severity, msg, advice)));
        findings.not_examined.push(SUBJECT.into());
    }
}

/// Labels a problem with the name of the pod network. If the problem has no advice (`details`), adds the advice to read
/// the log of cnm's pod.
fn in_pod_network(Problem { msg, details, severity, .. }: Problem) -> Problem {
    let details = if details.is_empty() { "see `kubectl logs` of cnm's pod on this node".into() } else { details };
    Problem { severity, ..network_problem(NETWORK, Error::config(msg).with_details(details)) }
}
