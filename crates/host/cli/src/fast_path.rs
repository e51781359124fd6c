//! Describes the state of the fast path for `cnm status`.

use cni_runtime::configuration::NetworkConfig;
use fast_path::{HostKind, Obstacle, State};
use networks::properties::has_pod_routes;
use serde::Serialize;

/// The key `fastPath` of `cnm status --json`.
#[derive(Debug, Serialize)]
pub(crate) struct FastPathStatus {
    /// `on`, `off` or `unknown`.
    state: &'static str,
    reason: Option<String>,
    /// Whether the host has not asked for the fast path.
    #[serde(skip)]
    pub(crate) is_unwanted: bool,
}

impl FastPathStatus {
    pub(crate) fn examine(networks: &[NetworkConfig]) -> Self {
        let (host, daemon) = if networks.iter().any(has_pod_routes) {
            (HostKind::KubernetesNode, "cnm's pod")
        } else {
            (HostKind::Other, "cnm-repair.service")
        };
        let state = fast_path::examine(host);
        let is_unwanted = state == Ok(State::Off(Obstacle::NotWanted));
        let (state, reason) = match state {
            Ok(State::On) => ("on", None),
            Ok(State::Waiting) => ("off", Some(format!("the firewall has just changed, or {daemon} does not run"))),
            Ok(State::Off(obstacle)) => ("off", Some(obstacle.to_string())),
            Err(error) => ("unknown", Some(error.to_string())),
        };
        Self { state, reason, is_unwanted }
    }

    pub(crate) fn to_line(&self) -> String {
        match &self.reason {
            Some(reason) => format!("fast path: {}: {reason}\n", self.state),
            None => format!("fast path: {}\n", self.state),
        }
    }
}
