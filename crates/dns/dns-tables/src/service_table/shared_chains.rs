//! The chains that all services of a container share.

use model::{Family, Protocol};
use nf_tables::definition::Chain;
use nf_tables::wire::{Expression, Hook, HookPoint, Rule, Selector, SetOperation, Verdict};

use super::sets::{ACCEPTING6, DUAL_STACK_RETRY_ADDRESSES6, TABLE, sets};

const REFUSE_CHAIN: &str = "refuse";
const RESPONSE_CHAIN: &str = "syn-response";
/// At priority 100, NAT has given a reply the virtual address as its source.
const AFTER_NAT: i32 = 101;

fn chain(name: &str, hook: Option<Hook>, rules: Vec<Rule>) -> Chain {
    Chain { table: TABLE, name: name.into(), hook, rules }
}

fn tcp() -> Rule {
    Rule::default().l4proto(Protocol::Tcp.number())
}

/// Returns the chains that translate, refuse and retry connections, and the chains that note which flows must move when
/// a replica leaves, and which IPv6 ports accept connections.
pub(super) fn shared_chains() -> Vec<Chain> {
    let translate = |family| {
        let rule = Rule::default().family(family).lookup(&[Selector::daddr(family)], &sets(family).services);
        rule.comment("load-balance between the replicas of a service")
    };
    // A reject in the NAT chain would not reach the client, which would then wait for its timeout.
    let untranslated = |family| {
        let rule = Rule::default().family(family).lookup(&[Selector::daddr(family)], &sets(family).addresses);
        rule.verdict(Verdict::Goto(REFUSE_CHAIN.into())).comment("the address is not translated: it has no replica")
    };
    let refuse = vec![
        Rule::default().invalid().verdict(Verdict::Drop).comment("a stray packet must not reset its connection"),
        tcp().then([Expression::RejectWithReset]),
        Rule::default().then([Expression::Reject]),
    ];
    let retry = |family| {
        let refusal = Rule::default().refusal().family(family);
        drop_first(refusal.lookup(&[Selector::saddr(family)], &sets(family).retry_addresses), family)
    };
    let response = Rule::default().syn_or_reset_of_server().verdict(Verdict::Goto(RESPONSE_CHAIN.into()));

    vec![
        chain(REFUSE_CHAIN, None, refuse),
        // The container's own iptables rules, at priority -100, take precedence.
        chain("translate", Some(Hook::nat(HookPoint::Output, -99)), Family::BOTH.map(translate).into()),
        chain("untranslated", Some(Hook::OUTPUT), Family::BOTH.map(untranslated).into()),
        chain("retry", Some(Hook::filter(HookPoint::Input, AFTER_NAT)), Family::BOTH.map(retry).into()),
        chain("note-flows", Some(Hook::filter(HookPoint::Output, 1)), flow_rules()),
        chain(RESPONSE_CHAIN, None, response_rules()),
        chain("note-responses", Some(Hook::filter(HookPoint::Input, AFTER_NAT + 1)), vec![response]),
    ]
}

/// Completes a rule that matches a `refusal`. conntrack forgets a connection when it sees the reset, so the client's
/// repeated SYN is load-balanced anew.
fn drop_first(refusal: Rule, family: Family) -> Rule {
    let first = refusal.once_per_key(&[Selector::saddr(family), Selector::DPORT], &sets(family).retried);
    first.verdict(Verdict::Drop).comment("drop a replica's first refusal, so that the retry gets one that listens")
}

fn flow_rules() -> Vec<Rule> {
    let mut rules = vec![tcp().established().verdict(Verdict::Accept).comment("an open connection stays where it is")];
    for family in Family::BOTH {
        let sets = sets(family);
        let address = Selector::ct_original_daddr(family);

        let attempt = tcp().family(family).lookup(&[address], &sets.addresses);
        let attempt = attempt.change_set(SetOperation::Update, &[address, Selector::SPORT], &sets.attempts);
        rules.push(attempt.verdict(Verdict::Accept).comment("an unanswered SYN moves when its replica leaves"));

        let flow = Rule::default().family(family).lookup(&[address], &sets.addresses);
        let flow = flow.change_set(SetOperation::Update, &[address], &sets.with_flows);
        rules.push(flow.comment("a flow without a connection moves when its replica leaves"));
    }
    rules
}

fn response_rules() -> Vec<Rule> {
    let from_service =
        |rule: Rule, family| rule.family(family).lookup(&[Selector::saddr(family)], &sets(family).addresses);
    let mut rules = Vec::new();
    for family in Family::BOTH {
        let connection = [Selector::saddr(family), Selector::DPORT];
        let answered =
            from_service(tcp(), family).change_set(SetOperation::Delete, &connection, &sets(family).attempts);
        rules.push(answered.comment("the SYN is answered"));
    }

    let source = Selector::saddr(Family::V6);
    let port = [source, Selector::SPORT];
    let accepted = from_service(Rule::default().syn(), Family::V6);
    rules.push(accepted.change_set(SetOperation::Update, &port, &ACCEPTING6).comment("the port listens on IPv6"));

    let refused = from_service(Rule::default().refusal(), Family::V6);
    let may_retry = refused.clone().lookup(&[source], &DUAL_STACK_RETRY_ADDRESSES6).lookup(&port, &ACCEPTING6);
    rules.push(drop_first(may_retry, Family::V6));
    rules
        .push(refused.change_set(SetOperation::Delete, &port, &ACCEPTING6).comment("the port does not listen on IPv6"));
    rules
}
