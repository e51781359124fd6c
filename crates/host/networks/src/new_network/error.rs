//! The error type for creating a network. It records the cause, so that each caller can add suitable advice.

use cni_protocol::Error;

/// Why a network cannot be created.
#[derive(Debug, Clone)]
pub struct NetworkError {
    /// The message for the user.
    pub error: Error,
    /// Which of the user's inputs has caused the error.
    pub cause: Cause,
}

/// The cause of a [`NetworkError`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The driver options with these names are invalid, or conflict with another setting.
    Options(Vec<String>),
    /// A subnet that the user has chosen is in use.
    SubnetInUse,
    /// The cause is neither a driver option nor a subnet in use.
    Other,
}

impl NetworkError {
    pub(crate) fn of_options(names: &[&str], error: Error) -> Self {
        Self { error, cause: Cause::Options(names.iter().map(|name| (*name).to_owned()).collect()) }
    }
}

impl From<Error> for NetworkError {
    fn from(error: Error) -> Self {
        Self { error, cause: Cause::Other }
    }
}

impl From<NetworkError> for Error {
    fn from(error: NetworkError) -> Self {
        error.error
    }
}
