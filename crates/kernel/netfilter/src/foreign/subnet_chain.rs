//! A *subnet's chain* in iptables, `CNM-<hash>`. It accepts the subnet's outgoing packets and the responses to them.
//!
//! ```text
//! -A CNI-FORWARD -s 10.1.2.0/24 -m comment --comment "cnm accept-cni0-10.1.2.0/24" -j CNM-5b1f0c2a7d9e4c36
//! -A CNI-FORWARD -d 10.1.2.0/24 -m comment --comment "cnm accept-cni0-10.1.2.0/24" -j CNM-5b1f0c2a7d9e4c36
//! -A CNM-5b1f0c2a7d9e4c36 -s 10.1.2.0/24 -i cni0 -j ACCEPT
//! -A CNM-5b1f0c2a7d9e4c36 -d 10.1.2.0/24 -o cni0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
//! ```
//!
//! In the form of the [standby rules](super::iptables_standby), these rules replace the last one:
//!
//! ```text
//! -A CNM-5b1f0c2a7d9e4c36 -m mark ! --mark 0x106c -m ttl ! --ttl-eq 255 -j RETURN
//! -A CNM-5b1f0c2a7d9e4c36 -i cni0 -m mark ! --mark 0x106c -j RETURN
//! -A CNM-5b1f0c2a7d9e4c36 -o cni0 -j ACCEPT
//! ```

use model::KernelError;

use crate::foreign::forward_accept::{CNI_FORWARD, ForwardAccept};
use crate::foreign::iptables_inbound::accept_rule;
use crate::iptables::change::Change;
use crate::iptables::rule::{Condition, Match, Rule, Target};
use crate::iptables::tables::{FILTER, RequiredRule, Tables};

/// The packet mark of a response. It has none of the bits that kube-proxy, Calico, Tailscale and `portmap` test.
pub(crate) const RESPONSE_MARK: u32 = 0x106c;

/// How a subnet's chain recognises responses. A chain is converted only to a later variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Responses {
    /// By [`RESPONSE_MARK`], which misses the responses that another program has marked.
    Marked,
    /// By [`RESPONSE_MARK`], or by the TTL 255. For a subnet without a device, that is the same as `Marked`.
    MarkedOrMaxTtl,
    /// By their conntrack state.
    Tracked,
}

impl Responses {
    const ALL: [Self; 3] = [Self::Tracked, Self::MarkedOrMaxTtl, Self::Marked];
}

/// Returns the use count of a complete chain: its rules, and the jumps to it.
pub(crate) fn use_count(accept: &ForwardAccept, responses: Responses) -> usize {
    rules(accept, responses).len() + jumps(accept).len()
}

/// Returns the jumps from `CNI-FORWARD` to a subnet's chain.
///
/// The packets of other networks pass these rules. So they compare only an address, which costs much less than an
/// interface's name.
pub(crate) fn jumps(accept: &ForwardAccept) -> Vec<Rule> {
    let jump = accept.jump_to(&accept.chain);
    vec![
        Rule { source: accept.address_condition(), ..jump.clone() },
        Rule { destination: accept.address_condition(), ..jump },
    ]
}

