//! The chains by which cnm 0.5.0 notes that it has *deferred* its accept rules in iptables: while its watcher ran, it
//! left an unused iptables without rules.

use model::Family;
use nf_tables::definition::INET;
use nf_tables::wire::Request;

/// The requests for the chains, in the order of [`Family::BOTH`].
pub(crate) const REQUESTS: [Request<'static>; 2] =
    [Request::Chain(INET, deferral_chain(Family::V4)), Request::Chain(INET, deferral_chain(Family::V6))];

/// Returns the name of the empty chain in `inet cnm` that says that the accept rules of this family are deferred.
pub(crate) const fn deferral_chain(family: Family) -> &'static str {
    if family.is_v6() { "deferred-ip6tables" } else { "deferred-iptables" }
}
