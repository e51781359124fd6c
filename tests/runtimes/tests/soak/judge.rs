//! Compares a probe's outcome with the model, and with the outcome of the release.

use cnm_tests::Plugins;
use regex_lite::Regex;

use crate::probe::{Expected, Outcome, Probe};

const CORRECTIONS: &str = include_str!("../../../soak-corrections");
const REASON: &str = "[corrected wrong result] ";

pub(crate) struct Judge {
    /// The labels of the probes that the release gets wrong.
    corrections: Vec<Regex>,
}

impl Judge {
    pub(crate) fn new() -> Self {
        Self { corrections: parse_corrections(CORRECTIONS) }
    }

    /// Describes what is wrong with an outcome. `of_release` is `None` if that outcome is unknown.
    pub(crate) fn find_violation(
        &self,
        probe: &Probe,
        outcome: &Outcome,
        of_release: Option<&Outcome>,
    ) -> Option<String> {
        let is_corrected = self.corrections.iter().any(|correction| correction.is_match(&probe.label));
        if is_corrected && probe.has_host_with_release {
            return None;
        }
        let follows_model = match (&probe.expected, outcome) {
            (Expected::AsRelease, _) => true,
            (Expected::Answer(expected), Outcome::Answer(answer)) => expected == answer,
            (Expected::Answer(_), _) | (Expected::Refusal, Outcome::Answer(_)) => false,
            (Expected::Refusal, _) => true,
        };

        let Probe { label, expected, .. } = probe;
        let release = Plugins::LAST_RELEASE;
        match of_release.filter(|of_release| !is_corrected && !is_as_good(outcome, of_release)) {
            Some(other) if follows_model && *expected != Expected::AsRelease && !is_milder(other, outcome) => {
                Some(format!("UNLISTED CORRECTION {label}: {outcome}, but {other} with {release}"))
            }
            Some(other) => Some(format!("BREAK {label}: {outcome}, but {other} with {release}")),
            None if follows_model => None,
            // The release's own faults are judged after the upgrade.
            None if probe.has_host_with_release && of_release.is_some() => None,
            None => Some(format!("WRONG {label}: {outcome}, but the model expects {expected:?}")),
        }
    }
}

fn is_as_good(outcome: &Outcome, of_release: &Outcome) -> bool {
    outcome == of_release || matches!(of_release, Outcome::Failure(_)) && !matches!(outcome, Outcome::Answer(_))
}

/// Whether `one` refuses a name more usefully than `other`. After a failure, musl waits, and ends its search.
const fn is_milder(one: &Outcome, other: &Outcome) -> bool {
    matches!((one, other), (Outcome::NoName, Outcome::Failure(_)))
}

fn parse_corrections(list: &str) -> Vec<Regex> {
    let mut has_reason = false;
    let mut corrections = Vec::new();
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        if line.is_empty() || line.starts_with(REASON) {
            has_reason = !line.is_empty();
            continue;
        }
        assert!(has_reason, "tests/soak-corrections: `{line}` is not below a line that begins with {REASON}");
        corrections.push(Regex::new(line).unwrap_or_else(|error| panic!("tests/soak-corrections: {line}: {error}")));
    }
    corrections
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::Question;

    fn judge(label: &str, expected: Expected, outcome: &Outcome, of_release: &Outcome) -> Option<String> {
        let judge = Judge { corrections: parse_corrections(&format!("{REASON}Why.\n^listed")) };
        let question = Question::Continue(String::new());
        let probe = Probe { label: label.into(), question, expected, has_host_with_release: false, connection: None };
        let violation = judge.find_violation(&probe, outcome, Some(of_release))?;
        Some(violation.split(' ').next().unwrap().to_owned())
    }

    #[test]
    fn each_oracle_finds_what_the_other_one_misses() {
        let works = Outcome::Answer("app0".into());
        let fails = Outcome::Failure("timeout".into());
        let answer = || Expected::Answer("app0".into());
        for (label, expected, outcome, of_release, verdict) in [
            ("", answer(), &works, &works, None),
            ("", answer(), &fails, &works, Some("BREAK")),
            ("", answer(), &fails, &fails, Some("WRONG")),
            ("", answer(), &works, &fails, Some("UNLISTED")),
            ("listed", answer(), &works, &fails, None),
            ("listed", answer(), &fails, &fails, Some("WRONG")),
            ("", Expected::AsRelease, &fails, &works, Some("BREAK")),
            ("", Expected::AsRelease, &works, &fails, Some("BREAK")),
            ("", Expected::Refusal, &works, &fails, Some("BREAK")),
            ("", Expected::Refusal, &fails, &Outcome::NoName, Some("BREAK")),
            ("", Expected::Refusal, &Outcome::NoName, &fails, None),
        ] {
            let found = judge(label, expected.clone(), outcome, of_release);
            assert_eq!(found.as_deref(), verdict, "{label} {expected:?} {outcome} {of_release}");
        }
    }

    #[test]
    fn each_correction_has_a_reason() {
        parse_corrections(CORRECTIONS);
        assert!(std::panic::catch_unwind(|| parse_corrections("^port")).is_err());
    }
}
