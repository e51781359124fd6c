//! The type `Problem`, which cnm's daemons and `cnm status` report.
//!
//! This module defines no JSON format for the type, because problems appear in three formats that must not change: in
//! the output of `cnm status --json`, on the socket of `overlay-agent`, and in the Kubernetes daemon's status file. The
//! code that writes each format converts the problems itself.

use std::fmt;

/// How much a problem affects containers. The worst severity sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The problem affects a whole Kubernetes node, for example its routes to other nodes or its NetworkPolicies. cnm's
    /// pod on that node is reported as not ready, and `cnm status` fails.
    Critical,
    /// Some containers or connections do not work. `cnm status` fails.
    Error,
    /// No container is affected yet.
    Warning,
}

/// Something that an administrator should know or correct.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The name of the affected network.
    pub network: Option<String>,
    /// The VNI of the affected overlay network. `overlay-agent` identifies overlays by their VNI.
    pub vni: Option<u32>,
    /// The name or address of the other host that the problem concerns.
    pub host: Option<String>,
    /// What is wrong.
    pub msg: String,
    /// How to correct the problem. Empty if `msg` says it.
    pub details: String,
    /// How much the problem affects containers.
    pub severity: Severity,
}

impl Problem {
    /// Creates a problem that concerns no particular network or other host.
    pub fn new(severity: Severity, msg: impl Into<String>, details: impl Into<String>) -> Self {
        Self { network: None, vni: None, host: None, msg: msg.into(), details: details.into(), severity }
    }

    /// Creates a problem with [`Severity::Critical`].
    pub fn critical(msg: impl Into<String>, details: impl Into<String>) -> Self {
        Self::new(Severity::Critical, msg, details)
    }

    /// Creates a problem with [`Severity::Error`].
    pub fn error(msg: impl Into<String>, details: impl Into<String>) -> Self {
        Self::new(Severity::Error, msg, details)
    }

    /// Creates a problem with [`Severity::Warning`].
    pub fn warning(msg: impl Into<String>, details: impl Into<String>) -> Self {
        Self::new(Severity::Warning, msg, details)
    }

    /// Whether the problem affects a whole Kubernetes node, so that cnm's pod on that node is not ready.
    #[must_use]
    pub fn is_critical(&self) -> bool {
        self.severity == Severity::Critical
    }

    /// Whether the problem affects no container yet.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        self.severity == Severity::Warning
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.details.is_empty() { f.write_str(&self.msg) } else { write!(f, "{}; {}", self.msg, self.details) }
    }
}

/// Quotes a word for a shell, if necessary. Every name in a printed command passes this function.
#[must_use]
pub fn quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
