//! Prepares for a firewall that starts later, on a host where iptables is installed but filters no forwarded packet.
//!
//! If Docker or ufw then starts, the chain `FORWARD` drops the packets of running containers, unless it has accept
//! rules for them. But the usual rules harm a host that does not use iptables. Each forwarded packet passes one more
//! hook, and a ruleset that nft(8) has saved with iptables extensions either does not load, or becomes unreadable for
//! iptables. So cnm creates *standby rules*, which consist only of expressions that both nft and iptables understand.
//!
//! No such expression reads conntrack. So rules in `inet cnm` recognise the responses, and give them a sign that the
//! standby rules can match:
//!
//! - A response without a packet mark gets cnm's mark.
//! - A response with another program's mark gets the TTL 255. The mark must stay as it is, because the administrator's
//!   rules in the same hook may compare it. No other routed packet has that TTL in the forward hook, because the kernel
//!   has already decremented it.
//!
//! The chain `mark-responses` looks the output interface up in a map, so that a packet passes the rules of one network
//! only:
//!
//! ```text
//! chain mark-responses { meta nfproto ipv4 oifname vmap @mark_responses4 }
//! map mark_responses4 { "cni0" : jump mark-responses4-cni0 }
//! chain mark-responses4-cni0 { the rules of each subnet on cni0 }
//! ```
//!
//! The rules of a subnet without an interface are in `mark-responses`. Each address family has its own objects,
//! because a host often filters only IPv4. They are deleted with the family's last subnet.

use std::collections::BTreeSet;

use model::{Family, KernelError};
use nf_tables::definition::{INET, map};
use nf_tables::wire::{
    DataType, Element, Expression, Key, ListedRule, Nft, Request, Rule, Selector, Set, Step, Verdict,
};
use system::user_namespace::is_in_user_namespace;

use crate::foreign::forward_accept::{CNI_FORWARD, DEFAULT_ADMIN_CHAIN, ForwardAccept, ISOLATION_CHAIN};
use crate::foreign::iptables_inbound::{INBOUND, IptablesForward};
use crate::foreign::subnet_chain::{RESPONSE_MARK, Responses};
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::FILTER;
use crate::nftables::definition::escape;
use crate::nftables::features::forward_filter::MARK_CHAIN;

/// The comment of an iptables table `filter` that cnm has created for standby rules.
const TABLE_COMMENT: &str = "made by cnm, for a firewall that starts later";

/// Returns how a host's rules in `iptables-nft` must recognise responses. `admin_chain` is the network's
/// `iptablesAdminChainName`.
pub(crate) fn choose_responses(forward: &IptablesForward, admin_chain: &str) -> Responses {
    let is_own = |jump| matches!(jump, Some(CNI_FORWARD | INBOUND | ISOLATION_CHAIN));
    let is_filtering = forward.default.refuses || !forward.rules.iter().all(|listed| is_own(listed.rule.jump()));
    if is_filtering || admin_chain != DEFAULT_ADMIN_CHAIN {
        return Responses::Tracked;
    }
    // In a user namespace, the kernel refuses rules that rewrite a packet's header.
    if is_in_user_namespace() { Responses::Marked } else { Responses::MarkedOrMaxTtl }
}

/// Returns the step that creates the table `filter` with cnm's comment. An existing table keeps its comment.
pub(crate) const fn create_table(family: Family) -> Step {
    Step::AddTable(nft_table(family, FILTER), TABLE_COMMENT)
}

static CHAINS_BY_OUTPUT4: Set = map("mark_responses4", &[DataType::Ifname]);
static CHAINS_BY_OUTPUT6: Set = map("mark_responses6", &[DataType::Ifname]);

fn chains_by_output(family: Family) -> &'static Set {
    if family.is_v6() { &CHAINS_BY_OUTPUT6 } else { &CHAINS_BY_OUTPUT4 }
}

const fn version(family: Family) -> u8 {
    if family.is_v6() { 6 } else { 4 }
}

fn lookup_rule(family: Family) -> Rule {
    let rule = Rule::default().family(family).lookup(&[Selector::OIFNAME], chains_by_output(family));
    rule.comment(&format!("find the chain that marks the IPv{} responses to this interface", version(family)))
}

/// Returns the name of the chain that has a subnet's rules.
fn chain_of(accept: &ForwardAccept) -> String {
    match &accept.device {
        Some(device) => format!("{MARK_CHAIN}{}-{}", version(accept.family()), escape(device)),
        None => MARK_CHAIN.to_owned(),
    }
}

/// Returns the map element that leads to a subnet's rules. `None` if the subnet has no interface.
fn element_of(accept: &ForwardAccept) -> Option<Element> {
    let key = Key::default().ifname(accept.device.as_ref()?);
    let verdict = Some(Verdict::Jump(chain_of(accept)));
    Some(Element { verdict, ..Element::new(chains_by_output(accept.family()), key) })
}

