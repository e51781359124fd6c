//! What `cnm status` has found, and what it has examined.

use cni::Error;
use serde::Serialize;

/// Something that an administrator should know or correct.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The network that has it.
    pub network: Option<String>,
    /// The other host that it concerns.
    pub host: Option<String>,
    /// What is wrong.
    pub msg: String,
    /// How to correct it.
    pub details: String,
}

impl Problem {
    pub(super) fn new(msg: impl Into<String>, details: impl Into<String>) -> Self {
        Self { network: None, host: None, msg: msg.into(), details: details.into() }
    }

    pub(super) fn in_network(network: &str, Error { msg, details, .. }: Error) -> Self {
        let details = if details.is_empty() {
            format!("`cnm network inspect --pretty {network}` names its file")
        } else {
            details
        };
        Self { network: Some(network.to_owned()), ..Self::new(format!("network {network}: {msg}"), details) }
    }
}

/// The results of an examination.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Findings {
    /// What affects containers, or the next start of one.
    pub problems: Vec<Problem>,
    /// What is wrong, but affects none.
    pub warnings: Vec<Problem>,
    /// The kinds of things that were examined.
    pub examined: Vec<&'static str>,
    /// What could not be examined, and why.
    pub not_examined: Vec<String>,
}

impl Findings {
    /// Notes that a kind of things was examined, or why not.
    pub(super) fn note(&mut self, what: &'static str, result: Result<(), Error>) {
        match result {
            Ok(()) if self.examined.contains(&what) => {}
            Ok(()) => self.examined.push(what),
            Err(error) => self.not_examined.push(format!("{what}: {error}")),
        }
    }

    pub(super) fn has_problem_in(&self, network: &str) -> bool {
        self.problems.iter().any(|problem| problem.network.as_deref() == Some(network))
    }
}

/// The end of a phrase that names the first of `count` things: nothing, or ` and 2 more`.
pub(super) fn and_others(count: usize) -> String {
    if count > 1 { format!(" and {} more", count - 1) } else { String::new() }
}
