//! Error helpers for all CNI commands. They build the errors with which CHECK reports a difference from the wanted
//! state (drift), and they collect the errors of a clean-up that continues after a failure.

use std::fmt::Display;

use cni_protocol::{Code, Error};
use model::{Change, Kernel, KernelError, Netns};

/// The advice in the error message for a kernel whose bridges cannot filter VLANs.
pub(crate) const NO_VLAN_FILTERING: &str =
    "remove the keys vlan and vlanTrunk from the network, or boot a kernel that has CONFIG_BRIDGE_VLAN_FILTERING";

/// Returns the error with which CHECK reports that `object` differs from its wanted state.
pub(crate) fn drift(object: impl Display, difference: impl Display) -> Error {
    Error::new(Code::DRIFT, format!("{object} {difference}"))
}

/// Returns the error with which CHECK reports that `object` does not exist.
pub(crate) fn missing(object: impl Display) -> Error {
    drift(object, "is missing")
}

/// Converts the result of checking an object to a `bool`: `true` if the object is missing or differs from its wanted
/// state (error code [`Code::DRIFT`]), and `false` if it is correct. Any other error is passed on.
pub(crate) fn is_different(checked: Result<(), Error>) -> Result<bool, Error> {
    match checked {
        Ok(()) => Ok(false),
        Err(error) if error.code.is_drift() => Ok(true),
        Err(error) => Err(error),
    }
}

/// Builds the error to report when ADD has failed with `cause` and has then tried to clean up. If the clean-up has
/// failed too, its error is appended to the details of `cause`.
pub(crate) fn after_cleanup(cause: Error, cleanup: Result<(), Error>) -> Error {
    let Err(cleanup_error) = cleanup else { return cause };
    let more = format!("and the clean-up failed: {cleanup_error}");
    let details = if cause.details.is_empty() { more } else { format!("{}; {more}", cause.details) };
    cause.with_details(details)
}

/// Applies all changes, even after one has failed. Ignores the errnos in `harmless`, such as ENODEV for a deletion.
pub(crate) fn apply_all(
    kernel: &mut dyn Kernel,
    netns: Netns,
    changes: &[Change],
    harmless: &[i32],
) -> Result<(), Error> {
    let mut failures = Failures::default();
    failures.add_ignoring(harmless, kernel.apply(netns, changes));
    failures.into_result()
}

/// Collects errors, so that a clean-up can continue after a failed step.
#[derive(Debug, Default)]
pub struct Failures(Vec<Error>);

impl Failures {
    /// Takes the result of a clean-up step, and records it if it is an error.
    pub fn add(&mut self, outcome: Result<(), impl Into<Error>>) {
        self.0.extend(outcome.err().map(Into::into));
    }

    /// Unwraps the result of a clean-up step. If it is an error, records the error and returns `T::default()`.
    pub fn or_default<T: Default>(&mut self, outcome: Result<T, impl Into<Error>>) -> T {
        outcome.unwrap_or_else(|error| {
            self.0.push(error.into());
            T::default()
        })
    }

    /// Records the errors among the results of [`Kernel::apply`], except for the errnos in `harmless`.
    pub(crate) fn add_ignoring(&mut self, harmless: &[i32], replies: Vec<Result<(), KernelError>>) {
        let errors = replies.into_iter().filter_map(Result::err);
        self.0.extend(errors.filter(|error| !harmless.contains(&error.errno)).map(Error::from));
    }

    /// Whether every step succeeded so far.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `Ok` if all steps have succeeded.
    ///
    /// # Errors
    /// The first error. Its details list the later errors.
    pub fn into_result(self) -> Result<(), Error> {
        let mut failures = self.0.into_iter();
        let Some(mut first) = failures.next() else { return Ok(()) };
        let rest: Vec<String> = failures.map(|failure| failure.to_string()).collect();
        if !rest.is_empty() {
            let more = format!("also: {}", rest.join("; "));
            first.details = if first.details.is_empty() { more } else { format!("{}; {more}", first.details) };
        }
        Err(first)
    }
}
