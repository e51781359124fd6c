//! Prepares for a firewall that starts later, on a host where iptables is installed but filters no forwarded packet.
//!
//! If Docker or ufw then starts, the chain `FORWARD` drops the packets of running containers, unless it has accept
//! rules for them. But the usual rules harm a host that does not use iptables. Each forwarded packet passes one more
//! hook, and a ruleset that nft(8) has saved with iptables extensions either does not load, or becomes unreadable for
//! iptables. So cnm creates *standby rules*, which consist only of expressions that both nft and iptables understand.
//!
//! No such expression reads conntrack. So [rules in `inet cnm`](super::response_marks) recognise the responses, and
//! give them a sign that the standby rules can match:
//!
//! - A response without a packet mark gets cnm's mark.
//! - A response with another program's mark gets the TTL 255. The mark must stay as it is, because the administrator's
//!   rules in the same hook may compare it. No other routed packet has that TTL in the forward hook, because the kernel
//!   has already decremented it.

use model::Family;
use nf_tables::wire::Step;
use system::user_namespace::is_in_user_namespace;

use crate::foreign::forward_accept::{CNI_FORWARD, DEFAULT_ADMIN_CHAIN, ISOLATION_CHAIN};
use crate::foreign::iptables_inbound::{INBOUND, IptablesForward};
use crate::foreign::subnet_chain::Responses;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::FILTER;

/// The comment of an iptables table `filter` that cnm has created for standby rules.
const TABLE_COMMENT: &str = "made by cnm, for a firewall that starts later";

/// Returns how a host's rules in `iptables-nft` must recognise responses. `admin_chain` is the network's
/// `iptablesAdminChainName`.
pub(crate) fn choose_responses(forward: &IptablesForward, admin_chain: &str) -> Responses {
    if is_filtering(forward) || admin_chain != DEFAULT_ADMIN_CHAIN {
        return Responses::Tracked;
    }
    standby_responses()
}

/// Returns the form of the standby rules. In a user namespace, the kernel refuses rules that rewrite a packet's header.
pub(crate) fn standby_responses() -> Responses {
    if is_in_user_namespace() { Responses::Marked } else { Responses::MarkedOrMaxTtl }
}

/// Whether `FORWARD` drops by default, or has other rules than cnm's jumps.
fn is_filtering(forward: &IptablesForward) -> bool {
    let is_own = |jump| matches!(jump, Some(CNI_FORWARD | INBOUND | ISOLATION_CHAIN));
    forward.default.refuses || !forward.rules.iter().all(|listed| is_own(listed.rule.jump()))
}

/// Returns the step that creates the table `filter` with cnm's comment. An existing table keeps its comment.
pub(crate) const fn create_table(family: Family) -> Step {
    Step::AddTable(nft_table(family, FILTER), TABLE_COMMENT)
}
