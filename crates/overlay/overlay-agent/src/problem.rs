//! Constructors for `Problem`.
//!
//! In each constructor, the parameter `details` is the advice on how to correct the fault.

use agent_protocol::Vni;
pub(crate) use model::Problem;

/// The remedy for hosts between which NAT breaks an overlay.
pub(crate) const NAT_ADVICE: &str = "create the network with `-o encrypted=true` on all hosts, which needs the kernel module \
    `wireguard`; or connect the hosts by a VPN, and set `address` to each host's VPN address";

/// Returns an error report about `host` as a whole, rather than about one of its networks.
pub(crate) fn host_problem(host: &str, msg: impl Into<String>, details: impl Into<String>) -> Problem {
    Problem { host: Some(host.to_owned()), ..Problem::error(msg, details) }
}

/// Returns an error report about one network on `host`. `what` says what is wrong.
pub(crate) fn network_problem(vni: Vni, network: &str, host: &str, what: &str, details: impl Into<String>) -> Problem {
    Problem { vni: Some(vni), ..host_problem(host, format!("network {network} (VNI {vni}): {what}"), details) }
}
