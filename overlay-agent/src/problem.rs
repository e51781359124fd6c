//! Creates the problems that `cnm overlay` and the log show. `details` say how to correct a problem.

use agent_protocol::Vni;
pub(crate) use problem::Problem;

/// Creates a problem that concerns `host` as a whole, and no single network.
pub(crate) fn host_problem(host: &str, msg: impl Into<String>, details: impl Into<String>) -> Problem {
    Problem { host: Some(host.to_owned()), ..Problem::error(msg, details) }
}

pub(crate) fn network_problem(vni: Vni, network: &str, host: &str, what: &str, details: impl Into<String>) -> Problem {
    Problem { vni: Some(vni), ..host_problem(host, format!("network {network} (VNI {vni}): {what}"), details) }
}
