//! Finds the position in another program's forward chain at which cnm inserts the rules that accept the containers'
//! packets.
//!
//! That position is the start of the chain's *default*, which handles the packets that no earlier rule has decided on.
//! The default is the first rule that *refuses* (drops or rejects) every packet, or else the chain's policy. The
//! logging rules right before that point belong to the default, too. The rules before the default are the *explicit*
//! rules.
//!
//! cnm's accept rules override only the default. The explicit rules, such as bans, still decide first. For example, in
//! a chain with the three rules `ip saddr 192.0.2.1 drop`, `log` and `reject`, cnm's rules go before `log`.

use model::{Family, KernelError};
use nf_tables::wire::Effect;

/// The chains in which ufw applies and logs its default policy, without their prefix `ufw-` or `ufw6-`. They are often
/// empty.
const UFW_DEFAULT: [&str; 3] = ["after-logging-forward", "reject-forward", "track-forward"];

/// Lists the effects of a chain's rules, by the name of the chain.
pub(crate) type ListEffects<'a> = &'a mut dyn FnMut(&str) -> Result<Vec<Effect>, KernelError>;

/// Where and how another program's chain handles the packets that none of its explicit rules has decided on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainDefault {
    /// The rule index at which cnm inserts its accept rules: after the chain's explicit rules, and before the final
    /// rules that log or refuse all remaining packets.
    pub(crate) start: usize,
    /// Whether the chain drops or rejects the packets that no explicit rule matches, by a catch-all rule or by its
    /// policy.
    pub(crate) refuses: bool,
    /// The index of the last rule before `start` that could drop or change a packet, such as `ip saddr 192.0.2.1 drop`.
    /// cnm's accept rules must come after this rule, or the accepted packets would bypass it.
    last_explicit: Option<usize>,
}

impl ChainDefault {
    /// Finds the position for cnm's accept rules in a chain, and determines whether its rules refuse packets of
    /// `family` by default.
    ///
    /// `effects` has one entry for each of the chain's rules. `list_effects` is called for each chain to which a rule
    /// jumps.
    pub(crate) fn find(family: Family, effects: &[Effect], list_effects: ListEffects<'_>) -> Result<Self, KernelError> {
        let mut reachable = Vec::new();
        for effect in effects {
            let effect = match effect {
                Effect::Jump(chain) => effect_of_chain(family, chain, &list_effects(chain)?),
                other => other.clone(),
            };
            if effect.refuses_all(family) {
                break;
            }
            reachable.push(effect);
        }

        let start = reachable.iter().rposition(|effect| !effect.may_be_default()).map_or(0, |last| last + 1);
        let last_explicit =
            reachable[..start].iter().rposition(|effect| !matches!(effect, Effect::Accept | Effect::Log));
        Ok(Self { start, refuses: reachable.len() < effects.len(), last_explicit })
    }

    /// Adds the effect of a base chain's policy.
    pub(crate) const fn with_policy(self, has_policy_drop: bool) -> Self {
        Self { refuses: self.refuses || has_policy_drop, ..self }
    }

    /// Describes what is wrong with an accept rule at `index` of the chain. Returns `None` if the position is fine.
    pub(crate) fn find_misplacement(&self, index: usize) -> Option<&'static str> {
        if index >= self.start {
            return Some("after a rule that refuses every packet");
        }
        (index < self.last_explicit?).then_some("before the host's own rules, so those rules are bypassed")
    }
}

/// Classifies a rule that jumps to `chain` unconditionally, as if the whole target chain were a single rule. `effects`
/// describes the rules in `chain`. The result is one of:
///
/// - `RefuseAll`: the chain drops or rejects every packet.
/// - `Log`: the chain only logs, or rejects whole protocols. ufw's chains for its default policy (`UFW_DEFAULT`) also
///   get this result, unless they refuse every packet.
/// - `Other`: the chain may treat certain packets specially, so cnm's accept rules must come after the jump. An empty
///   chain normally gets this result, because a tool like fail2ban may add bans to it later.
fn effect_of_chain(family: Family, chain: &str, effects: &[Effect]) -> Effect {
    let is_ufw_default =
        chain.split_once('-').is_some_and(|(ufw, rest)| matches!(ufw, "ufw" | "ufw6") && UFW_DEFAULT.contains(&rest));
    match effects.iter().find(|effect| effect.refuses_all(family) || !effect.may_be_default()) {
        Some(effect) if effect.refuses_all(family) => Effect::RefuseAll,
        None if !effects.is_empty() => Effect::Log,
        _ if is_ufw_default => Effect::Log,
        _ => Effect::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effects(rules: &str) -> Vec<Effect> {
        let effect = |word: &str| match word {
            "accept" => Effect::Accept,
            "drop" => Effect::RefuseAll,
            "log" => Effect::Log,
            "ban" => Effect::Other,
            chain => Effect::Jump(chain.to_owned()),
        };
        rules.split_whitespace().map(effect).collect()
    }

    fn find(rules: &str) -> ChainDefault {
        let mut list_effects = |chain: &str| {
            Ok(effects(match chain {
                "logdrop" => "log drop",
                "logging" => "log",
                "filter" => "accept drop",
                _ => "",
            }))
        };
        ChainDefault::find(Family::V4, &effects(rules), &mut list_effects).unwrap()
    }

    #[test]
    fn the_default_begins_with_the_logging_before_the_first_refusal() {
        for (rules, start, refuses) in [
            ("", 0, false),
            ("ban accept log", 2, false),
            ("ban log drop", 1, true),
            ("ban logging logdrop", 1, true),
            ("accept log drop ban drop", 1, true),
            ("logdrop accept", 0, true),
            ("ban empty", 2, false),
            ("ban filter", 2, false),
            ("ufw-after-forward ufw-after-logging-forward ufw-reject-forward ufw-track-forward", 1, false),
        ] {
            assert_eq!((find(rules).start, find(rules).refuses), (start, refuses), "{rules}");
        }
    }

    #[test]
    fn an_accept_rule_overrides_later_rules_that_may_refuse() {
        for (rules, expected) in [
            ("accept ban", true),
            ("accept empty drop", true),
            ("accept drop ban", false),
            ("accept log accept drop", false),
            ("accept logdrop", false),
        ] {
            assert_eq!(find(rules).find_misplacement(0).is_some(), expected, "{rules}");
        }
    }
}
