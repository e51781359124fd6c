//! Creates the problems that `cnm overlay` and the log show. `details` say how to correct a problem.

pub(crate) use agent_protocol::Problem;
use agent_protocol::Vni;

/// Creates a problem that concerns only this host.
pub(crate) fn local_problem(msg: impl Into<String>, details: impl Into<String>) -> Problem {
    Problem { vni: None, host: None, msg: msg.into(), details: details.into(), warning: false }
}

/// Marks a problem as a warning, which affects no container.
pub(crate) fn warning(problem: Problem) -> Problem {
    Problem { warning: true, ..problem }
}

/// Creates a problem with a host that concerns no single network.
pub(crate) fn host_problem(host: &str, msg: impl Into<String>, details: impl Into<String>) -> Problem {
    Problem { host: Some(host.to_owned()), ..local_problem(msg, details) }
}

/// Creates a problem with a host in a network.
pub(crate) fn network_problem(vni: Vni, network: &str, host: &str, what: &str, details: impl Into<String>) -> Problem {
    Problem { vni: Some(vni), ..host_problem(host, format!("network {network} (VNI {vni}): {what}"), details) }
}
