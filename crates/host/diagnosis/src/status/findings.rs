//! Collects the problems that `cnm status` finds, and lists which checks it has run or skipped.

use std::collections::BTreeMap;

use cni_protocol::Error;
use model::{Problem, Severity};
use serde::{Serialize, Serializer};

use crate::probes::Probes;

/// A [`Problem`] as `cnm status --json` prints it. It has no field for the severity, because the JSON has separate
/// lists `problems` and `warnings`.
#[derive(Serialize)]
struct ProblemJson<'a> {
    network: Option<&'a str>,
    host: Option<&'a str>,
    msg: &'a str,
    details: &'a str,
}

fn serialize_problems<S: Serializer>(problems: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(problems.iter().map(|Problem { network, host, msg, details, .. }| ProblemJson {
        network: network.as_deref(),
        host: host.as_deref(),
        msg,
        details,
    }))
}

/// Converts an error to a problem of a network, with the severity `Error`.
pub(super) fn network_problem(network: &str, Error { msg, details, .. }: Error) -> Problem {
    let details = if details.is_empty() {
        format!("`cnm network inspect --pretty {network}` shows the path of its configuration file")
    } else {
        details
    };
    Problem { network: Some(network.to_owned()), ..Problem::error(format!("network {network}: {msg}"), details) }
}

/// The problems that `cnm status` has found, and the checks that it has run or skipped.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Findings {
    /// The problems that affect running containers, or keep new containers from starting.
    #[serde(serialize_with = "serialize_problems")]
    pub problems: Vec<Problem>,
    /// The problems that affect no container.
    #[serde(serialize_with = "serialize_problems")]
    pub warnings: Vec<Problem>,
    /// The subjects of the checks that were run, for example `daemons`.
    pub examined: Vec<&'static str>,
    /// The subjects of the checks that were skipped, usually with the reason.
    pub not_examined: Vec<String>,
    /// The entries of `not_examined` whose checks have ended with an error.
    #[serde(skip)]
    pub failed_checks: Vec<String>,
    /// The runtimes that would ignore a network's allow-lists, by the network's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub allow_lists_ignored_by: BTreeMap<String, Vec<String>>,
    /// The runtimes that may use a restricted network, and whose plugins are unknown, by the network's name.
    #[serde(skip)]
    pub unknown_runtimes: BTreeMap<String, Vec<String>>,
    /// The containers that may leave a network with `allowTo=none` through another one, by the network's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unconfined: BTreeMap<String, Vec<String>>,
}

impl Findings {
    pub(super) fn add(&mut self, problem: Problem) {
        if problem.is_warning() {
            self.warnings.push(problem);
        } else {
            self.problems.push(problem);
        }
    }

    pub(super) fn add_error(&mut self, network: &str, error: Error) {
        self.add(network_problem(network, error));
    }

    pub(super) fn add_warning(&mut self, network: &str, error: Error) {
        self.add(Problem { severity: Severity::Warning, ..network_problem(network, error) });
    }

    /// Records whether the check `subject` could run: in `examined` if `result` is `Ok`, and otherwise in
    /// `not_examined`.
    pub(super) fn record_check(&mut self, subject: &'static str, result: Result<(), Error>) {
        if self.ok_or_record(subject, result).is_some() && !self.examined.contains(&subject) {
            self.examined.push(subject);
        }
    }

    /// Returns the value of `result`, or records in `not_examined` why `subject` could not be examined.
    pub(super) fn ok_or_record<T>(&mut self, subject: &str, result: Result<T, impl Into<Error>>) -> Option<T> {
        result.map_err(|error| self.record_failure(subject, &error.into())).ok()
    }

    /// Records that this host cannot run the check of `subject`, which is no fault.
    pub(super) fn record_skip(&mut self, subject: &str, reason: &Error) {
        self.not_examined.push(format!("{subject}: {reason}"));
    }

    /// Records that the check of `subject` has ended with `error`.
    pub(super) fn record_failure(&mut self, subject: &str, error: &Error) {
        let text = format!("{subject}: {error}");
        self.not_examined.push(text.clone());
        self.failed_checks.push(text);
    }

    /// Adds the warnings and problems that the probes have found.
    ///
    /// If a network already has a problem, its dropped probes are not reported: that problem is usually their cause.
    pub(super) fn add_probes(&mut self, probes: &Probes) {
        for cut_off in &probes.cut_off {
            if !self.has_problem_in(&cut_off.network) {
                self.add_error(&cut_off.network, cut_off.error.clone());
            }
        }
        for (network, warning) in &probes.warnings {
            self.add_warning(network, warning.clone());
        }
    }

    pub(super) fn has_problem_in(&self, network: &str) -> bool {
        self.problems.iter().any(|problem| problem.network.as_deref() == Some(network))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_keep_the_json_and_order_of_0_3_0() {
        let mut findings = Findings::default();
        findings.add(Problem { vni: Some(7), host: Some("two".into()), ..Problem::warning("a", "b") });
        findings.add(network_problem("web", Error::config("c").with_details("d")));
        findings.add(Problem::critical("e", ""));
        let expected = concat!(
            r#"{"problems":[{"network":"web","host":null,"msg":"network web: c","details":"d"},"#,
            r#"{"network":null,"host":null,"msg":"e","details":""}],"#,
            r#""warnings":[{"network":null,"host":"two","msg":"a","details":"b"}],"examined":[],"notExamined":[]}"#
        );
        assert_eq!(serde_json::to_string(&findings).unwrap(), expected);
    }
}
