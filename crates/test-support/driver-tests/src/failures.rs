//! Collects the failures of a test.

use std::fmt::Debug;

/// Collects the failures of a test, so that one run reports all failing cases and calls.
///
/// `what` describes the situation in each message, for example `v4: ADD, call 7`.
#[derive(Debug, Default)]
pub struct Failures(Vec<String>);

impl Failures {
    /// Adds a failure if two states differ, with the lines that differ.
    pub fn expect_same_state(&mut self, what: &str, expected: &[String], actual: &[String]) {
        let missing = expected.iter().filter(|line| !actual.contains(line)).map(|line| format!("\n    - {line}"));
        let unexpected = actual.iter().filter(|line| !expected.contains(line)).map(|line| format!("\n    + {line}"));
        let difference: String = missing.chain(unexpected).collect();
        if !difference.is_empty() {
            self.0.push(format!("{what}: the state differs{difference}"));
        }
    }

    /// Returns the value of a result. Adds a failure if it is an error.
    pub fn expect_ok<T>(&mut self, what: &str, result: Result<T, cni_protocol::Error>) -> Option<T> {
        result.map_err(|error| self.0.push(format!("{what}: {error}"))).ok()
    }

    /// Adds a failure.
    pub fn push(&mut self, failure: String) {
        self.0.push(failure);
    }

    /// Fails the test if any failure was recorded.
    ///
    /// # Panics
    /// If there are failures. The message has the first 40.
    #[track_caller]
    pub fn assert_none(self) {
        let first: Vec<String> = self.0.iter().take(40).cloned().collect();
        assert!(self.0.is_empty(), "{} failures, the first are:\n{}", self.0.len(), first.join("\n"));
    }
}
