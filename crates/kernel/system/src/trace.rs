//! `CNM_TRACE=1` prints every change of links, addresses, routes, sysctls and firewall rules on stderr, and every
//! program that is run, with its duration.

use std::fmt::Display;
use std::time::Instant;

use model::print_to_stderr;

/// A stopwatch for one change to the system, such as adding a route or running a program. It measures and prints the
/// duration only if the environment variable `CNM_TRACE` is set.
#[derive(Debug, Clone, Copy)]
pub struct Trace(Option<Instant>);

impl Trace {
    /// Starts timing a change. Call this before making the change.
    #[must_use]
    pub fn start() -> Self {
        let is_enabled = std::env::var_os("CNM_TRACE").is_some_and(|value| !value.is_empty() && value != "0");
        Self(is_enabled.then(Instant::now))
    }

    /// Prints `changes` and the time that they took together. Call this after they have been applied.
    pub fn print<T: Display>(self, changes: impl IntoIterator<Item = T>) {
        let Some(start) = self.0 else { return };
        let milliseconds = start.elapsed().as_secs_f64() * 1000.0;
        let mut changes = changes.into_iter();
        if let Some(first) = changes.next() {
            print_to_stderr(format!("{milliseconds:8.3} ms  {first}"));
        }
        // The remaining changes get a ditto mark in place of the duration.
        for change in changes {
            print_to_stderr(format!("        \"     {change}"));
        }
    }
}
