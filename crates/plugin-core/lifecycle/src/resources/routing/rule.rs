//! Checks and deletes the host's policy routing rules (`ip rule`) that keep an internal network's packets from reaching
//! other networks.

use cni_protocol::Error;
use model::errno::ENOENT;
use model::{Change, Kernel, Netns, RoutingRule};

use crate::errors::{apply_all, missing};
use crate::session::Session;

/// Checks that a routing rule exists. The check also passes if the kernel has no policy routing for the rule's address
/// family.
pub(crate) fn check(session: &mut Session<'_>, rule: &RoutingRule) -> Result<(), Error> {
    let actual = session.kernel.rules()?;
    // A kernel without policy routing for a family lists no rule of that family, not even the default rules.
    let has_policy_routing = actual.iter().any(|other| other.dst.addr().is_ipv4() == rule.dst.addr().is_ipv4());
    if !has_policy_routing || actual.contains(rule) {
        return Ok(());
    }
    Err(missing(format!("routing rule `{}: {rule}` on the host", rule.priority)))
}

/// Deletes a network's routing rules. Only a network that is or was `internal` has such rules.
pub(crate) fn delete_all(kernel: &mut dyn Kernel, network: &str) -> Result<(), Error> {
    let rules = kernel.rules()?;
    let changes: Vec<Change> =
        rules.into_iter().filter(|rule| rule.belongs_to(network)).map(Change::DeleteRule).collect();
    apply_all(kernel, Netns::Host, &changes, &[ENOENT])
}
