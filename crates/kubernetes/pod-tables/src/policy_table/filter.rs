//! Builds the nftables chain that enforces a pod's Kubernetes NetworkPolicies in one direction, ingress or egress.
//!
//! The input is a [`Filter`], which has a `Permit` for each kind of connection that the policies allow. The chain has
//! one rule per `Permit` and address family, and refuses all other packets.
//!
//! The rules' comments name the policies. `cnm trace` reads these comments to show which policy has allowed or refused
//! a packet ([`Decision`]).
//!
//! If the filter has an index, the chain first jumps to the index's chain, which decides. An index does not know which
//! policy has allowed a packet, so cnm's test packets go on to the permits' rules. All other packets skip these rules.

use std::collections::BTreeMap;

use model::pod_policy::{Condition, Direction, Filter};
use model::{Family, KernelError};
use nf_tables::definition::Chain;
use nf_tables::wire::{Nft, Operator, Rule, Selector, Verdict};

use super::index;
use super::layout::{PROBE_TTLS, REFUSE, TABLE};
use super::sets::ConditionSets;

/// The longest comment that nft(8) can load from a saved ruleset.
const MAX_COMMENT: usize = 127;
/// The start of the comment on a rule that refuses packets. The name of a policy follows.
const ISOLATED_BY: &str = "isolated by ";

/// Returns a name like `ingress_7`. The caller gives each filter a different `number`.
pub(super) fn chain_name(filter: &Filter, number: u32) -> String {
    format!("{}_{number}", filter.direction)
}

/// Returns the chain that enforces a pod's policies in one direction.
///
/// An allowed packet gets `return` instead of `accept`, because it must pass both the client's egress chain and the
/// server's ingress chain.
pub(super) fn chain(filter: &Filter, number: u32, sets: &BTreeMap<Condition, ConditionSets>) -> Chain {
    let finish = |rule: Rule, verdict, comment: &str| {
        rule.verdict(verdict).comment(comment.get(..MAX_COMMENT).unwrap_or(comment))
    };
    let mut rules = if filter.index.is_some() { use_index(number) } else { Vec::new() };
    for permit in &filter.permits {
        for family in Family::BOTH {
            let mut rule = Rule::default().family(family);
            for condition in &permit.conditions {
                rule = sets[condition].look_up(rule, condition, filter.direction, family);
            }
            rules.push(finish(rule, Verdict::Return, &permit.origin));
        }
    }

    // End the chain with rules that refuse all remaining packets. One such rule would be enough for filtering, but the
    // chain gets one per policy, with the policy's name in the rule's comment. `cnm trace` reads these names, and a
    // single comment is too short for all of them.
    let refuse = |comment: &str| finish(Rule::default(), Verdict::Jump(REFUSE.into()), comment);
    rules.extend(filter.policies.iter().map(|policy| refuse(&format!("{ISOLATED_BY}{policy}"))));
    if filter.policies.is_empty() {
        rules.push(refuse("the pod is unknown to the Kubernetes API"));
    }
    Chain { table: TABLE, name: chain_name(filter, number), hook: None, rules }
}

/// Returns the rules that let the index of the filter with this `number` decide.
fn use_index(number: u32) -> Vec<Rule> {
    let jump = Rule::default().verdict(Verdict::Jump(index::chain_name(number)));
    let mut rules = vec![jump.comment("check all policies of the pod at once, and drop what none of them allows")];
    for (operator, ttl) in [(Operator::Less, *PROBE_TTLS.start()), (Operator::Greater, *PROBE_TTLS.end())] {
        for family in Family::BOTH {
            let ordinary = Rule::default().family(family).compare(Selector::ttl(family), operator, vec![ttl]);
            let comment = "a policy allows it; only the test packets of cnm trace go on, to find the policy's rule";
            rules.push(ordinary.verdict(Verdict::Return).comment(comment));
        }
    }
    rules
}

/// What the policies of one pod have decided about a traced packet.
#[derive(Debug)]
pub struct Decision {
    /// Whether the pod receives the connection (ingress) or opens it (egress).
    pub direction: Direction,
    /// The policies that isolate the pod. Empty if the pod's connections are refused because the Kubernetes API does
    /// not list the pod, so that its labels are unknown.
    pub policies: Vec<String>,
    /// The policy's rule that has allowed the packet. `None` if the packet is refused.
    pub allowed_by: Option<String>,
}

impl Decision {
    /// Derives the NetworkPolicy decision from the rule of this table that a traced packet has matched. `None` if the
    /// rule is not in a pod's chain. Call it in the rule's network namespace.
    pub fn of(chain: &str, handle: Option<u64>) -> Result<Option<Self>, KernelError> {
        let is_prefix = |direction: &Direction| chain.starts_with(&direction.to_string());
        let Some(direction) = Direction::BOTH.into_iter().find(is_prefix) else { return Ok(None) };

        let rules = Nft::open(&[])?.0.rules(TABLE, chain)?;
        let Some(rule) = rules.iter().find(|rule| Some(rule.handle) == handle) else { return Ok(None) };
        let policies = rules.iter().filter_map(|rule| rule.comment.strip_prefix(ISOLATED_BY));
        Ok(Some(Self {
            direction,
            policies: policies.map(str::to_owned).collect(),
            allowed_by: (rule.verdict == Some(Verdict::Return)).then(|| rule.comment.clone()),
        }))
    }
}
