//! The chain that implements a [`Filter`]. Its comments name the policies, and `cnm trace` reads them back.

use std::collections::BTreeMap;

use model::pod_policy::{Condition, Direction, Filter};
use model::{Family, KernelError};

use super::layout::{REFUSE, TABLE};
use super::sets::ConditionSets;
use crate::nftables::definition::Chain;
use crate::tracer::MatchedRule;
use crate::wire::{Nft, Rule, Verdict};

/// The longest comment that nft(8) can load from a saved ruleset.
const MAX_COMMENT: usize = 127;
const ISOLATED_BY: &str = "isolated by ";

pub(super) fn chain_name(filter: &Filter, number: u32) -> String {
    format!("{}_{number}", filter.direction)
}

/// Returns the chain of a filter. An allowed packet returns from it, so that the other direction is checked, too.
pub(super) fn chain(filter: &Filter, number: u32, sets: &BTreeMap<Condition, ConditionSets>) -> Chain {
    let finish = |rule: Rule, verdict, comment: &str| {
        rule.verdict(verdict).comment(comment.get(..MAX_COMMENT).unwrap_or(comment))
    };
    let mut rules = Vec::new();
    for permit in &filter.permits {
        for family in Family::BOTH {
            let mut rule = Rule::default().family(family);
            for condition in &permit.conditions {
                rule = sets[condition].look_up(rule, condition, filter.direction, family);
            }
            rules.push(finish(rule, Verdict::Return, &permit.origin));
        }
    }

    // Packets reach only the first of these rules. The others exist because one comment cannot name all policies.
    let refuse = |comment: &str| finish(Rule::default(), Verdict::Jump(REFUSE.into()), comment);
    rules.extend(filter.policies.iter().map(|policy| refuse(&format!("{ISOLATED_BY}{policy}"))));
    if filter.policies.is_empty() {
        rules.push(refuse("the pod is not in the API"));
    }
    Chain { table: TABLE, name: chain_name(filter, number), hook: None, rules }
}

/// What the policies of one pod have decided about a traced packet.
#[derive(Debug)]
pub struct Decision {
    /// The direction of the connection, as that pod sees it.
    pub direction: Direction,
    /// The policies that isolate the pod. Empty if the pod is closed because it is not in the API.
    pub policies: Vec<String>,
    /// The policy's rule that has allowed the packet. `None` if the packet is refused.
    pub allowed_by: Option<String>,
}

impl Decision {
    /// Returns the decision that `matched` stands for, or `None` if the rule is not in a pod's chain. Call it in the
    /// rule's network namespace.
    pub fn of(matched: &MatchedRule) -> Result<Option<Self>, KernelError> {
        let is_prefix = |direction: &Direction| matched.chain.starts_with(&direction.to_string());
        if matched.table_name() != TABLE.name {
            return Ok(None);
        }
        let Some(direction) = Direction::BOTH.into_iter().find(is_prefix) else { return Ok(None) };

        let rules = Nft::open(&[])?.0.rules(TABLE, &matched.chain)?;
        let Some(rule) = rules.iter().find(|rule| Some(rule.handle) == matched.handle) else { return Ok(None) };
        let policies = rules.iter().filter_map(|rule| rule.comment.strip_prefix(ISOLATED_BY));
        Ok(Some(Self {
            direction,
            policies: policies.map(str::to_owned).collect(),
            allowed_by: (rule.verdict == Some(Verdict::Return)).then(|| rule.comment.clone()),
        }))
    }
}
