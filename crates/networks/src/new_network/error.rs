//! The error of a new network, with a cause by which each caller can add its own advice.

use cni::Error;

/// Why a network cannot be created.
#[derive(Debug, Clone)]
pub struct NetworkError {
    /// The message for the user.
    pub error: Error,
    /// What has caused it.
    pub cause: Cause,
}

/// The cause of a [`NetworkError`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// These options of the driver, each by one of its names.
    Options(Vec<String>),
    /// A subnet that the user has chosen is in use.
    SubnetInUse,
    /// Anything else.
    Other,
}

impl NetworkError {
    /// An error that these options of the driver cause.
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
