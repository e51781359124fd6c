//! Prepares for a firewall that starts later, on a host where iptables is installed but filters no forwarded packet.
//!
//! If Docker or ufw then starts, the chain `FORWARD` drops the packets of running containers, unless it has accept
//! rules for them. But the usual rules harm a host that does not use iptables. Each forwarded packet passes one more
//! hook, and a ruleset that nft(8) has saved with iptables extensions either does not load, or becomes unreadable for
//! iptables. So cnm creates *standby rules*, which consist only of expressions that both nft and iptables understand.
//!
//! No such expression reads conntrack. So the chain `mark-responses` of `inet cnm` recognises the responses, and gives
//! them a sign that the standby rules can match:
//!
//! - A response without a packet mark gets cnm's mark.
//! - A response with another program's mark gets the TTL 255. The mark must stay as it is, because the administrator's
//!   rules in the same hook may compare it. No other routed packet has that TTL in the forward hook, because the kernel
//!   has already decremented it.

use std::sync::Arc;

use model::{Family, KernelError};
use system::user_namespace::is_in_user_namespace;

use crate::foreign::forward_accept::{CNI_FORWARD, DEFAULT_ADMIN_CHAIN, ForwardAccept};
use crate::foreign::iptables_inbound::{INBOUND, IptablesForward};
use crate::foreign::subnet_chain::{RESPONSE_MARK, Responses};
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::FILTER;
use crate::nftables::definition::INET;
use crate::nftables::features::forward_filter::MARK_CHAIN;
use crate::wire::{self, Expression, Nft, Rule, Selector, Step};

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
    let is_own = |jump| matches!(jump, Some(CNI_FORWARD | INBOUND));
    forward.default.refuses || !forward.rules.iter().all(|listed| is_own(listed.rule.jump()))
}

/// Returns the step that creates the table `filter` with cnm's comment. An existing table keeps its comment.
pub(crate) const fn create_table(family: Family) -> Step {
    Step::AddTable(nft_table(family, FILTER), TABLE_COMMENT)
}

/// The rules of the chain `mark-responses`, for all subnets with standby rules.
pub(crate) struct MarkingRules(Arc<[wire::ListedRule]>);

impl MarkingRules {
    pub(crate) fn read(nft: &mut Nft) -> Result<Self, KernelError> {
        nft.shared_rules(INET, MARK_CHAIN).map(Self)
    }

    /// Whether a subnet has the rules that its chain in iptables relies on.
    pub(crate) fn are_complete(&self, accept: &ForwardAccept, responses: Responses) -> bool {
        self.0.iter().filter(|rule| rule.comment == accept.comment).count() >= marking_rules(accept, responses).len()
    }

    /// Returns the steps that replace the rules of the subnets that lack some.
    pub(crate) fn plan_creation(&self, accepts: &[&ForwardAccept], responses: Responses) -> Vec<Step> {
        let mut steps = Vec::new();
        for accept in accepts.iter().filter(|accept| !self.are_complete(accept, responses)) {
            steps.extend(self.plan_deletion(&[accept]));
            let rules = marking_rules(accept, responses);
            steps.extend(rules.into_iter().map(|rule| Step::AddRule(INET, MARK_CHAIN.into(), rule)));
        }
        steps
    }

    /// Returns the steps that delete the subnets' rules.
    pub(crate) fn plan_deletion(&self, accepts: &[&ForwardAccept]) -> Vec<Step> {
        let of_subnets = self.0.iter().filter(|rule| accepts.iter().any(|accept| accept.comment == rule.comment));
        of_subnets.map(|rule| Step::DeleteRule(INET, MARK_CHAIN.into(), rule.handle)).collect()
    }
}

/// Returns the rules that give the responses to a subnet their sign.
fn marking_rules(accept: &ForwardAccept, responses: Responses) -> Vec<Rule> {
    let match_responses = |rule: Rule| {
        let mut rule = rule.daddr(accept.subnet);
        if let Some(device) = &accept.device {
            rule = rule.oifname(device);
        }
        rule.established().comment(&accept.comment)
    };

    let mut rules = Vec::new();
    if responses == Responses::MarkedOrMaxTtl
        && let Some(device) = &accept.device
    {
        let marked = match_responses(Rule::default().differs(Selector::MARK, [0; 4]));
        rules.push(marked.not_iifname(device).maximize_ttl(accept.family()));
    }
    let set_mark = [Expression::Immediate(RESPONSE_MARK.to_ne_bytes().into()), Expression::SetMark];
    rules.push(match_responses(Rule::default()).is(Selector::MARK, [0; 4]).then(set_mark));
    rules
}
