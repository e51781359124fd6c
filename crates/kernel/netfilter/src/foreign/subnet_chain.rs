//! A *subnet's chain* in iptables, `CNM-<hash>`. It accepts the subnet's outgoing packets and the responses to them.
//!
//! ```text
//! -A CNI-FORWARD -m comment --comment "cnm accept-cni0-10.1.2.0/24" -j CNM-5b1f0c2a7d9e4c36
//! -A CNM-5b1f0c2a7d9e4c36 -s 10.1.2.0/24 -i cni0 -j ACCEPT
//! -A CNM-5b1f0c2a7d9e4c36 -d 10.1.2.0/24 -o cni0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
//! ```
//!
//! In the form of the [standby rules](super::iptables_standby), these two rules replace the last one:
//!
//! ```text
//! -A CNM-5b1f0c2a7d9e4c36 -m mark ! --mark 0x106c -j RETURN
//! -A CNM-5b1f0c2a7d9e4c36 -d 10.1.2.0/24 -j ACCEPT
//! ```

use model::KernelError;

use crate::foreign::forward_accept::{CNI_FORWARD, ForwardAccept};
use crate::foreign::iptables_inbound::accept_rule;
use crate::iptables::change::Change;
use crate::iptables::rule::{Condition, Match, Rule, Target, comment};
use crate::iptables::tables::{FILTER, Place, RequiredRule, Tables};
use crate::upgrade::outdated_rules::is_outdated_subnet_rule;

/// The packet mark of a response. It has none of the bits that kube-proxy, Calico, Tailscale and `portmap` test.
pub(crate) const RESPONSE_MARK: u32 = 0x106c;

/// How a subnet's chain recognises responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Responses {
    ByConntrack,
    /// By [`RESPONSE_MARK`].
    ByMark,
}

impl Responses {
    /// Returns the use count of a complete chain: its rules, and the jump to it.
    pub(crate) const fn use_count(self) -> usize {
        match self {
            Self::ByConntrack => 3,
            Self::ByMark => 4,
        }
    }
}

/// Returns the rules of a subnet's chain.
fn rules(accept: &ForwardAccept, responses: Responses) -> Vec<Rule> {
    let subnet = Some(Condition { is_negated: false, value: accept.subnet });
    let accept_all = Rule { target: Some(Target::Accept), ..Rule::default() };
    let in_interface = accept.device.clone().map(|value| Condition { is_negated: false, value });
    let outgoing = Rule { source: subnet.clone(), in_interface, ..accept_all.clone() };
    match responses {
        Responses::ByConntrack => vec![outgoing, accept_rule(accept, Some(Match::Established))],
        Responses::ByMark => {
            // iptables before 1.8.9 silently omits the mark when it saves the rules. A single rule that accepts marked
            // packets would then come back as a rule that accepts all packets. This pair comes back accepting none.
            let matches = vec![Match::OtherMark(RESPONSE_MARK)];
            let unmarked = Rule { matches, target: Some(Target::Return), ..Rule::default() };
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
        let has_jump = use_count > existing.len();
        Ok(match find_form(accept, &existing) {
            Some(responses) if has_jump => Self::Complete(responses),
            // COMPAT(0.2.0): releases before 0.3.0 put a third rule into the chain, which accepts new connections.
            None if existing.iter().any(|rule| is_outdated_subnet_rule(accept, rule)) => Self::Faulty(
                "has an outdated rule that opens published ports before the host's own rules can block them",
            ),
            Some(_) | None => Self::Faulty("has lost rules"),
        })
    }
}

fn list(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<Vec<Rule>, KernelError> {
    Ok(tables.rules(FILTER, &accept.chain, &|_| true)?.into_iter().map(|listed| listed.rule).collect())
}

/// Whether this or an earlier release writes `rule` into the subnet's chain.
pub(crate) fn is_own_rule(accept: &ForwardAccept, rule: &Rule) -> bool {
    let forms = [Responses::ByConntrack, Responses::ByMark];
    forms.into_iter().any(|form| rules(accept, form).contains(rule)) || is_outdated_subnet_rule(accept, rule)
}

/// Returns the form of which `existing` has all rules. Ignores further rules, such as an administrator's `LOG`.
fn find_form(accept: &ForwardAccept, existing: &[Rule]) -> Option<Responses> {
    let by_conntrack = rules(accept, Responses::ByConntrack);
    let by_mark = rules(accept, Responses::ByMark);
    let is_known = |rule: &&Rule| is_own_rule(accept, rule) || rule.target == Some(Target::Return);
    let known = Vec::from_iter(existing.iter().filter(is_known).cloned());

    if known == by_mark {
        return Some(Responses::ByMark);
    }
    // The order does not matter if both rules accept.
    let is_by_conntrack = known.len() == by_conntrack.len() && by_conntrack.iter().all(|rule| known.contains(rule));
    is_by_conntrack.then_some(Responses::ByConntrack)
}

/// What is needed to bring a subnet's chain into one form.
pub(crate) struct Correction {
    /// The deletions, which must come before the additions.
    pub(crate) flush: Option<Change>,
    pub(crate) missing: Vec<RequiredRule>,
}

/// Plans to create a subnet's chain and the jump to it, or to replace the chain's rules if they differ.
pub(crate) fn plan_correction(
    tables: &mut Tables<'_>,
    accept: &ForwardAccept,
    responses: Responses,
) -> Result<Correction, KernelError> {
    let ForwardAccept { chain, .. } = accept;
    let mut correction = Correction { flush: None, missing: Vec::new() };
    let existing = list(tables, accept)?;
    if find_form(accept, &existing) != Some(responses) {
        if !existing.is_empty() {
            correction.flush = Some(Change::Flush(FILTER, chain.clone()));
        }
        let append = |rule| RequiredRule { table: FILTER, chain: chain.clone(), place: Place::Last, rule };
        correction.missing.extend(rules(accept, responses).into_iter().map(append));
    }

    let jump = RequiredRule::last(FILTER, CNI_FORWARD, &format!("{} -j {chain}", comment(&accept.comment)));
    correction.missing.extend(tables.missing(vec![jump])?);
    Ok(correction)
}
