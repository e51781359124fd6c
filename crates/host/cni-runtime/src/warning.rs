//! Messages for the user that do not make an action fail.
//!
//! The library passes each warning at once to [the caller's handler](crate::runtime::Runtime::with_warning_handler). If
//! warnings were part of an action's return value, they would be lost when the action fails later. Yet a warning often
//! explains such a failure.

use std::fmt;
use std::sync::Arc;

/// A message for the user. It is displayed with the prefix `warning: ` or `note: `.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Warning {
    /// Something is wrong, but the action continues.
    Problem(String),
    /// Nothing is wrong, but the action does something that the user may not expect.
    Note(String),
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Problem(message) => write!(f, "warning: {message}"),
            Self::Note(message) => write!(f, "note: {message}"),
        }
    }
}

/// The caller's function that receives the warnings.
#[derive(Clone)]
pub(crate) struct WarningHandler(pub(crate) Arc<dyn Fn(Warning) + Send + Sync>);

impl fmt::Debug for WarningHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WarningHandler")
    }
}