/// Returns the rules in `inet cnm` that mark the responses to a subnet.
fn marking_rules(accept: &ForwardAccept, responses: Responses) -> Vec<Rule> {
    let may_be_to_subnet = Rule::default().address_word(Selector::daddr(accept.family()), accept.subnet);
    let match_responses = |rule: Rule| {
        let mut rule = rule.daddr(accept.subnet);
        if let Some(device) = &accept.device {
            rule = rule.oifname(device);
        }
        rule.established().comment(&accept.comment)
    };

    let mut rules = Vec::new();
    if let Some(device) = &accept.device {
        // Leave the packets between the subnet's containers unmarked, because a mark turns off VXLAN's route cache.
        //
        // This rule compares both the source and the input interface, like the first rule of the subnet's chain in
        // iptables, which accepts these packets. Any other response needs its mark, even one that stays inside the
        // bridge.
        let from_subnet = may_be_to_subnet.clone().saddr(accept.subnet).iifname(device);
        rules.push(from_subnet.verdict(Verdict::Return).comment(&accept.comment));
        if responses == Responses::MarkedOrMaxTtl {
            let marked = match_responses(may_be_to_subnet.clone().differs(Selector::MARK, [0; 4]));
            rules.push(marked.not_iifname(device).maximize_ttl(accept.family()));
        }
    }
    let set_mark = [Expression::Immediate(RESPONSE_MARK.to_ne_bytes().into()), Expression::SetMark];
    rules.push(match_responses(may_be_to_subnet).is(Selector::MARK, [0; 4]).then(set_mark));
    rules
}

fn exists(nft: &mut Nft, request: Request<'_>) -> Result<bool, KernelError> {
    Ok(nft.ask(&[request])?.replies[0].exists())
}

/// Lists the rules of `mark-responses` itself that have this comment.
fn find_in_shared_chain(nft: &mut Nft, comment: &str) -> Result<Vec<ListedRule>, KernelError> {
    Ok(nft.shared_rules(INET, MARK_CHAIN)?.iter().filter(|rule| rule.comment == comment).cloned().collect())
}

fn has_lookup_rule(nft: &mut Nft, family: Family) -> Result<bool, KernelError> {
    Ok(!find_in_shared_chain(nft, &lookup_rule(family).comment)?.is_empty())
}

/// Whether a subnet has the rules in `inet cnm` that its chain in iptables relies on, and packets reach them.
pub(crate) fn has_marking(nft: &mut Nft, accept: &ForwardAccept, responses: Responses) -> Result<bool, KernelError> {
    let count = marking_rules(accept, responses).len();
    let is_own = |rule: &&ListedRule| rule.comment == accept.comment;
    if nft.shared_rules(INET, MARK_CHAIN)?.iter().filter(is_own).count() >= count {
        return Ok(true);
    }

    let Some(element) = element_of(accept) else { return Ok(false) };
    let rules = nft.rules(INET, &chain_of(accept))?;
    Ok(rules.iter().filter(is_own).count() >= count
        && exists(nft, Request::Element(&element))?
        && has_lookup_rule(nft, accept.family())?)
}

/// Returns the steps that replace the rules in `inet cnm` that mark the responses to these subnets.
pub(crate) fn plan_marking(
    nft: &mut Nft,
    family: Family,
    accepts: &[&ForwardAccept],
    responses: Responses,
) -> Result<Vec<Step>, KernelError> {
    let mut steps = plan_rule_deletion(nft, accepts)?;
    if accepts.iter().any(|accept| accept.device.is_some()) && !has_lookup_rule(nft, family)? {
        steps.push(Step::AddSet(chains_by_output(family)));
        steps.push(Step::AddRule(INET, MARK_CHAIN.into(), lookup_rule(family)));
    }

    for accept in accepts {
        let chain = chain_of(accept);
        if let Some(element) = element_of(accept)
            && !steps.contains(&Step::AddElement(element.clone()))
            && !exists(nft, Request::Element(&element))?
        {
            steps.push(Step::EnsureChain(INET, chain.clone()));
            steps.push(Step::AddElement(element));
        }
        let rules = marking_rules(accept, responses);
        steps.extend(rules.into_iter().map(|rule| Step::AddRule(INET, chain.clone(), rule)));
    }
    Ok(steps)
}

fn belongs_to(rule: &ListedRule, accepts: &[&ForwardAccept]) -> bool {
    accepts.iter().any(|accept| accept.comment == rule.comment)
}

fn delete_rule(rule: ListedRule) -> Step {
    Step::DeleteRule(INET, rule.chain, rule.handle)
}

fn plan_rule_deletion(nft: &mut Nft, accepts: &[&ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    let chains = BTreeSet::from_iter(accepts.iter().flat_map(|accept| [MARK_CHAIN.to_owned(), chain_of(accept)]));
    let mut steps = Vec::new();
    for chain in chains {
        let rules = nft.rules(INET, &chain)?.into_iter().filter(|rule| belongs_to(rule, accepts));
        steps.extend(rules.map(delete_rule));
    }
    Ok(steps)
}

/// Returns the steps that delete the marking rules of these subnets, and the objects that no other subnet needs.
pub(crate) fn plan_marking_deletion(
    nft: &mut Nft,
    family: Family,
    accepts: &[&ForwardAccept],
) -> Result<Vec<Step>, KernelError> {
    let mut steps = plan_rule_deletion(nft, accepts)?;
    let map = chains_by_output(family);
    let mut elements = nft.elements(&[map])?;

    for chain in BTreeSet::from_iter(accepts.iter().map(|accept| chain_of(accept))) {
        if chain != MARK_CHAIN
            && exists(nft, Request::Chain(INET, &chain))?
            && nft.rules(INET, &chain)?.iter().all(|rule| belongs_to(rule, accepts))
        {
            let to_chain = elements.extract_if(.., |element| element.target() == Some(&chain));
            steps.extend(to_chain.map(Step::DeleteElement));
            steps.push(Step::DeleteChain(INET, chain));
        }
    }

    if elements.is_empty() && exists(nft, Request::Set(map))? {
        steps.extend(find_in_shared_chain(nft, &lookup_rule(family).comment)?.into_iter().map(delete_rule));
        steps.push(Step::DeleteSet(INET, map.name.into()));
    }
    Ok(steps)
}
