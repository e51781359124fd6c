//! The error that a plugin returns to the container runtime (CNI specification 1.1.0, section 5, "Error").

use std::fmt;
use std::path::Path;

use strum::{EnumIter, IntoEnumIterator};

/// The `code` of a CNI error. The specification defines the values below 100; plugins may use others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumIter)]
pub enum Code {
    /// 1: the plugin does not support the `cniVersion` of the configuration.
    IncompatibleVersion,
    /// 2: the configuration has an unsupported value. The message names the key and the value.
    UnsupportedField,
    /// 3: the container is unknown, so there is nothing to delete.
    UnknownContainer,
    /// 4: a `CNI_*` variable is missing or invalid.
    InvalidEnvironment,
    /// 5: reading or writing a file or stdin failed.
    Io,
    /// 6: the input is not JSON, or a value has the wrong type.
    Decoding,
    /// 7: the network configuration is invalid.
    InvalidConfig,
    /// 8: the network namespace in `CNI_NETNS` cannot be used.
    InvalidNetns,
    /// 11: a temporary failure. The runtime should try again later.
    TryAgain,
    /// 50, from STATUS only: the plugin cannot attach containers now.
    NotAvailable,
    /// 51, from STATUS only: containers may have limited connectivity. In the specification, this code also means that
    /// ADD would fail. When one of cnm's plugins returns it, however, ADD usually still succeeds.
    LimitedConnectivity,
    /// 100, like [`Code::DRIFT`]: the container's interface is not in its sandbox. The JSON object tells the two apart
    /// by its key `reason`.
    MissingInterface,
    /// 102, as `host-local` returns for any requested address that is taken: the holder is not the container itself.
    /// The JSON object has a key `reason`, too.
    AddressOfOther,
    /// 999: any other failure.
    Internal,
    /// Any other error code, as returned by another plugin or defined by a single plugin.
    Other(u32),
}

impl Code {
    /// The error code for a difference that CHECK has found. The CNI spec lets plugins define their own codes from 100
    /// upwards. Runtimes do not interpret such a code, and read only the message.
    pub const DRIFT: Self = Self::Other(100);

    /// Whether CHECK has found a difference.
    #[must_use]
    pub const fn is_drift(self) -> bool {
        self.number() == Self::DRIFT.number()
    }

    /// Returns the numeric `code` of the JSON error object.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::IncompatibleVersion => 1,
            Self::UnsupportedField => 2,
            Self::UnknownContainer => 3,
            Self::InvalidEnvironment => 4,
            Self::Io => 5,
            Self::Decoding => 6,
            Self::InvalidConfig => 7,
            Self::InvalidNetns => 8,
            Self::TryAgain => 11,
            Self::NotAvailable => 50,
            Self::LimitedConnectivity => 51,
            Self::MissingInterface => 100,
            Self::AddressOfOther => 102,
            Self::Internal => 999,
            Self::Other(number) => number,
        }
    }
}

impl From<u32> for Code {
    fn from(number: u32) -> Self {
        // The number alone does not identify the codes that have a `reason`.
        let mut codes = Self::iter().filter(|code| !matches!(code, Self::MissingInterface | Self::AddressOfOther));
        codes.find(|code| code.number() == number).unwrap_or(Self::Other(number))
    }
}

/// An error for the container runtime. The plugin prints `{"code":7,"msg":"…","details":"…"}` and exits with status 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The kind of failure.
    pub code: Code,
    /// What is wrong, in one sentence. It names the affected object, such as a link. For a configuration error, it
    /// names the JSON path and the value.
    pub msg: String,
    /// Advice on how to fix the problem, or a further error, for example from the rollback. May be empty.
    pub details: String,
}

impl Error {
    /// Creates an error without details.
    #[must_use]
    pub fn new(code: Code, msg: impl Into<String>) -> Self {
        Self { code, msg: msg.into(), details: String::new() }
    }

    /// Creates the error with which CHECK reports that the container's interface is not in its sandbox.
    #[must_use]
    pub fn missing_interface(ifname: &str) -> Self {
        Self::new(Code::MissingInterface, format!("interface {ifname} in the sandbox is missing"))
    }

    /// Creates an error with `Code::InvalidConfig`.
    #[must_use]
    pub fn config(msg: impl Into<String>) -> Self {
        Self::new(Code::InvalidConfig, msg)
    }

    /// Creates an error with `Code::Internal`, for failures that have no code of their own.
    #[must_use]
    pub fn internal(msg: impl Into<String>) -> Self {
        Self::new(Code::Internal, msg)
    }

    /// Creates the error `cannot VERB PATH: CAUSE` with `Code::Io`, for a failed operation on a file.
    #[must_use]
    pub fn io(verb: &str, path: impl AsRef<Path>, cause: impl fmt::Display) -> Self {
        Self::new(Code::Io, format!("cannot {verb} {}: {cause}", path.as_ref().display()))
    }

    /// Replaces the details.
    #[must_use]
    pub fn with_details(mut self, details: impl Into<String>) -> Self {
        self.details = details.into();
        self
    }

    /// Puts `context: ` in front of the message.
    #[must_use]
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        self.msg = format!("{context}: {}", self.msg);
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.details.is_empty() { write!(f, "{}", self.msg) } else { write!(f, "{}; {}", self.msg, self.details) }
    }
}

impl std::error::Error for Error {}