/// Returns the [`jumps`] that the kernel lacks.
fn missing_jumps(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<Vec<Rule>, KernelError> {
    let mut missing = jumps(accept);
    if tables.has_chain(FILTER, &accept.chain)? {
        let existing = tables.jumps(FILTER, CNI_FORWARD, &accept.chain)?;
        missing.retain(|jump| !existing.iter().any(|listed| listed.rule.without_comments() == jump.without_comments()));
    }
    Ok(missing)
}

/// Returns the rules of a subnet's chain.
fn rules(accept: &ForwardAccept, responses: Responses) -> Vec<Rule> {
    let subnet = Some(Condition { is_negated: false, value: accept.subnet });
    let device = accept.device.clone().map(|value| Condition { is_negated: false, value });
    let accept_all = Rule { target: Some(Target::Accept), ..Rule::default() };
    let outgoing = Rule { source: subnet.clone(), in_interface: device.clone(), ..accept_all.clone() };
    // iptables before 1.8.9 silently omits the mark and the TTL when it saves the rules. A rule that accepts marked
    // packets would come back as a rule that accepts all packets. This rule comes back letting none pass.
    let unmarked =
        Rule { matches: vec![Match::OtherMark(RESPONSE_MARK)], target: Some(Target::Return), ..Rule::default() };

    match responses {
        Responses::Tracked => vec![outgoing, accept_rule(accept, Some(Match::Established))],
        Responses::MarkedOrMaxTtl if device.is_some() => {
            let mut without_sign = unmarked.clone();
            without_sign.matches.push(Match::NotMaxTtl(accept.family()));
            // A bridged frame keeps its TTL, so its sender can choose 255.
            let bridged = Rule { in_interface: device.clone(), ..unmarked };
            vec![outgoing, without_sign, bridged, Rule { out_interface: device, ..accept_all }]
        }
        Responses::MarkedOrMaxTtl | Responses::Marked => {
            vec![outgoing, unmarked, Rule { destination: subnet, ..accept_all }]
        }
    }
}

/// What the kernel has of a subnet's chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SubnetChain {
    Complete(Responses),
    /// The string completes the sentence "the chain …".
    Faulty(&'static str),
}

impl SubnetChain {
    /// Reads a subnet's chain. `use_count` is the number of its rules plus the number of jumps to it.
    pub(crate) fn read(tables: &mut Tables<'_>, accept: &ForwardAccept, use_count: usize) -> Result<Self, KernelError> {
        if use_count == 0 {
            return Ok(Self::Faulty("is missing"));
        }
        let existing = list(tables, accept)?;
        Ok(match Responses::ALL.into_iter().find(|responses| has_form(accept, &existing, *responses)) {
            Some(responses) if missing_jumps(tables, accept)?.is_empty() => Self::Complete(responses),
            Some(_) | None => Self::Faulty("has lost rules, or accepts too much"),
        })
    }
}

fn list(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<Vec<Rule>, KernelError> {
    Ok(tables.rules(FILTER, &accept.chain, &|_| true)?.into_iter().map(|listed| listed.rule).collect())
}

/// Whether `existing` has the rules of one form. Ignores further rules that accept nothing, such as a `LOG`.
fn has_form(accept: &ForwardAccept, existing: &[Rule], responses: Responses) -> bool {
    let decides = |rule: &&Rule| matches!(rule.target, Some(Target::Accept | Target::Return));
    let known = Vec::from_iter(existing.iter().filter(decides).cloned());
    let wanted = rules(accept, responses);
    if responses == Responses::Tracked {
        // The order does not matter if both rules accept.
        return known.len() == wanted.len() && wanted.iter().all(|rule| known.contains(rule));
    }
    known == wanted
}

/// Plans to create a subnet's chain and the jumps to it, or to replace the chain's rules if they differ. Appends
/// the deletions, which must come before the additions, to `changes`, and returns the rules to add.
pub(crate) fn plan_correction(
    tables: &mut Tables<'_>,
    accept: &ForwardAccept,
    responses: Responses,
    changes: &mut Vec<Change>,
) -> Result<Vec<RequiredRule>, KernelError> {
    let ForwardAccept { chain, .. } = accept;
    let mut missing = Vec::new();
    let existing = list(tables, accept)?;
    if !has_form(accept, &existing, responses) {
        if !existing.is_empty() {
            changes.push(Change::Flush(FILTER, chain.clone()));
        }
        missing.extend(rules(accept, responses).into_iter().map(|rule| RequiredRule::append(FILTER, chain, rule)));
    }

    let jumps = missing_jumps(tables, accept)?.into_iter();
    missing.extend(jumps.map(|jump| RequiredRule::append(FILTER, CNI_FORWARD, jump)));
    Ok(missing)
}
